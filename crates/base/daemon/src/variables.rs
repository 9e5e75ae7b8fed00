//! Reads flags and environment variables, whichever tool has written the variables.
//!
//! Compose and Kubernetes set a variable to nothing instead of leaving it out. A YAML block ends in
//! a newline, and an environment file leaves quotes and comments in the value. [`parse`] removes
//! all that before the flags' own parsers see a value.

use std::{borrow::Cow, collections::BTreeMap, env, os::unix::process::CommandExt, process};

use clap::{
    Arg, Command, Parser,
    builder::{PossibleValue, StyledStr},
    error::{ContextKind, ContextValue, ErrorKind},
};
use infinicache_host::text::unquote;

/// The variable whose every character counts.
const SECRET: &str = "INFINICACHE_SECRET";

/// The list that its flag takes as one text.
const ADVERTISE: &str = "INFINICACHE_ADVERTISE";

/// Variables that restrict access. An empty one stays an error: if a template failed to fill it in,
/// ignoring it would leave the cache open.
const ACCESS_CONTROL: [&str; 9] = [
    "INFINICACHE_ACL_FILE",
    "INFINICACHE_ENCRYPT_LINKS",
    "INFINICACHE_OPTIONAL_PASSWORD_FILE",
    "INFINICACHE_PASSWORD_FILE",
    "INFINICACHE_S3_KEYS_FILE",
    "INFINICACHE_TLS_AUTH_CLIENTS",
    "INFINICACHE_TLS_CA_CERT_FILE",
    "INFINICACHE_TLS_ONLY",
    "INFINICACHE_TLS_PORT",
];

/// The spellings of a switch's two values. A flag with fixed choices gets the one that it has.
const SYNONYMS: [[&str; 4]; 2] = [["true", "yes", "on", "1"], ["false", "no", "off", "0"]];

/// Words that flags accept in place of a number, a duration or a name.
const KEYWORDS: [&str; 3] = ["never", "none", "off"];

/// Parses this process's flags and variables. Call it before anything else happens.
///
/// Changing a process's own environment is unsafe, so if a variable needs cleaning, the program
/// replaces itself with a copy that has the clean values. Its children inherit those too.
///
/// # Errors
///
/// If a flag or variable is invalid, or help was requested.
pub fn parse<P: Parser>() -> Result<P, clap::Error> {
    let mut command = P::command();
    let changes = changes(&command, |name| env::var(name).ok());
    if !changes.is_empty() {
        restart_with(changes);
    }
    let matches = command.try_get_matches_from_mut(env::args_os());
    let mut matches = matches.map_err(|error| name_variable(error, &command))?;
    P::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}

/// Returns the clean value of a variable that belongs to no flag, or `None` if it is unset or blank.
pub fn text(name: &str) -> Option<String> {
    let value = env::var(name).ok()?;
    let value = unquote(&value);
    (!value.is_empty()).then(|| value.to_owned())
}

/// Returns the clean form of `value` as the variable of `flag`, or `None` if it counts as unset.
pub fn clean(flag: &Arg, value: &str) -> Option<String> {
    let name = flag.get_env().unwrap_or_default();
    if name == SECRET {
        return (!unquote(value).is_empty()).then(|| value.to_owned());
    }
    let value = match flag
        .get_value_delimiter()
        .or((name == ADVERTISE).then_some(','))
    {
        Some(delimiter) => {
            let lines = unquote(value).split(['\n', '\r']).map(unquote);
            let lines = lines.filter(|line| !line.starts_with('#'));
            let items = lines.flat_map(|line| without_comment(line).split(delimiter));
            let items = items.map(unquote).filter(|item| !item.is_empty());
            items.collect::<Vec<_>>().join(&delimiter.to_string())
        }
        None => respell(flag, unquote(value)).into_owned(),
    };
    let is_set = !value.is_empty() || ACCESS_CONTROL.iter().any(|it| name == *it);
    is_set.then_some(value)
}

/// Returns the new value of each variable that is not clean. `None` removes the variable.
fn changes(
    command: &Command,
    variable: impl Fn(&str) -> Option<String>,
) -> BTreeMap<String, Option<String>> {
    let mut values = BTreeMap::new();
    for flag in flags(command) {
        if let Some(name) = flag.get_env().and_then(|name| name.to_str())
            && let Some(value) = variable(name)
        {
            let entry = values.entry(name.to_owned());
            entry.or_insert_with(|| clean(flag, &value));
        }
    }
    values.retain(|name, value| *value != variable(name));
    values
}

/// Returns the flags of a command and of all its subcommands.
fn flags(command: &Command) -> Vec<&Arg> {
    let nested = command.get_subcommands().flat_map(flags);
    command.get_arguments().chain(nested).collect()
}

/// Replaces this process. Returns only on failure, and the variables are then parsed as they are.
fn restart_with(changes: BTreeMap<String, Option<String>>) {
    let Ok(program) = env::current_exe() else {
        return;
    };
    let mut restart = process::Command::new(program);
    let mut arguments = env::args_os();
    restart.arg0(arguments.next().unwrap_or_default());
    for (name, value) in changes {
        match value {
            Some(value) => restart.env(name, value),
            None => restart.env_remove(name),
        };
    }
    let _ = restart.args(arguments).exec();
}

/// Removes a comment, which starts with `#` between spaces. One with `@` in it could be the end of
/// a URL's password, and stays.
fn without_comment(text: &str) -> &str {
    let mut marks = text.match_indices('#').map(|(at, _)| text.split_at(at));
    let comment = marks.find(|(before, rest)| {
        let is_word = rest[1..].chars().next().is_none_or(char::is_whitespace);
        before.ends_with(char::is_whitespace) && is_word && !rest.contains('@')
    });
    comment.map_or(text, |(before, _)| unquote(before))
}

/// Returns a spelling of `value` that `flag` accepts. A value that is valid as it is, such as a
/// path with `#` in it, stays unchanged, and so does one that has no valid spelling.
fn respell<'a>(flag: &Arg, value: &'a str) -> Cow<'a, str> {
    if accepts(flag, value) {
        return value.into();
    }
    let bare = without_comment(value);
    let is_same = |word: &str| word.eq_ignore_ascii_case(bare);
    let is_meant = |word: &&str| {
        let mut synonyms = SYNONYMS.iter().filter(|words| words.contains(word));
        is_same(word) || synonyms.any(|words| words.iter().copied().any(is_same))
    };
    let choices = flag.get_value_parser().possible_values();
    let choices: Vec<_> = choices.into_iter().flatten().collect();
    let choices = choices.iter().map(PossibleValue::get_name).filter(is_meant);
    let keywords = KEYWORDS.into_iter().filter(|word| is_same(word));
    let mut spellings = [bare].into_iter().chain(choices).chain(keywords);
    let valid = spellings.find(|spelling| accepts(flag, spelling));
    valid.map_or(value.into(), |valid| valid.to_owned().into())
}

fn accepts(flag: &Arg, value: &str) -> bool {
    let only = Arg::new("value").value_parser(flag.get_value_parser().clone());
    let parsed = Command::new("variable").arg(only);
    parsed.try_get_matches_from(["", "--", value]).is_ok()
}

/// Adds the variable's name to an error about its value. Clap names only the flag.
fn name_variable(mut error: clap::Error, command: &Command) -> clap::Error {
    let (ErrorKind::InvalidValue | ErrorKind::ValueValidation, Some(ContextValue::String(shown))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return error;
    };
    let long = shown.split([' ', '=', '[']).next().unwrap_or_default();
    if env::args_os().any(|word| word.to_string_lossy().split('=').next() == Some(long)) {
        return error;
    }
    let flags = flags(command).into_iter();
    let flags = flags.filter(|flag| flag.get_long() == long.strip_prefix("--"));
    let mut names = flags.filter_map(Arg::get_env);
    if let Some(name) = names.find(|name| env::var_os(name).is_some()) {
        let name = name.display();
        let tip = StyledStr::from(format!("the value comes from {name}: correct or unset it"));
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    error
}

#[cfg(test)]
mod tests;
