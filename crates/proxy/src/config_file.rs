//! `--config FILE`: flags from a YAML file.
//!
//! The file has no schema of its own. Each key is looked up among the command's flags, and each value
//! goes through that flag's parser. The flags that neither the command line nor a variable sets are
//! then appended to the command line, which is parsed again.
//!
//! - `yaml`: the text as a tree with line numbers;
//! - `tables`: the text of a `--bucket`, `--mirror` or `--class` for a table of its settings;
//! - `flags`: the flags that the tree stands for.

mod flags;
mod tables;
#[cfg(test)]
mod tests;
mod yaml;

use std::{env, ffi::OsString, path::PathBuf};

use clap::{
    ArgMatches, Args, Command, CommandFactory, FromArgMatches, Parser, error::ErrorKind,
    parser::ValueSource,
};
use infinicache_daemon::variables;
use infinicache_host::text;

pub use self::{
    flags::{FileFlag, file_flags},
    yaml::ConfigError,
};

/// The variable of `--config`.
pub const VARIABLE: &str = "INFINICACHE_CONFIG";

/// The size limit of the file, which holds about 10,000 buckets.
const MAX_BYTES: u64 = 1 << 20;

/// The flag that names the file. [`parse`] applies it.
#[derive(Args, Clone, Debug)]
pub struct ConfigFile {
    /// YAML file whose keys are the names of these flags. Flags and variables override it
    #[arg(long, env = VARIABLE, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// Like [`variables::parse`], and applies the `--config` of the program or its subcommand.
///
/// # Errors
///
/// If a flag, a variable or the file is invalid, or help was requested.
pub fn parse<P: Parser>() -> Result<P, clap::Error> {
    variables::parse::<Configured<P>>().map(|configured| configured.0)
}

/// The arguments `P` of this process, with those of its file.
struct Configured<P>(P);

impl<P: Parser> Parser for Configured<P> {}

impl<P: Parser> CommandFactory for Configured<P> {
    fn command() -> Command {
        P::command()
    }

    fn command_for_update() -> Command {
        P::command_for_update()
    }
}

impl<P: Parser> FromArgMatches for Configured<P> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let (name, own_matches) = matches.subcommand().unwrap_or(("", matches));
        let Ok(Some(path)) = own_matches.try_get_one::<PathBuf>("config") else {
            return P::from_arg_matches(matches).map(Self);
        };
        let mut program = P::command();
        // This copies the global flags to the subcommands.
        program.build();
        let command = program.find_subcommand(name).unwrap_or(&program);
        let invalid = |message: String| {
            let error = clap::Error::raw(ErrorKind::ValueValidation, message);
            // Otherwise it would end with the usage of the whole program.
            error.format(&mut command.clone())
        };
        let text = text::read_bytes(path, MAX_BYTES).and_then(|bytes| text::decode(&bytes));
        let path = path.display();
        let text = text.map_err(|error| invalid(format!("--config {path}: {error}")))?;
        let flags = file_flags(command, &String::from_utf8_lossy(&text));
        let flags = flags.map_err(|error| invalid(format!("{path}:{error}")))?;
        let words = env::args_os().chain(not_overridden(flags, own_matches));
        P::try_parse_from(words).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns the arguments of those `flags` that neither the command line nor a variable sets.
fn not_overridden(flags: Vec<FileFlag>, given: &ArgMatches) -> impl Iterator<Item = OsString> {
    let is_unset = |flag: &FileFlag| {
        matches!(
            given.value_source(&flag.id),
            None | Some(ValueSource::DefaultValue)
        )
    };
    let unset = flags.into_iter().filter(is_unset);
    unset.flat_map(|flag| flag.arguments).map(OsString::from)
}
