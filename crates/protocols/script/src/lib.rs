//! Runs the Lua scripts of Redis clients, as `EVAL` does.
//!
//! This crate knows nothing about the cache: each `redis.call` is passed to a callback. Every run
//! gets a new interpreter, so scripts share no state. Its memory is limited, and a [`Stop`]
//! interrupts it.
//!
//! - [`Script`] holds the source and its digest. `shebang` parses the first line.
//! - `sandbox` runs a script and builds its environment. `compile` compiles it, and `limits` bounds
//!   its memory, stack and time.
//! - `strings` and `pattern` implement interruptible string searches. `standard.lua` installs them
//!   and guards the rest of Lua's standard library.
//! - `json`, `message_pack`, `structs` and `bits` are the libraries that Redis adds.
//!   `json_settings` and `number` support `json`.
//! - `fallible`, `arguments` and `position` read arguments and report errors for library functions.
//! - `convert` converts between replies and Lua values.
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
    sandbox::{HostRequest, REDIS_VERSION, check, run},
    script::{Digest, Script},
    shebang::Flags,
    stop::Stop,
};
