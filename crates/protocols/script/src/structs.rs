//! The `struct` library, which packs and unpacks values in C struct layout.
//!
//! ```text
//! > <                big endian, little endian (the default)
//! !n                 align each item to its size, or to n if that is smaller
//! b B h H i I l L T  integers of 1, 2, 4 and 8 bytes, lowercase is signed; in and In have n bytes
//! f d                floats of 4 and 8 bytes
//! cn                 n bytes of a string; c0 packs all, and unpacks the length read just before
//! s                  a zero-terminated string
//! x                  a padding byte
//! ```

use mlua::{Error, Lua, LuaString, Result, Table, Value};

use crate::{convert::OutputBudget, fallible, stop::Stop};

/// Maximum size of an integer, in bytes.
const MAX_INTEGER_BYTES: usize = 32;

/// The alignment of `!` without a number.
const ALIGNMENT: usize = 8;

/// A format string parser with the current byte order and alignment.
struct Format<'a> {
    rest: &'a [u8],
    stop: Stop,
    is_big_endian: bool,
    alignment: usize,
}

/// An item of a format: its letter, its size and the padding before it.
struct FormatItem {
    letter: u8,
    size: usize,
    skipped: usize,
}

impl<'a> Format<'a> {
    fn new(lua: &Lua, format: &'a [u8]) -> Self {
        let end = format.iter().position(|&byte| byte == 0);
        Self {
            rest: &format[..end.unwrap_or(format.len())],
            stop: Stop::of(lua),
            is_big_endian: false,
            alignment: 1,
        }
    }

    /// Parses the next item. `at` is the current offset in the data, which determines the padding.
    fn next(&mut self, at: usize) -> Result<Option<FormatItem>> {
        while let [letter, rest @ ..] = self.rest {
            self.stop.check()?;
            self.rest = rest;
            let size = match letter {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'f' => 4,
                b's' => 0,
                b'c' => self.number(1)?,
                b'i' | b'I' => match self.number(4)? {
                    size @ ..=MAX_INTEGER_BYTES => size,
                    size => return refuse(format!("integral size {size} is larger than 32")),
                },
                b' ' => continue,
                b'<' | b'>' => {
                    self.is_big_endian = *letter == b'>';
                    continue;
                }
                b'!' => {
                    self.alignment = self.number(ALIGNMENT)?;
                    if !self.alignment.is_power_of_two() {
                        return refuse("the alignment is not a power of 2");
                    }
                    continue;
                }
                _ => return refuse(format!("invalid format option '{}'", letter.escape_ascii())),
            };
            let skipped = match size.min(self.alignment) {
                0 => 0,
                _ if *letter == b'c' => 0,
                unit => unit.wrapping_sub(at & (unit - 1)) & (unit - 1),
            };
            return Ok(Some(FormatItem {
                letter: *letter,
                size,
                skipped,
            }));
        }
        Ok(None)
    }

    /// Parses the number that follows, or returns `default` if there is none.
    fn number(&mut self, default: usize) -> Result<usize> {
        let digits = self.rest.iter().take_while(|it| it.is_ascii_digit());
        let (digits, rest) = self.rest.split_at(digits.count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = str::from_utf8(digits).ok().and_then(|it| it.parse().ok());
        let number = number.filter(|&number: &i32| number >= 0);
        number.map_or_else(|| refuse("integral size overflow"), |it| Ok(it as usize))
    }

    /// Converts `bytes` between little endian and the format's byte order.
    fn ordered(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

fn refuse<T>(why: impl ToString) -> Result<T> {
    Err(Error::runtime(why.to_string()))
}

/// Packs the values of a table according to `format`.
fn pack(lua: &Lua, (format, values): (LuaString, Table)) -> Result<LuaString> {
    let format = format.as_bytes();
    let (mut format, mut packed) = (Format::new(lua, &format), Vec::new());
    let (mut room, mut place) = (OutputBudget::new(Stop::of(lua)), 0);
    let mut next = || {
        place += 1;
        values.raw_get::<Value>(place)
    };
    while let Some(item) = format.next(packed.len())? {
        packed.resize(packed.len() + item.skipped, 0);
        let start = packed.len();
        match item.letter {
            b'x' => packed.push(0),
            b'c' | b's' => {
                let Some(text) = lua.coerce_string(next()?)? else {
                    return refuse("string expected");
                };
                let text = text.as_bytes();
                let size = if item.size == 0 {
                    text.len()
                } else {
                    item.size
                };
                room.take(size)?;
                let Some(part) = text.get(..size) else {
                    return refuse("string too short");
                };
                packed.extend_from_slice(part);
                packed.extend((item.letter == b's').then_some(0));
            }
            letter => {
                let Some(number) = lua.coerce_number(next()?)? else {
                    return refuse("number expected");
                };
                match letter {
                    b'f' => packed.extend((number as f32).to_le_bytes()),
                    b'd' => packed.extend(number.to_le_bytes()),
                    _ => {
                        let whole = if number < 0.0 {
                            number as i64 as u64
                        } else {
                            number as u64
                        };
                        packed.extend(whole.to_le_bytes());
                        packed.resize(start + item.size, 0);
                    }
                }
                format.ordered(&mut packed[start..]);
            }
        }
    }
    lua.create_string(packed)
}

/// Unpacks `data` from the 1-based position `place`. Returns a table of the values followed by the
/// next position, and the length of that table.
fn unpack(
    lua: &Lua,
    (format, data, place): (LuaString, LuaString, Option<i64>),
) -> Result<(Table, usize)> {
    let (format, data) = (format.as_bytes(), data.as_bytes());
    let mut format = Format::new(lua, &format);
    let Some(mut at) = usize::try_from(place.unwrap_or(1))
        .unwrap_or(0)
        .checked_sub(1)
    else {
        return refuse("offset must be 1 or greater");
    };
    if at > data.len() && !format.rest.is_empty() {
        return refuse("data string too short");
    }
    let (values, mut count) = (lua.create_table()?, 0);
    let part = |at: usize, size: usize| {
        let part = at.checked_add(size).and_then(|end| data.get(at..end));
        part.ok_or_else(|| Error::runtime("data string too short"))
    };
    while let Some(item) = format.next(at)? {
        at += item.skipped;
        let bytes = part(at, item.size)?;
        at += item.size;
        let value = match item.letter {
            b'x' => continue,
            b'c' if item.size == 0 => {
                // The previous value is the length, and is removed from the results.
                let length = match count {
                    0 => None,
                    _ => lua.coerce_number(values.raw_get(count)?)?,
                };
                let Some(length) = length else {
                    return refuse("format 'c0' needs a previous size");
                };
                if length < 0.0 {
                    return refuse("data string too short");
                }
                count -= 1;
                let bytes = part(at, length as usize)?;
                at += bytes.len();
                Value::String(lua.create_string(bytes)?)
            }
            b'c' => Value::String(lua.create_string(bytes)?),
            b's' => {
                let rest = &data[at..];
                let Some(end) = rest.iter().position(|&byte| byte == 0) else {
                    return refuse("unfinished string in data");
                };
                at += end + 1;
                Value::String(lua.create_string(&rest[..end])?)
            }
            letter => {
                let mut bytes = bytes.to_vec();
                format.ordered(&mut bytes);
                Value::Number(number(letter, bytes))
            }
        };
        count += 1;
        values.raw_set(count, value)?;
    }
    count += 1;
    values.raw_set(count, at + 1)?;
    Ok((values, count))
}

/// Decodes little-endian `bytes` as the numeric type `letter`.
fn number(letter: u8, mut bytes: Vec<u8>) -> f64 {
    if let (b'f', Ok(bytes)) = (letter, bytes[..].try_into()) {
        return f32::from_le_bytes(bytes).into();
    }
    let is_negative = letter.is_ascii_lowercase() && bytes.last().is_some_and(|&it| it >= 0x80);
    bytes.resize(8, if is_negative { 0xff } else { 0 });
    let bytes = bytes.try_into().expect("eight bytes");
    match letter {
        b'd' => f64::from_le_bytes(bytes),
        _ if letter.is_ascii_lowercase() => i64::from_le_bytes(bytes) as f64,
        _ => u64::from_le_bytes(bytes) as f64,
    }
}

/// Returns the packed size of `format` in bytes.
fn size(lua: &Lua, format: LuaString) -> Result<usize> {
    let format = format.as_bytes();
    let (mut format, mut size) = (Format::new(lua, &format), 0);
    while let Some(item) = format.next(size)? {
        if matches!(item.letter, b's' | b'c') && item.size == 0 {
            return refuse("variable-length string");
        }
        size += item.skipped + item.size;
    }
    Ok(size)
}

/// Creates the library. Its functions pass multiple values as a table, which the prelude unpacks.
pub(crate) fn library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", fallible::function(lua, pack)?)?;
    library.raw_set("unpack", fallible::function(lua, unpack)?)?;
    library.raw_set("size", fallible::function(lua, size)?)?;
    Ok(library)
}
