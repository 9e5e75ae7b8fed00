//! The `cjson` library, which encodes and decodes JSON as Redis does.
//!
//! Strings are raw bytes. A table with positive integer keys is an array, and an empty table is an
//! object. JSON `null` is `cjson.null`.

use std::{cell::Cell, rc::Rc};

use mlua::{Error, Lua, LuaString, MultiValue, Result, Table, Value};

use crate::{
    convert::OutputBudget,
    fallible,
    json_settings::{FUNCTIONS, InvalidNumbers, JsonSettings},
    limits, number,
    stop::Stop,
};

fn refuse<T>(why: impl ToString) -> Result<T> {
    Err(Error::runtime(why.to_string()))
}

fn encode(lua: &Lua, value: &Value, settings: JsonSettings) -> Result<LuaString> {
    let mut writer = JsonWriter {
        text: Vec::new(),
        room: OutputBudget::new(Stop::of(lua)),
        settings,
    };
    writer.put(value, 0)?;
    lua.create_string(writer.text)
}

/// A JSON encoder with its output buffer.
struct JsonWriter {
    text: Vec<u8>,
    room: OutputBudget,
    settings: JsonSettings,
}

impl JsonWriter {
    fn put(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.room.take(0)?;
        match value {
            Value::Boolean(value) => self.text.extend(value.to_string().into_bytes()),
            Value::Integer(number) => self.put_number(*number as f64)?,
            Value::Number(number) => self.put_number(*number)?,
            Value::String(string) => self.put_string(&string.as_bytes())?,
            Value::Table(_) if depth >= self.settings.encode_depth() => {
                let depth = depth + 1;
                return refuse(format!("Cannot serialise, excessive nesting ({depth})"));
            }
            Value::Table(table) => match self.length(table)? {
                Some(length) => {
                    for place in 1..=length {
                        self.text.push(if place == 1 { b'[' } else { b',' });
                        self.put_nested(&table.raw_get(place)?, depth + 1)?;
                    }
                    self.text.push(b']');
                }
                None => self.put_object(table, depth + 1)?,
            },
            value if value.is_nil() || value.is_null() => self.text.extend(b"null"),
            other => {
                let kind = other.type_name();
                return refuse(format!("Cannot serialise {kind}: type not supported"));
            }
        }
        Ok(())
    }

    fn put_nested(&mut self, value: &Value, depth: usize) -> Result<()> {
        limits::with_level_stack(|| self.put(value, depth))
    }

    /// Returns the array length of a table, or `None` if it must be encoded as an object.
    fn length(&mut self, table: &Table) -> Result<Option<i64>> {
        let (mut highest, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            self.room.extend(0)?;
            let (Value::Integer(place @ 1..), _) = pair? else {
                return Ok(None);
            };
            (highest, count) = (highest.max(place), count + 1);
        }
        if !self.settings.is_sparse(highest, count) {
            return Ok(Some(highest).filter(|&highest| highest > 0));
        }
        if self.settings.converts_sparse() {
            return Ok(None);
        }
        refuse("Cannot serialise table: excessively sparse array")
    }

    fn put_object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.text.push(b'{');
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            self.text.extend((index > 0).then_some(b','));
            match key {
                Value::String(key) => self.put_string(&key.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.text.push(b'"');
                    self.put(&key, depth)?;
                    self.text.push(b'"');
                }
                other => {
                    let (kind, why) = (other.type_name(), "table key must be a number or string");
                    return refuse(format!("Cannot serialise {kind}: {why}"));
                }
            }
            self.text.push(b':');
            self.put_nested(&value, depth)?;
        }
        self.text.push(b'}');
        Ok(())
    }

    fn put_number(&mut self, number: f64) -> Result<()> {
        let written = match self.settings.encodes_invalid() {
            _ if number.is_finite() => number::write(number, self.settings.precision()),
            InvalidNumbers::Refused => {
                return refuse("Cannot serialise number: must not be NaN or Inf");
            }
            InvalidNumbers::Null => "null".to_owned(),
            InvalidNumbers::Written => number.to_string().to_lowercase(),
        };
        self.text.extend(written.into_bytes());
        Ok(())
    }

    fn put_string(&mut self, string: &[u8]) -> Result<()> {
        self.room.take(string.len())?;
        self.text.push(b'"');
        for &byte in string {
            let letter = match byte {
                b'"' | b'\\' | b'/' => byte,
                0x08 => b'b',
                b'\t' => b't',
                b'\n' => b'n',
                0x0c => b'f',
                b'\r' => b'r',
                0..0x20 | 0x7f => {
                    self.room.extend(5)?;
                    self.text.extend(format!("\\u{byte:04x}").into_bytes());
                    continue;
                }
                _ => {
                    self.text.push(byte);
                    continue;
                }
            };
            self.room.extend(1)?;
            self.text.extend([b'\\', letter]);
        }
        self.text.push(b'"');
        Ok(())
    }
}

fn decode(lua: &Lua, text: &LuaString, settings: JsonSettings) -> Result<Value> {
    let text = text.as_bytes();
    if text.len() >= 2 && text[..2].contains(&0) {
        return refuse("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut reader = JsonReader {
        lua,
        stop: Stop::of(lua),
        text: &text,
        at: 0,
        begun: 0,
        wanted: "value",
        settings,
    };
    let token = reader.next("value")?;
    let value = reader.value(token, 1)?;
    match reader.next("the end")? {
        Token::End => Ok(value),
        other => reader.unexpected(&other),
    }
}

/// A JSON token.
enum Token {
    /// A brace, a bracket, a colon or a comma.
    Mark(u8),
    Value(Value),
    End,
}

struct JsonReader<'a> {
    lua: &'a Lua,
    stop: Stop,
    text: &'a [u8],
    at: usize,
    /// Start offset of the last token. `wanted` describes the token that was expected there.
    begun: usize,
    wanted: &'static str,
    settings: JsonSettings,
}

impl JsonReader<'_> {
    fn next(&mut self, wanted: &'static str) -> Result<Token> {
        self.stop.check()?;
        self.wanted = wanted;
        let rest = &self.text[self.at..];
        let blank = rest.iter().take_while(|it| b" \t\n\r".contains(it)).count();
        self.at += blank;
        self.begun = self.at;
        let rest = &rest[blank..];
        let words = [
            (&b"true"[..], Value::Boolean(true)),
            (b"false", Value::Boolean(false)),
            (b"null", Value::NULL),
        ];
        Ok(match rest {
            [] | [0, ..] => Token::End,
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                self.at += 1;
                Token::Mark(*mark)
            }
            [b'"', ..] => Token::Value(self.string()?),
            [b'-' | b'0'..=b'9', ..] => Token::Value(self.number()?),
            _ => match words.into_iter().find(|(word, _)| rest.starts_with(word)) {
                Some((word, value)) => {
                    self.at += word.len();
                    Token::Value(value)
                }
                None if self.settings.decodes_invalid() && number::is_invalid(rest) => {
                    Token::Value(self.number()?)
                }
                None => return self.wrong("invalid token", self.at),
            },
        })
    }

    /// Parses the value that starts with `token`. `depth` is its nesting depth if it is a table.
    fn value(&mut self, token: Token, depth: usize) -> Result<Value> {
        match token {
            Token::Value(value) => Ok(value),
            Token::Mark(b'{' | b'[') if depth > self.settings.decode_depth() => {
                let text = format!("Found too many nested data structures ({depth})");
                refuse(format!("{text} at character {}", self.at))
            }
            Token::Mark(b'{') => limits::with_level_stack(|| self.object(depth + 1)),
            Token::Mark(b'[') => limits::with_level_stack(|| self.array(depth + 1)),
            other => self.unexpected(&other),
        }
    }

    fn object(&mut self, depth: usize) -> Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next("object key string")?;
        if matches!(token, Token::Mark(b'}')) {
            return Ok(Value::Table(table));
        }
        loop {
            let Token::Value(key @ Value::String(_)) = token else {
                return self.unexpected(&token);
            };
            match self.next("colon")? {
                Token::Mark(b':') => {}
                other => return self.unexpected(&other),
            }
            let value = self.next("value")?;
            table.raw_set(key, self.value(value, depth)?)?;
            match self.next("comma or object end")? {
                Token::Mark(b'}') => return Ok(Value::Table(table)),
                Token::Mark(b',') => token = self.next("object key string")?,
                other => return self.unexpected(&other),
            }
        }
    }

    fn array(&mut self, depth: usize) -> Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next("value")?;
        if matches!(token, Token::Mark(b']')) {
            return Ok(Value::Table(table));
        }
        for place in 1.. {
            table.raw_set(place, self.value(token, depth)?)?;
            match self.next("comma or array end")? {
                Token::Mark(b']') => break,
                Token::Mark(b',') => token = self.next("value")?,
                other => return self.unexpected(&other),
            }
        }
        Ok(Value::Table(table))
    }

    fn number(&mut self) -> Result<Value> {
        let rest = &self.text[self.at..];
        let is_allowed = self.settings.decodes_invalid() || !number::is_invalid(rest);
        let number = is_allowed.then(|| number::read(rest)).flatten();
        let Some((length, number)) = number else {
            return self.wrong("invalid number", self.at);
        };
        self.at += length;
        Ok(Value::Number(number))
    }

    fn string(&mut self) -> Result<Value> {
        let mut string = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let (byte, length) = match rest {
                [] | [0, ..] => return self.wrong("unexpected end of string", self.at),
                [b'"', ..] => break,
                [b'\\', b'u', ..] => {
                    let Some((letter, length)) = unicode(rest) else {
                        return self.wrong("invalid unicode escape code", self.at);
                    };
                    string.extend(letter.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += length;
                    continue;
                }
                [b'\\', letter, ..] => match letter {
                    b'"' | b'\\' | b'/' => (*letter, 2),
                    b'b' => (0x08, 2),
                    b't' => (b'\t', 2),
                    b'n' => (b'\n', 2),
                    b'f' => (0x0c, 2),
                    b'r' => (b'\r', 2),
                    _ => return self.wrong("invalid escape code", self.at),
                },
                [byte, ..] => (*byte, 1),
            };
            string.push(byte);
            self.at += length;
        }
        self.at += 1;
        self.lua.create_string(string).map(Value::String)
    }

    fn unexpected<T>(&self, found: &Token) -> Result<T> {
        let found = match found {
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::Value(Value::String(_)) => "T_STRING",
            Token::Value(Value::Number(_)) => "T_NUMBER",
            Token::Value(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Value(_) => "T_NULL",
            Token::End => "T_END",
        };
        self.wrong(found, self.begun)
    }

    fn wrong<T>(&self, found: &str, at: usize) -> Result<T> {
        let (wanted, at) = (self.wanted, at + 1);
        refuse(format!(
            "Expected {wanted} but found {found} at character {at}"
        ))
    }
}

/// Decodes a `\uXXXX` escape or a surrogate pair. Returns the character and the bytes consumed.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        let are_digits = digits.iter().all(u8::is_ascii_hexdigit);
        let digits = str::from_utf8(digits).ok().filter(|_| are_digits)?;
        u16::from_str_radix(digits, 16).ok()
    };
    let first = unit(0)?;
    if let Some(letter) = char::from_u32(first.into()) {
        return Some((letter, 6));
    }
    let letter = char::decode_utf16([first, unit(6)?]).next()?.ok()?;
    Some((letter, 12))
}

/// Creates a `cjson` table with its own settings.
pub(crate) fn library(lua: &Lua) -> Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("_NAME", "cjson")?;
    library.raw_set("_VERSION", "2.1.0")?;
    library.raw_set("null", Value::NULL)?;
    let settings = Rc::new(Cell::new(JsonSettings::default()));
    let own = settings.clone();
    let encode = move |lua: &Lua, value: Value| encode(lua, &value, own.get());
    library.raw_set("encode", fallible::function(lua, encode)?)?;
    let own = settings.clone();
    let decode = move |lua: &Lua, text: LuaString| decode(lua, &text, own.get());
    library.raw_set("decode", fallible::function(lua, decode)?)?;
    for (name, places) in FUNCTIONS {
        let own = settings.clone();
        let set = move |lua: &Lua, args: MultiValue| {
            let mut settings = own.get();
            let current = settings.set(places, lua, &args)?;
            own.set(settings);
            Ok(current)
        };
        library.raw_set(name, fallible::function(lua, set)?)?;
    }
    Ok(library)
}
