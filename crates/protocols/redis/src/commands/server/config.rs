//! ```text
//! CONFIG GET pattern [pattern ...]
//! CONFIG SET parameter value [parameter value ...]
//! CONFIG RESETSTAT | REWRITE | HELP
//! ```
//!
//! Exposes the Redis parameters that clients commonly query, by name or by pattern. Clients can set
//! `maxmemory`, the slow log and latency settings, keyspace notifications and the encoding
//! thresholds. All other parameters are fixed at startup, and a different value is rejected with
//! Redis's error.

mod parameters;

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame;

use self::parameters::{Parameter, Setting};
use super::runtime_changes::Settings;
use crate::{
    arguments::excerpt,
    error_reply::ErrorReply,
    pattern::{Case, matches},
    session::{
        ServerContext,
        reply::{Reply, ok},
    },
    table::subcommand,
};

#[derive(Clone, Copy)]
enum ConfigSubcommand {
    Get,
    Set,
    ResetStat,
    Rewrite,
    Help,
}

pub(crate) fn run(state: &ServerContext, args: &[Bytes]) -> Result<Reply, ErrorReply> {
    const ACTIONS: [subcommand::Subcommand<ConfigSubcommand>; 5] = [
        ("GET", -3, ConfigSubcommand::Get),
        ("SET", -4, ConfigSubcommand::Set),
        ("RESETSTAT", 2, ConfigSubcommand::ResetStat),
        ("REWRITE", 2, ConfigSubcommand::Rewrite),
        ("HELP", 2, ConfigSubcommand::Help),
    ];
    match subcommand::find("config", &ACTIONS, args)? {
        ConfigSubcommand::Get => Ok(Reply::Map(get(state, &args[2..]))),
        ConfigSubcommand::Set => {
            let set = || set(state, &args[2..]);
            state
                .runtime_changes
                .change_settings(state.keyspace.now(), set)?;
            Ok(ok().into())
        }
        ConfigSubcommand::ResetStat => {
            state.meter.reset(state.observer.stats());
            state.observer.statistics().reset();
            Ok(ok().into())
        }
        ConfigSubcommand::Rewrite => Err(ErrorReply::text(
            "ERR The server is running without a config file",
        )),
        ConfigSubcommand::Help => Ok(subcommand::help("CONFIG", HELP).into()),
    }
}

fn get(state: &ServerContext, patterns: &[Bytes]) -> BytesFrame {
    let is_wanted = |parameter: &Parameter<'_>| {
        let name = parameter.name.as_bytes();
        let fits = |pattern: &Bytes| matches(pattern, name, Case::Insensitive);
        patterns.iter().any(fits)
    };
    let wanted = parameters::all(state)
        .into_iter()
        .filter(is_wanted)
        .flat_map(|parameter| [parameter.name.into(), parameter.value.into()])
        .map(BytesFrame::BulkString)
        .collect();
    BytesFrame::Array(wanted)
}

/// Sets all parameters in `args`, or none. Returns the name and new value of each mutable one.
pub(crate) fn set(state: &ServerContext, args: &[Bytes]) -> Result<Settings, ErrorReply> {
    let parameters = parameters::all(state);
    if !args.len().is_multiple_of(2) {
        return Err(ErrorReply::SYNTAX);
    }
    let mut named: Vec<(&Parameter<'_>, &[Bytes])> = Vec::new();
    for pair @ [name, value] in args.as_chunks().0 {
        let is_it = |it: &&Parameter<'_>| name.eq_ignore_ascii_case(it.name.as_bytes());
        let parameter = parameters.iter().find(is_it).ok_or_else(|| {
            let text = "ERR Unknown option or number of arguments for CONFIG SET - ";
            ErrorReply::quoting(format!("{text}'{}'", excerpt(name, 128)))
        })?;
        if named
            .iter()
            .any(|(before, _)| before.name == parameter.name)
        {
            return Err(failed(name, "duplicate parameter"));
        }
        if parameter.setting.is_none() && *parameter.value.as_bytes() != **value {
            return Err(failed(name, "can't set immutable config"));
        }
        named.push((parameter, pair));
    }
    // Validate every value before applying any.
    for dry_run in [true, false] {
        for (parameter, pair) in &named {
            if let Some(setting) = &parameter.setting {
                let set = setting.set(&pair[1], dry_run);
                set.map_err(|why| failed(&pair[0], &why))?;
            }
        }
    }
    let new_value = |(parameter, pair): (&Parameter<'_>, &[Bytes])| {
        let value = match parameter.setting? {
            Setting::Number(number, ..) => number.load(Relaxed).to_string(),
            Setting::KeyEvents(events) => events.letters(),
            Setting::Memory(_) => memory(&pair[1])?.to_string(),
        };
        Some((parameter.name, value))
    };
    Ok(named.into_iter().filter_map(new_value).collect())
}

impl Setting<'_> {
    /// Validates `value` and, unless `dry_run` is set, applies it. Returns the reason on failure.
    fn set(&self, value: &[u8], dry_run: bool) -> Result<(), String> {
        let (number, least, most) = match *self {
            Self::Number(number, least, most) => (number, least, most),
            Self::KeyEvents(events) => return events.set(value, dry_run),
            Self::Memory(observer) => {
                let bytes = memory(value).ok_or("argument must be a memory value")?;
                if !dry_run {
                    observer.limit_memory(bytes);
                }
                return Ok(());
            }
        };
        let parsed = infinicache_resp::integer(value)
            .ok_or("argument couldn't be parsed into an integer")?;
        if !(least..=most).contains(&parsed) {
            return Err(format!(
                "argument must be between {least} and {most} inclusive"
            ));
        }
        if !dry_run {
            number.store(parsed, Relaxed);
        }
        Ok(())
    }
}

/// Parses a size in Redis's syntax: `100mb` is 100 MiB and `100m` is 100,000,000 bytes.
fn memory(value: &[u8]) -> Option<u64> {
    let digits = value
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .count();
    let (number, unit) = value.split_at(digits);
    let factor = match &unit.to_ascii_lowercase()[..] {
        b"" | b"b" => 1,
        b"k" => 1_000,
        b"kb" => 1 << 10,
        b"m" => 1_000_000,
        b"mb" => 1 << 20,
        b"g" => 1_000_000_000,
        b"gb" => 1 << 30,
        _ => return None,
    };
    let number: u64 = str::from_utf8(number).ok()?.parse().ok()?;
    number.checked_mul(factor)
}

fn failed(name: &[u8], why: &str) -> ErrorReply {
    let name = excerpt(name, 128);
    ErrorReply::quoting(format!(
        "ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"
    ))
}

const HELP: &[&str] = &[
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set the configuration <directive> to <value>.",
    "RESETSTAT",
    "    Reset statistics reported by the INFO command.",
    "REWRITE",
    "    Rewrite the configuration file.",
];
