//! A small schema language for JSON documents.
//!
//! Fields that a schema does not list are rejected, as an API server rejects unknown or forbidden
//! fields.

use serde_json::Value;

/// The schema of a value.
pub(crate) enum Shape {
    /// Any non-empty string.
    Text,
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// A string that satisfies a predicate, with a description of what is expected.
    Matching(&'static str, fn(&str) -> bool),
    /// An integer within these inclusive bounds.
    Integer(i64, i64),
    /// `true` or `false`.
    Boolean,
    /// Exactly this boolean.
    Only(bool),
    /// A list with a minimum length, a maximum length and a schema for its items.
    List(usize, usize, &'static Self),
    /// An object with arbitrary keys, whose values have this schema.
    Map(&'static Self),
    /// An object with these fields.
    Fields(&'static [(&'static str, Need, Self)]),
    /// An object with exactly one of these fields.
    Choice(&'static [(&'static str, Self)]),
}

/// Marks a field as required or optional.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    Must,
    May,
}

impl Shape {
    /// Returns one line for each violation in `value`, which is located at `path`.
    pub(crate) fn violations(&self, path: &str, value: &Value) -> Vec<String> {
        let is_valid = match (self, value) {
            (Self::Text, Value::String(text)) => !text.is_empty(),
            (Self::OneOf(texts), Value::String(text)) => texts.contains(&text.as_str()),
            (Self::Matching(_, test), Value::String(text)) => test(text),
            (Self::Integer(low, high), Value::Number(number)) => number
                .as_i64()
                .is_some_and(|number| (*low..=*high).contains(&number)),
            (Self::Boolean, Value::Bool(_)) => true,
            (Self::Only(expected), Value::Bool(actual)) => expected == actual,
            (Self::List(least, most, shape), Value::Array(items)) => {
                let mut complaints = Vec::new();
                if !(*least..=*most).contains(&items.len()) {
                    complaints.push(format!(
                        "{path}: {} items, {least} to {most} allowed",
                        items.len()
                    ));
                }
                for (index, item) in items.iter().enumerate() {
                    complaints.extend(shape.violations(&format!("{path}[{index}]"), item));
                }
                return complaints;
            }
            (Self::Map(shape), Value::Object(entries)) => {
                let of_entry = |(key, value): (&String, &Value)| {
                    shape.violations(&format!("{path}.{key}"), value)
                };
                return entries.iter().flat_map(of_entry).collect();
            }
            (Self::Fields(fields), Value::Object(entries)) => {
                return fields_of(fields, path, entries);
            }
            (Self::Choice(choices), Value::Object(entries)) => {
                return choice_of(choices, path, entries);
            }
            _ => false,
        };
        if is_valid {
            Vec::new()
        } else {
            vec![format!("{path}: {value}, {} expected", self.expectation())]
        }
    }

    fn expectation(&self) -> String {
        match self {
            Self::Text => "a string".into(),
            Self::OneOf(texts) => texts.join(" or "),
            Self::Matching(what, _) => (*what).to_owned(),
            Self::Integer(low, high) => format!("{low} to {high}"),
            Self::Boolean => "true or false".into(),
            Self::Only(truth) => truth.to_string(),
            Self::List(..) => "a list".into(),
            Self::Map(_) | Self::Fields(_) | Self::Choice(_) => "an object".into(),
        }
    }
}

type Entries = serde_json::Map<String, Value>;

fn fields_of(fields: &[(&str, Need, Shape)], path: &str, entries: &Entries) -> Vec<String> {
    let mut complaints = Vec::new();
    for (key, value) in entries {
        match fields.iter().find(|(name, ..)| name == key) {
            Some((.., shape)) => {
                complaints.extend(shape.violations(&format!("{path}.{key}"), value));
            }
            None => complaints.push(format!("{path}.{key}: not allowed")),
        }
    }
    for (name, need, _) in fields {
        if *need == Need::Must && !entries.contains_key(*name) {
            complaints.push(format!("{path}.{name}: missing"));
        }
    }
    complaints
}

fn choice_of(choices: &[(&str, Shape)], path: &str, entries: &Entries) -> Vec<String> {
    let mut complaints = Vec::new();
    if entries.len() != 1 {
        complaints.push(format!(
            "{path}: {} fields, exactly one allowed",
            entries.len()
        ));
    }
    for (key, value) in entries {
        match choices.iter().find(|(name, _)| name == key) {
            Some((_, shape)) => {
                complaints.extend(shape.violations(&format!("{path}.{key}"), value));
            }
            None => complaints.push(format!("{path}.{key}: not allowed")),
        }
    }
    complaints
}
