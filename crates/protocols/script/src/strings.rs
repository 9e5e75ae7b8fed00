//! The functions of the `string` library that search. `standard.lua` exports them.

use std::ops::Range;

use memchr::memmem;
use mlua::{Error, IntoLuaMulti, Lua, LuaString, MultiValue, Result, Table, Value};

use crate::{
    arguments::Arguments,
    fallible, limits,
    pattern::{Capture, Matcher, split_anchor},
    stop::Stop,
};

/// `string.find` searches for a pattern without any of these as plain text.
const SPECIALS: &[u8] = b"^$*+?.([%-";

/// A match with its captures.
struct Match<'a> {
    subject: &'a [u8],
    range: Range<usize>,
    captures: &'a [Capture],
}

impl<'a> Match<'a> {
    fn find(
        matcher: &'a mut Matcher<'_>,
        subject: &'a [u8],
        from: usize,
        is_anchored: bool,
    ) -> Result<Option<Self>> {
        let range = matcher.find(from, is_anchored)?;
        Ok(range.map(|range| Self {
            subject,
            range,
            captures: matcher.captures(),
        }))
    }

    /// Returns a capture. The whole match is the first capture of a pattern that has none.
    fn capture(&self, index: usize) -> Result<Captured<'a>> {
        match self.captures.get(index) {
            Some(Capture::Text(range)) => Ok(Captured::Text(&self.subject[range.clone()])),
            Some(Capture::Position(offset)) => Ok(Captured::Position(offset + 1)),
            Some(Capture::Open(_)) => Err(Error::runtime("unfinished capture")),
            None if index == 0 => Ok(Captured::Text(self.text())),
            None => Err(Error::runtime("invalid capture index")),
        }
    }

    fn text(&self) -> &'a [u8] {
        &self.subject[self.range.clone()]
    }

    /// Returns the first `count` captures as Lua values.
    fn values(&self, lua: &Lua, count: usize) -> Result<MultiValue> {
        let value = |index| match self.capture(index)? {
            Captured::Text(text) => lua.create_string(text).map(Value::String),
            Captured::Position(position) => Ok(Value::Number(position as f64)),
        };
        (0..count).map(value).collect()
    }

    /// Returns the positions of the first and last byte, and then the first `count` captures.
    fn positions_and_values(&self, lua: &Lua, count: usize) -> Result<MultiValue> {
        let values = self.values(lua, count)?;
        (self.range.start + 1, self.range.end, values).into_lua_multi(lua)
    }

    /// Appends `template` to `output`, with the captures in place of `%0` to `%9`.
    fn expand(&self, template: &[u8], output: &mut Output, stop: &Stop) -> Result<()> {
        let mut rest = template;
        while let Some(escape) = memchr::memchr(b'%', rest) {
            stop.check()?;
            output.push(&rest[..escape])?;
            // After a final `%`, C reads the zero that ends the string.
            match rest.get(escape + 1).copied().unwrap_or(0) {
                b'0' => output.push(self.text())?,
                digit @ b'1'..=b'9' => match self.capture(usize::from(digit - b'1'))? {
                    Captured::Text(text) => output.push(text)?,
                    Captured::Position(position) => output.push(position.to_string().as_bytes())?,
                },
                literal => output.push(&[literal])?,
            }
            rest = rest.get(escape + 2..).unwrap_or_default();
        }
        output.push(rest)
    }
}

/// A capture as a script sees it.
enum Captured<'a> {
    Text(&'a [u8]),
    Position(usize),
}

/// A result that is being built outside the interpreter, and must fit into it.
#[derive(Default)]
struct Output(Vec<u8>);

impl Output {
    fn push(&mut self, bytes: &[u8]) -> Result<()> {
        if self.0.len() + bytes.len() > limits::MEMORY {
            return Err(Error::MemoryError(limits::OUT_OF_MEMORY.to_owned()));
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Converts the position where a search starts, which may count from the end, to an offset.
fn start_offset(position: Option<i64>, length: usize) -> usize {
    let (position, length) = (position.unwrap_or(1), length as i64);
    let offset = if position < 0 {
        position + length
    } else {
        position - 1
    };
    offset.clamp(0, length) as usize
}

/// `string.find(subject, pattern, init, plain)`.
fn find(lua: &Lua, args: MultiValue) -> Result<MultiValue> {
    let args = Arguments::new(lua, "find", args);
    let (subject, pattern) = (args.string(1)?.as_bytes(), args.string(2)?.as_bytes());
    let from = start_offset(args.integer(3)?, subject.len());
    let mut until_zero = pattern.iter().take_while(|&&byte| byte != 0);
    let is_plain = !matches!(args.get(4), Value::Nil | Value::Boolean(false));
    if is_plain || !until_zero.any(|byte| SPECIALS.contains(byte)) {
        return match memmem::find(&subject[from..], &pattern) {
            Some(at) => (from + at + 1, from + at + pattern.len()).into_lua_multi(lua),
            None => Value::Nil.into_lua_multi(lua),
        };
    }
    let (stop, (is_anchored, pattern)) = (Stop::of(lua), split_anchor(&pattern));
    let mut matcher = Matcher::new(&subject, pattern, &stop);
    match Match::find(&mut matcher, &subject, from, is_anchored)? {
        Some(found) => found.positions_and_values(lua, found.captures.len()),
        None => Value::Nil.into_lua_multi(lua),
    }
}

/// `string.match(subject, pattern, init)`.
fn first_match(lua: &Lua, args: MultiValue) -> Result<MultiValue> {
    let args = Arguments::new(lua, "match", args);
    let (subject, pattern) = (args.string(1)?.as_bytes(), args.string(2)?.as_bytes());
    let from = start_offset(args.integer(3)?, subject.len());
    let (stop, (is_anchored, pattern)) = (Stop::of(lua), split_anchor(&pattern));
    let mut matcher = Matcher::new(&subject, pattern, &stop);
    match Match::find(&mut matcher, &subject, from, is_anchored)? {
        Some(found) => found.values(lua, found.captures.len().max(1)),
        None => Value::Nil.into_lua_multi(lua),
    }
}

/// Returns the subject and the pattern of `string.gmatch` as strings.
fn gmatch_arguments(lua: &Lua, args: MultiValue) -> Result<(LuaString, LuaString)> {
    let args = Arguments::new(lua, "gmatch", args);
    Ok((args.string(1)?, args.string(2)?))
}

/// Returns the subject and pattern of `string.gsub` as strings, and the replacement limit.
fn gsub_arguments(lua: &Lua, args: MultiValue) -> Result<(LuaString, LuaString, i32)> {
    let args = Arguments::new(lua, "gsub", args);
    let (subject, pattern) = (args.string(1)?, args.string(2)?);
    let limit = args.integer(4)?.map_or(i32::MAX, |limit| limit as i32);
    match args.get(3) {
        Value::String(_)
        | Value::Integer(_)
        | Value::Number(_)
        | Value::Function(_)
        | Value::Table(_) => Ok((subject, pattern, limit)),
        _ => Err(args.invalid(3, "string/function/table expected")),
    }
}

/// Returns the positions and captures of the first match from an offset on, or nothing.
///
/// `gmatch` has no anchors. A table that `gsub` looks up needs only the first capture.
fn next_match(
    lua: &Lua,
    (subject, pattern, from, is_anchored, is_first_only): (LuaString, LuaString, usize, bool, bool),
) -> Result<MultiValue> {
    let (stop, subject, pattern) = (Stop::of(lua), subject.as_bytes(), pattern.as_bytes());
    let mut matcher = Matcher::new(&subject, &pattern[usize::from(is_anchored)..], &stop);
    match Match::find(&mut matcher, &subject, from, is_anchored)? {
        Some(found) if is_first_only => found.positions_and_values(lua, 1),
        Some(found) => found.positions_and_values(lua, found.captures.len().max(1)),
        None => Ok(MultiValue::new()),
    }
}

/// `string.gsub` with a string as the replacement.
fn substitute(
    lua: &Lua,
    (subject, pattern, template, limit): (LuaString, LuaString, LuaString, i32),
) -> Result<(LuaString, i32)> {
    let (subject, pattern, template) =
        (subject.as_bytes(), pattern.as_bytes(), template.as_bytes());
    let (stop, (is_anchored, pattern)) = (Stop::of(lua), split_anchor(&pattern));
    let limit = if is_anchored { limit.min(1) } else { limit };
    let mut matcher = Matcher::new(&subject, pattern, &stop);
    let (mut output, mut count, mut copied, mut from) = (Output::default(), 0, 0, 0);
    while count < limit
        && let Some(found) = Match::find(&mut matcher, &subject, from, is_anchored)?
    {
        stop.check()?;
        output.push(&subject[copied..found.range.start])?;
        found.expand(&template, &mut output, &stop)?;
        count += 1;
        copied = found.range.end;
        from = copied + usize::from(found.range.is_empty());
    }
    output.push(&subject[copied..])?;
    Ok((lua.create_string(output.0)?, count))
}

/// Returns the functions by name.
pub(crate) fn library(lua: &Lua) -> Result<Table> {
    lua.create_table_from([
        ("find", fallible::function(lua, find)?),
        ("match", fallible::function(lua, first_match)?),
        (
            "gmatch_arguments",
            fallible::function(lua, gmatch_arguments)?,
        ),
        ("gsub_arguments", fallible::function(lua, gsub_arguments)?),
        ("next_match", fallible::function(lua, next_match)?),
        ("substitute", fallible::function(lua, substitute)?),
    ])
}
