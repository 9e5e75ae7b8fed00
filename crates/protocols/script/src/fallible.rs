//! Host functions that can fail. A script catches their errors as strings.
//!
//! mlua would raise a userdata with a traceback, whose memory the interpreter does not count.

use mlua::{Error, FromLuaMulti, Function, IntoLuaMulti, Lua, MultiValue, Result, Value};

use crate::{limits, position};

/// Creates a function that returns `true` and the results of `run`, or `false` and its error
/// message with the position in the script. `results` in `standard.lua` raises that message.
pub(crate) fn function<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    run: impl Fn(&Lua, A) -> Result<R> + 'static,
) -> Result<Function> {
    lua.create_function(move |lua, args: MultiValue| {
        let result = A::from_lua_multi(args, lua).and_then(|args| run(lua, args));
        outcome(lua, result)
    })
}

/// Converts the result of a host function as [`function`] does.
pub(crate) fn outcome(lua: &Lua, result: Result<impl IntoLuaMulti>) -> Result<MultiValue> {
    let why = match result.and_then(|values| values.into_lua_multi(lua)) {
        Ok(mut values) => {
            values.push_front(Value::Boolean(true));
            return Ok(values);
        }
        // The interpreter always holds this string, so returning it allocates nothing.
        Err(Error::MemoryError(_)) => return (false, limits::OUT_OF_MEMORY).into_lua_multi(lua),
        Err(Error::RuntimeError(why)) => why,
        Err(other) => other.to_string(),
    };
    (false, position::locate(lua, &why, None)).into_lua_multi(lua)
}
