//! Runs the Lua scripts of Redis clients, as `EVAL` does.
//!
//! It knows no store: each `redis.call` of a script is a question to its caller. Every run has an
//! interpreter of its own, so that a script leaves nothing behind; what that may take of memory is
//! bounded, and a run ends when its [`Stop`] says so.
//!
//! - [`Script`]: the text, and the digest by which clients call it again; `shebang`: its first line;
//! - `sandbox`: one run, and what a script sees; `compile`: the compiler; `limits`: the memory, stack
//!   and time of a run;
//! - `strings` and `pattern`: string searches that can be interrupted. `standard.lua` installs them
//!   and guards the rest of Lua's standard library;
//! - `json`, `message_pack`, `structs` and `bits`: the libraries that Redis adds; `json_settings`,
//!   `number`: what `json` goes by;
//! - `fallible`, `arguments` and `position`: how library functions read arguments and report errors;
//! - `convert`: replies as Lua values, and the other way round.
#![forbid(unsafe_code)]

mod arguments;
mod bits;
mod compile;
mod convert;
mod fallible;
mod json;
mod json_settings;
mod limits;
mod message_pack;
mod number;
mod pattern;
mod position;
mod sandbox;
mod script;
mod shebang;
mod stop;
mod strings;
mod structs;
#[cfg(test)]
mod tests;

pub use self::{
    sandbox::{Question, REDIS_VERSION, check, run},
    script::{Digest, Script},
    shebang::Flags,
    stop::Stop,
};
