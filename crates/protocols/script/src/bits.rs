//! The `bit` library: bitwise operations on 32-bit integers.

use mlua::{Lua, MultiValue, Result, Table};

use crate::{fallible, stop::Stop};

/// Converts a number to its lowest 32 bits.
fn bits(number: f64) -> i32 {
    // Rounds to the nearest integer and wraps on overflow.
    number.round_ties_even().rem_euclid(4_294_967_296.0) as u32 as i32
}

pub(crate) fn library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    let one = |name, change: fn(i32) -> i32| {
        let function = fallible::function(lua, move |_, number: f64| Ok(change(bits(number))))?;
        library.raw_set(name, function)
    };
    one("tobit", |it| it)?;
    one("bnot", |it| !it)?;
    one("bswap", i32::swap_bytes)?;

    let many = |name, join: fn(i32, i32) -> i32| {
        let function = fallible::function(lua, move |lua, (first, rest): (f64, MultiValue)| {
            // Each argument may be a long string that has to be parsed.
            let stop = Stop::of(lua);
            rest.into_iter().try_fold(bits(first), |joined, value| {
                stop.check()?;
                Ok(join(joined, bits(lua.unpack(value)?)))
            })
        })?;
        library.raw_set(name, function)
    };
    many("band", |one, other| one & other)?;
    many("bor", |one, other| one | other)?;
    many("bxor", |one, other| one ^ other)?;

    let shift = |name, shift: fn(i32, u32) -> i32| {
        let function = fallible::function(lua, move |_, (number, by): (f64, f64)| {
            Ok(shift(bits(number), bits(by) as u32 & 31))
        })?;
        library.raw_set(name, function)
    };
    shift("lshift", |it, by| it << by)?;
    shift("rshift", |it, by| (it as u32 >> by) as i32)?;
    shift("arshift", |it, by| it >> by)?;
    shift("rol", i32::rotate_left)?;
    shift("ror", i32::rotate_right)?;

    let to_hex = |_: &Lua, (number, digits): (f64, Option<i32>)| {
        let digits = digits.unwrap_or(8);
        let text = format!("{:08x}", bits(number));
        let text = &text[8 - digits.unsigned_abs().min(8) as usize..];
        Ok(if digits < 0 {
            text.to_uppercase()
        } else {
            text.to_owned()
        })
    };
    library.raw_set("tohex", fallible::function(lua, to_hex)?)?;
    Ok(library)
}
