//! The memory, stack and time that an interpreter may use.

use mlua::{HookTriggers, Lua, LuaOptions, Result, StdLib, VmState};

use crate::stop::Stop;

/// Bytes that the interpreter may allocate.
pub(crate) const MEMORY: usize = 64 << 20;

/// Lua's message for a failed allocation.
pub(crate) const OUT_OF_MEMORY: &str = "not enough memory";

/// Instructions between two checks of the [`Stop`]. It is small because one instruction, such as a
/// comparison or a concatenation, can process all of [`MEMORY`].
const INSTRUCTIONS_PER_CHECK: u32 = 32;

/// Stack for the C code of the interpreter, which nests at most 200 calls or syntax levels.
const INTERPRETER_STACK: usize = 1 << 20;

/// Stack for one level of a recursive conversion and for its calls into the interpreter.
const LEVEL_STACK: usize = 128 << 10;

/// Creates an interpreter whose memory is limited, and whose host functions can find `stop`.
pub(crate) fn interpreter(libraries: StdLib, stop: &Stop) -> Result<Lua> {
    let lua = Lua::new_with(libraries, LuaOptions::new())?;
    lua.set_memory_limit(MEMORY)?;
    lua.set_app_data(stop.clone());
    Ok(lua)
}

/// Makes the interpreter fail once `stop` is set.
///
/// It also checks at every call. Counting instructions would miss a C function that calls another
/// in a loop, and a tree of short coroutines, each of which starts a new count.
pub(crate) fn enforce(lua: &Lua, stop: &Stop) -> Result<()> {
    set_hook(lua, stop, INSTRUCTIONS_PER_CHECK)
}

fn set_hook(lua: &Lua, stop: &Stop, instructions: u32) -> Result<()> {
    let stop = stop.clone();
    let triggers = HookTriggers::ON_CALLS.every_nth_instruction(instructions);
    lua.set_global_hook(triggers, move |lua, _| {
        if stop.why().is_some() {
            // Every further instruction fails, so that a script cannot catch the error and
            // continue. This affects only the running coroutine, so it is repeated in each.
            set_hook(lua, &stop, 1)?;
            stop.check()?;
        }
        Ok(VmState::Continue)
    })
}

/// Runs an interpreter, on a temporary stack if that of the thread is too small.
pub(crate) fn with_interpreter_stack<T>(run: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(INTERPRETER_STACK, 2 * INTERPRETER_STACK, run)
}

/// Runs one level of a recursive conversion, on a temporary stack if little is left.
pub(crate) fn with_level_stack<T>(run: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(LEVEL_STACK, INTERPRETER_STACK, run)
}
