//! Finds the flag of each key, and checks the values with the flags' own parsers.

use std::{collections::BTreeMap, error::Error};

use clap::{Arg, ArgAction, Command};
use infinicache_daemon::variables;

use super::{
    tables::TableKind,
    yaml::{self, ConfigError, Field, Value},
};

/// One flag that a file sets. It has no `Debug`, because a value may be a secret.
pub struct FileFlag {
    /// The ID of the flag in its command.
    pub id: String,
    /// The arguments that set it, such as `--port=6378`. A switch that is off has none.
    pub arguments: Vec<String>,
}

/// Returns the flags of `command` that the YAML `text` sets. The command must be [built](Command::build).
///
/// # Errors
///
/// The first line that is invalid YAML, has an unknown or repeated key, or has a value that its flag rejects.
pub fn file_flags(command: &Command, text: &str) -> Result<Vec<FileFlag>, ConfigError> {
    let mut lines = BTreeMap::new();
    let mut flags = Vec::new();
    for field in yaml::parse(text)? {
        let flag = find(command, &field)?;
        let id = flag.get_id().to_string();
        if let Some(first) = lines.insert(id.clone(), field.line) {
            return Err(field.error(format_args!("this is already set in line {first}")));
        }
        let arguments = arguments(flag, &field)?;
        flags.push(FileFlag { id, arguments });
    }
    Ok(flags)
}

/// Returns the flag that has the name of `field`, or else the one whose variable has it.
fn find<'a>(command: &'a Command, field: &Field) -> Result<&'a Arg, ConfigError> {
    let flags = || {
        let is_setting = |flag: &&Arg| {
            flag.get_long()
                .is_some_and(|name| !["config", "help", "version"].contains(&name))
        };
        command.get_arguments().filter(is_setting)
    };
    let variable = field.key.to_uppercase().replace('-', "_");
    let variable = format!(
        "INFINICACHE_{}",
        variable.trim_start_matches("INFINICACHE_")
    );
    let by_name = flags().find(|flag| flag.get_long() == Some(&field.key));
    let by_variable = || flags().find(|flag| flag.get_env().is_some_and(|name| *name == *variable));
    by_name.or_else(by_variable).ok_or_else(|| {
        let visible = flags().filter(|flag| !flag.is_hide_set());
        let hint = "expected the name of a flag in --help";
        field.unknown(visible.filter_map(Arg::get_long), hint)
    })
}

fn arguments(flag: &Arg, field: &Field) -> Result<Vec<String>, ConfigError> {
    let name = flag.get_long().unwrap_or_default();
    let values = match flag.get_action() {
        ArgAction::SetTrue => {
            return match variables::clean(flag, field.text()?).as_deref() {
                Some("true") => Ok(vec![format!("--{name}")]),
                Some("false") => Ok(Vec::new()),
                _ => Err(field.error("expected true or false")),
            };
        }
        ArgAction::Append => repeated_values(flag, field)?,
        _ => vec![value(flag, field)?],
    };
    Ok(Vec::from_iter(
        values.iter().map(|value| format!("--{name}={value}")),
    ))
}

fn repeated_values(flag: &Arg, field: &Field) -> Result<Vec<String>, ConfigError> {
    let kind = TableKind::of(flag.get_long().unwrap_or_default());
    let check = |text: &str| check(flag, text);
    let mut values = Vec::new();
    match (&field.value, kind) {
        (Value::Empty, _) => {}
        (Value::Table(entries), Some(kind)) => {
            for entry in entries {
                values.push(kind.of_entry(entry, &check)?);
            }
        }
        _ => {
            for item in field.split() {
                values.push(match (&item.value, kind) {
                    (Value::Table(fields), Some(kind)) => {
                        kind.of_item(item.line, fields, &check)?
                    }
                    _ => value(flag, &item)?,
                });
            }
        }
    }
    Ok(values)
}

/// Returns the value of `field` in a spelling that `flag` accepts.
fn value(flag: &Arg, field: &Field) -> Result<String, ConfigError> {
    // A block of YAML ends in a newline.
    let text = field.text()?.trim_end_matches('\n');
    if flag.get_value_delimiter().is_none() && check(flag, text).is_ok() {
        return Ok(text.to_owned());
    }
    let text = variables::clean(flag, text).unwrap_or_default();
    check(flag, &text).map_err(|message| field.error(message))?;
    Ok(text)
}

/// Runs the parser of `flag`. Unlike clap's own error, the message does not repeat the value.
fn check(flag: &Arg, text: &str) -> Result<(), String> {
    let only = Arg::new("value")
        .value_parser(flag.get_value_parser().clone())
        .value_delimiter(flag.get_value_delimiter());
    let parsed = Command::new("file")
        .arg(only)
        .try_get_matches_from(["", "--", text]);
    let Err(error) = parsed else { return Ok(()) };
    let choices = flag.get_possible_values();
    let choices = Vec::from_iter(choices.iter().map(|choice| choice.get_name()));
    Err(match error.source() {
        Some(cause) => cause.to_string(),
        None if choices.is_empty() => "invalid value".to_owned(),
        None => format!("expected one of {}", choices.join(", ")),
    })
}
