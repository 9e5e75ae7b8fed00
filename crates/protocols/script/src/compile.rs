//! Compiles source text in a way that can be interrupted.
//!
//! The compiler takes quadratic time for some programs, such as a long chain of `or`. So it is
//! given the text in small pieces, with a check for interruption before each.

use mlua::{Function, Lua, LuaString, Result};

/// Bytes of source text between two checks.
const PIECE: usize = 512;

/// The first byte of a precompiled chunk, which the interpreter would run without verifying it.
const BINARY_MARK: u8 = 27;

/// A compiled function, or the compiler's error message.
pub(crate) type Compiled = std::result::Result<Function, LuaString>;

/// Compiles `text` under the chunk name `name`. It ends early if `check` fails.
pub(crate) fn compile(
    lua: &Lua,
    text: &[u8],
    name: &[u8],
    check: impl Fn() -> Result<()>,
) -> Result<Compiled> {
    if text.first() == Some(&BINARY_MARK) {
        let why = lua.create_string("attempt to load a binary chunk")?;
        return Ok(Err(why));
    }
    // The compiler copies the name up to its first zero, and does not protect that copy from the
    // garbage collector. Passing an equal string does.
    let name = &name[..memchr::memchr(0, name).unwrap_or(name.len())];
    let name = lua.create_string(name)?;
    let load: Function = lua.globals().raw_get("load")?;
    let (mut pieces, mut interruption) = (text.chunks(PIECE), None);
    let (function, why): (Option<Function>, Option<LuaString>) = lua.scope(|scope| {
        let read = scope.create_function_mut(|lua, ()| {
            let piece = check().and_then(|()| {
                let piece = pieces.next().map(|piece| lua.create_string(piece));
                piece.transpose()
            });
            Ok(piece.unwrap_or_else(|error| {
                interruption = Some(error);
                pieces = [].chunks(PIECE);
                None
            }))
        })?;
        load.call((read, name))
    })?;
    // The part that was read before an interruption may be a valid program. It must not run.
    match (interruption, function, why) {
        (Some(error), ..) => Err(error),
        (None, Some(function), _) => Ok(Ok(function)),
        (None, None, why) => Ok(Err(why.map_or_else(|| lua.create_string(""), Ok)?)),
    }
}
