//! Reads YAML as a tree of texts. Values have no types, because the flags' parsers know those.

use std::{collections::BTreeMap, fmt::Display};

use granit_parser::{Event, Parser, ScalarStyle};
use infinicache_host::text::excerpt;

/// The deepest nesting of lists and tables. A list in the table of a mirror has the depth 4.
const MAX_DEPTH: usize = 8;

/// An error in a configuration file. It is displayed as `LINE: MESSAGE`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{line}: {message}")]
pub struct ConfigError {
    /// The line number, from 1.
    pub line: usize,
    /// What is wrong there.
    pub message: String,
}

impl ConfigError {
    pub(super) fn at(line: usize, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { line, message }
    }
}

/// A value and the line on which it starts.
#[derive(Clone)]
pub(super) struct Item {
    pub(super) line: usize,
    pub(super) value: Value,
}

#[derive(Clone)]
pub(super) enum Value {
    Empty,
    Text(String),
    List(Vec<Item>),
    Table(Vec<Field>),
}

/// An entry of a table.
#[derive(Clone)]
pub(super) struct Field {
    /// The key in lower case, with hyphens for underscores.
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) value: Value,
}

impl Field {
    pub(super) fn error(&self, message: impl Display) -> ConfigError {
        ConfigError::at(self.line, format!("{}: {message}", self.key))
    }

    /// Returns its value, which must be one text.
    pub(super) fn text(&self) -> Result<&str, ConfigError> {
        match &self.value {
            Value::Text(text) => Ok(text),
            Value::Empty => Err(self.error("expected a value: add one, or remove the line")),
            _ => Err(self.error("expected one value, not a list or a table")),
        }
    }

    /// Returns one field for each item of its list, or for its only value.
    pub(super) fn split(&self) -> Vec<Self> {
        let Value::List(items) = &self.value else {
            return vec![self.clone()];
        };
        let field = |item: &Item| Self {
            key: self.key.clone(),
            line: item.line,
            value: item.value.clone(),
        };
        items.iter().map(field).collect()
    }

    /// Returns the error for a key that is none of `known`, with the most similar of those.
    pub(super) fn unknown<'a>(
        &self,
        known: impl Iterator<Item = &'a str>,
        hint: &str,
    ) -> ConfigError {
        let scored = known.map(|name| (strsim::jaro_winkler(&self.key, name), name));
        let nearest = scored.max_by(|a, b| a.0.total_cmp(&b.0));
        let key = excerpt(&self.key);
        let message = match nearest.filter(|(similarity, _)| *similarity > 0.8) {
            Some((_, name)) => format!("unknown key {key}: did you mean {name}?"),
            None => format!("unknown key {key}: {hint}"),
        };
        ConfigError::at(self.line, message)
    }
}

/// Returns the fields of the table that `text` is.
pub(super) fn parse(text: &str) -> Result<Vec<Field>, ConfigError> {
    // A template that has failed must not start a cache without its password.
    if text.trim().is_empty() {
        return Err(ConfigError::at(1, "the file is empty"));
    }
    let mut events = Parser::new_from_str(text).filter_map(|event| match event {
        Ok((event, span)) => {
            let is_part = event.is_node()
                || matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. });
            is_part.then_some(Ok((event, span.start.line())))
        }
        Err(error) => {
            let message = format!("invalid YAML: {}", error.info());
            Some(Err(ConfigError::at(error.marker().line(), message)))
        }
    });
    let mut table = None;
    while let Some(document) = next_item(&mut events, 0)? {
        let message = match document.value {
            Value::Empty => continue,
            Value::Table(fields) if table.is_none() => {
                table = Some(fields);
                continue;
            }
            Value::Table(_) => "expected one YAML document: remove the ---",
            _ => "expected YAML lines of KEY: VALUE, such as \"s3-port: 9000\"",
        };
        return Err(ConfigError::at(document.line, message));
    }
    Ok(table.unwrap_or_default())
}

type Events<'a, 'text> = dyn Iterator<Item = Result<(Event<'text>, usize), ConfigError>> + 'a;

/// Returns the next value, or `None` at the end of the enclosing one.
fn next_item(events: &mut Events<'_, '_>, depth: usize) -> Result<Option<Item>, ConfigError> {
    let Some((event, line)) = events.next().transpose()? else {
        return Ok(None);
    };
    let invalid = |message| Err(ConfigError::at(line, message));
    if depth > MAX_DEPTH {
        return invalid("the values are nested too deeply");
    } else if event.tag().is_some_and(|tag| tag.is_custom()) {
        return invalid("YAML tags are not supported: put a value that starts with ! in quotes");
    }
    let value = match event {
        Event::SequenceEnd { .. } | Event::MappingEnd { .. } => return Ok(None),
        // The caller replaces invalid UTF-8, which is harmless only in comments.
        Event::Scalar { value: text, .. } if text.contains([char::REPLACEMENT_CHARACTER, '\0']) => {
            return invalid("invalid UTF-8: save the file as UTF-8");
        }
        Event::Scalar {
            value: text, style, ..
        } => {
            let is_null = matches!(style, ScalarStyle::Plain { .. })
                && matches!(&*text, "~" | "null" | "Null" | "NULL");
            if is_null || text.trim().is_empty() {
                Value::Empty
            } else {
                Value::Text(text.into_owned())
            }
        }
        Event::SequenceStart { .. } => {
            let mut items = Vec::new();
            while let Some(item) = next_item(events, depth + 1)? {
                items.push(item);
            }
            Value::List(items)
        }
        Event::MappingStart { .. } => Value::Table(fields(events, depth + 1)?),
        _ => {
            return invalid(
                "YAML aliases are not supported: put a value that starts with * in quotes",
            );
        }
    };
    Ok(Some(Item { line, value }))
}

fn fields(events: &mut Events<'_, '_>, depth: usize) -> Result<Vec<Field>, ConfigError> {
    let mut fields = Vec::new();
    let mut lines = BTreeMap::new();
    while let Some(Item { line, value }) = next_item(events, depth)? {
        let Value::Text(key) = value else {
            return Err(ConfigError::at(line, "expected a name before the colon"));
        };
        let key = key
            .trim()
            .trim_start_matches('-')
            .to_lowercase()
            .replace('_', "-");
        if let Some(first) = lines.insert(key.clone(), line) {
            let message = format!("{} is already set in line {first}", excerpt(&key));
            return Err(ConfigError::at(line, message));
        }
        let value = next_item(events, depth)?.map_or(Value::Empty, |item| item.value);
        fields.push(Field { key, line, value });
    }
    Ok(fields)
}
