//! Reads the arguments of a library function with the conversions and errors of Lua's C library.

use mlua::{Error, Lua, LuaString, MultiValue, Result, Value};

/// The arguments of one call. Positions count from 1.
pub(crate) struct Arguments<'a> {
    lua: &'a Lua,
    function: &'static str,
    values: MultiValue,
}

impl<'a> Arguments<'a> {
    pub(crate) fn new(lua: &'a Lua, function: &'static str, values: MultiValue) -> Self {
        Self {
            lua,
            function,
            values,
        }
    }

    /// Returns an argument, or `nil` if there are fewer.
    pub(crate) fn get(&self, position: usize) -> &Value {
        self.values.get(position - 1).unwrap_or(&Value::Nil)
    }

    /// Returns a string argument, to which a number is converted.
    pub(crate) fn string(&self, position: usize) -> Result<LuaString> {
        let string = self.lua.coerce_string(self.get(position).clone())?;
        string.ok_or_else(|| self.expected(position, "string"))
    }

    /// Returns an optional number argument without its fraction. A string is converted.
    pub(crate) fn integer(&self, position: usize) -> Result<Option<i64>> {
        if self.get(position).is_nil() {
            return Ok(None);
        }
        let number = self.lua.coerce_number(self.get(position).clone())?;
        let number = number.ok_or_else(|| self.expected(position, "number"))?;
        Ok(Some(truncate(number)))
    }

    /// Returns the error for an argument of the wrong type.
    pub(crate) fn expected(&self, position: usize, wanted: &str) -> Error {
        let found = match self.values.get(position - 1) {
            None => "no value",
            Some(Value::Integer(_)) => "number",
            Some(Value::LightUserData(_) | Value::Error(_)) => "userdata",
            Some(value) => value.type_name(),
        };
        self.invalid(position, &format!("{wanted} expected, got {found}"))
    }

    /// Returns the error for an invalid argument.
    pub(crate) fn invalid(&self, position: usize, why: &str) -> Error {
        let function = self.function;
        Error::runtime(format!("bad argument #{position} to '{function}' ({why})"))
    }
}

/// Drops the fraction of a number. C does not define the result for one that is out of range, so
/// this returns what Redis does on x86-64.
pub(crate) fn truncate(number: f64) -> i64 {
    if number.abs() < i64::MAX as f64 {
        number as i64
    } else {
        i64::MIN
    }
}
