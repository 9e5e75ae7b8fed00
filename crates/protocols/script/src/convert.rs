//! Converts between replies and Lua values, following Redis's rules.

use bytes::Bytes;
use mlua::{Lua, LuaString, Result, Table, Value};
use redis_protocol::resp2::types::BytesFrame;

use crate::{limits, stop::Stop};

/// Maximum nesting depth of the tables that a script returns.
const MAX_DEPTH: usize = 100;

/// Maximum size in bytes of one output of a script: its reply, a serialized value, or a command's
/// arguments. The memory limit is not enough, because a table can refer to one string many times.
const MAX_OUTPUT_BYTES: usize = 64 << 20;

/// Bytes charged for each value in addition to its contents.
const ITEM_COST: usize = 64;

/// The remaining size allowed for one output. Charging it also fails once the script is stopped.
pub(crate) struct OutputBudget {
    bytes: usize,
    stop: Stop,
}

impl OutputBudget {
    pub(crate) fn new(stop: Stop) -> Self {
        let bytes = MAX_OUTPUT_BYTES;
        Self { bytes, stop }
    }

    /// Charges a new value of `bytes` bytes, plus the fixed cost per value.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<()> {
        self.extend(bytes.saturating_add(ITEM_COST))
    }

    /// Charges more bytes for a value that is already counted.
    pub(crate) fn extend(&mut self, bytes: usize) -> Result<()> {
        self.stop.check()?;
        let left = self.bytes.checked_sub(bytes);
        self.bytes =
            left.ok_or_else(|| mlua::Error::runtime("script output exceeds the 64 MiB limit"))?;
        Ok(())
    }
}

/// Converts a reply to a Lua value. Null becomes `false`, and an error becomes a table with `err`.
pub(crate) fn to_lua(lua: &Lua, reply: &BytesFrame) -> Result<Value> {
    let field = |name: &str, text: &[u8]| {
        let table = lua.create_table()?;
        table.raw_set(name, lua.create_string(text)?)?;
        Ok(Value::Table(table))
    };
    match reply {
        BytesFrame::Null => Ok(Value::Boolean(false)),
        BytesFrame::Integer(number) => Ok(Value::Number(*number as f64)),
        BytesFrame::BulkString(bytes) => lua.create_string(bytes).map(Value::String),
        BytesFrame::SimpleString(text) => field("ok", text),
        BytesFrame::Error(text) => field("err", text.as_bytes()),
        BytesFrame::Array(items) => {
            let table = lua.create_table_with_capacity(items.len(), 0)?;
            for (index, item) in (1..).zip(items) {
                table.raw_set(index, to_lua(lua, item)?)?;
            }
            Ok(Value::Table(table))
        }
    }
}

/// Converts a script's result to a reply. Numbers are truncated; a table ends at its first `nil`.
pub(crate) fn from_lua(value: &Value, stop: &Stop) -> Result<BytesFrame> {
    reply(value, MAX_DEPTH, &mut OutputBudget::new(stop.clone()))
}

/// Converts the arguments of a command that a script calls.
pub(crate) fn arguments(args: &Table, stop: &Stop) -> Result<Vec<Bytes>> {
    let mut room = OutputBudget::new(stop.clone());
    let args = args.sequence_values::<LuaString>();
    args.map(|arg| {
        let arg = arg?;
        room.take(arg.as_bytes().len())?;
        Ok(arg.as_bytes().to_vec().into())
    })
    .collect()
}

fn length(value: &Value) -> usize {
    match value {
        Value::String(text) => text.as_bytes().len(),
        _ => 0,
    }
}

fn reply(value: &Value, deeper: usize, room: &mut OutputBudget) -> Result<BytesFrame> {
    room.take(length(value))?;
    Ok(match value {
        Value::Boolean(true) => BytesFrame::Integer(1),
        Value::Integer(number) => BytesFrame::Integer(*number),
        Value::Number(number) => BytesFrame::Integer(*number as i64),
        Value::String(text) => BytesFrame::BulkString(text.as_bytes().to_vec().into()),
        Value::Table(table) => return limits::with_level_stack(|| of_table(table, deeper, room)),
        _ => BytesFrame::Null,
    })
}

fn of_table(table: &Table, deeper: usize, room: &mut OutputBudget) -> Result<BytesFrame> {
    let Some(deeper) = deeper.checked_sub(1) else {
        return Ok(error(b"ERR reached lua stack limit"));
    };
    if let Value::String(text) = table.raw_get("err")? {
        room.take(text.as_bytes().len())?;
        return Ok(error(&text.as_bytes()));
    }
    if let Value::String(text) = table.raw_get("ok")? {
        room.take(text.as_bytes().len())?;
        return Ok(BytesFrame::SimpleString(one_line(&text.as_bytes()).into()));
    }
    if let Value::Number(number) = table.raw_get("double")? {
        let text = number.to_string();
        room.take(text.len())?;
        return Ok(BytesFrame::BulkString(text.into()));
    }
    let mut items = Vec::new();
    loop {
        match table.raw_get(items.len() + 1)? {
            Value::Nil => return Ok(BytesFrame::Array(items)),
            item => items.push(reply(&item, deeper, room)?),
        }
    }
}

/// Builds an error reply from arbitrary bytes, replacing line breaks and invalid UTF-8.
pub(crate) fn error(text: &[u8]) -> BytesFrame {
    let text = String::from_utf8_lossy(&one_line(text)).into_owned();
    BytesFrame::Error(text.into())
}

fn one_line(text: &[u8]) -> Vec<u8> {
    let blank = |&byte: &u8| {
        if matches!(byte, b'\r' | b'\n') {
            b' '
        } else {
            byte
        }
    };
    text.iter().map(blank).collect()
}
