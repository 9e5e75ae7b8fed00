//! Lua scripting commands: `EVAL` and its variants, `SCRIPT` and `FUNCTION`.

pub(crate) mod eval;
pub(crate) mod function;
pub(crate) mod script;
