//! ```text
//! EVAL script numkeys [key ...] [arg ...]       EVALSHA digest numkeys [key ...] [arg ...]
//! EVAL_RO ...                                   EVALSHA_RO ...
//! ```
//!
//! A script is atomic: it locks the keys that it declares before it starts and any other key at its
//! first use, and keeps all locks until it ends. `script::key_use` decides which
//! scripts run concurrently.
//!
//! Each script runs on its own thread and sends its commands to the client's task for execution.

mod run;

use bytes::Bytes;
use infinicache_cache::ScriptTurn;
use infinicache_script::{Digest, Script};

use self::run::Invocation;
use super::{script, script::library::Scripts};
use crate::{
    arguments::{declared_keys, keys},
    dispatch::{admission::until_open, call::Call},
    error_reply::{Answer, ErrorReply},
    table::spec::EvalForm,
};

const WRITES: ErrorReply =
    ErrorReply::text("ERR Can not execute a script with write flag using *_ro command.");
const NO_MEMORY: ErrorReply = ErrorReply::text(
    "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
);
const UNKNOWN: ErrorReply = ErrorReply::text("NOSCRIPT No matching script. Please use EVAL.");

/// Returns the turn that the script in `args` needs.
pub(crate) fn turn(scripts: &Scripts, form: EvalForm, args: &[Bytes]) -> ScriptTurn {
    let script = if form.is_by_digest {
        Digest::parse(&args[1]).and_then(|digest| scripts.get(digest))
    } else {
        Some(Script::new(args[1].clone()))
    };
    // An unknown script may be loaded earlier in the same transaction.
    script.map_or(ScriptTurn::Exclusive, |it| scripts.turn(&it))
}

/// Runs a script.
pub(crate) async fn run(call: Call<'_>, form: EvalForm) -> Answer {
    let scripts = &call.state.scripts;
    let (declared, args) = declared_keys(call.args)?;
    let script = if form.is_by_digest {
        let digest = Digest::parse(&call.args[1]).ok_or(UNKNOWN)?;
        let script = scripts.get(digest).ok_or(UNKNOWN)?;
        script::preserve(call.state, call.client, &script);
        script
    } else {
        let script = Script::new(call.args[1].clone());
        scripts.insert(&script);
        script
    };
    let flags = script.flags().map_err(ErrorReply::quoting)?;
    let is_out_of_memory = call.state.observer.is_out_of_memory();
    if let Some(flags) = flags {
        if form.is_read_only && !flags.no_writes {
            return Err(WRITES);
        }
        if is_out_of_memory && !flags.no_writes && !flags.allow_oom {
            return Err(NO_MEMORY);
        }
    }
    until_open(call.keyspace).await?;
    let flags = flags.unwrap_or_default();
    let invocation = Invocation {
        script,
        is_read_only: form.is_read_only || flags.no_writes,
        may_take_memory: !is_out_of_memory || flags.allow_oom,
        keys: keys(declared)?,
        args,
    };
    invocation.run(call).await
}
