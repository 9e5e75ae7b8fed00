//! Finds where in a script an error happened.

use mlua::Lua;

/// The chunk name of a script in error messages.
pub(crate) const SCRIPT: &str = "user_script";

/// The chunk name of the sandbox's own Lua code.
pub(crate) const PRELUDE: &str = "prelude";

/// Maximum number of stack levels to search. Each tail call is a level, so there can be millions.
const MAX_LEVELS: usize = 64;

/// Application data of an interpreter whose script has one line. That line is known even after a
/// tail call has removed the script from the stack.
pub(crate) struct SingleLine;

/// Returns the line of the script that is running.
pub(crate) fn line(lua: &Lua) -> Option<usize> {
    let line = |level| {
        lua.inspect_stack(level, |frame| {
            let is_script = frame.source().short_src.as_deref() == Some(SCRIPT);
            is_script.then(|| frame.current_line()).flatten()
        })
    };
    let line = (0..MAX_LEVELS).map_while(line).flatten().next();
    line.or_else(|| single_line(lua))
}

fn single_line(lua: &Lua) -> Option<usize> {
    lua.app_data_ref::<SingleLine>().map(|_| 1)
}

/// Formats a library function's error as if the script had called a C function: with the position
/// of the call and the name used at the call site.
///
/// The stack must be a host function, `pcall`, functions of the prelude, and then their caller.
/// `default_name` replaces the function's name in `message` if a tail call has hidden the caller.
pub(crate) fn locate(lua: &Lua, message: &str, default_name: Option<&str>) -> String {
    let is_prelude = |level| {
        let is_prelude = lua.inspect_stack(level, |frame| {
            frame.source().short_src.as_deref() == Some(PRELUDE)
        });
        is_prelude == Some(true)
    };
    let caller = (2..MAX_LEVELS).find(|&level| !is_prelude(level));
    let caller = caller.unwrap_or(MAX_LEVELS);
    let site = lua.inspect_stack(caller, |frame| {
        let source = frame.source();
        if source.what == "tail" {
            return (
                true,
                single_line(lua).map(|line| format!("{SCRIPT}:{line}: ")),
            );
        }
        let place = source.short_src.zip(frame.current_line());
        (
            false,
            place.map(|(chunk, line)| format!("{chunk}:{line}: ")),
        )
    });
    let (is_tail_call, prefix) = site.unwrap_or_default();
    let prefix = prefix.unwrap_or_default();
    let Some((argument, name, why)) = split_argument_error(message) else {
        return format!("{prefix}{message}");
    };
    let called = lua.inspect_stack(caller - 1, |frame| {
        let names = frame.names();
        let is_method = names.name_what == Some("method");
        (names.name.map(String::from), is_method)
    });
    let (called_as, is_method) = called.unwrap_or_default();
    let name = match &called_as {
        Some(name) => name,
        None if is_tail_call => default_name.unwrap_or(name),
        None => "?",
    };
    match argument.saturating_sub(is_method.into()) {
        0 => format!("{prefix}calling '{name}' on bad self {why}"),
        argument => format!("{prefix}bad argument #{argument} to '{name}' {why}"),
    }
}

/// Splits `bad argument #1 to 'name' (why)`.
fn split_argument_error(message: &str) -> Option<(usize, &str, &str)> {
    let (argument, rest) = message
        .strip_prefix("bad argument #")?
        .split_once(" to '")?;
    let (name, why) = rest.split_once("' ")?;
    Some((argument.parse().ok()?, name, why))
}
