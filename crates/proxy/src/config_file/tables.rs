//! Converts the table of a bucket, a mirror or a class to the value of its flag.
//!
//! The flag's parser still decides which settings exist. This module only escapes what would end a
//! value there, and finds the line that an error belongs to.

use infinicache_host::text::excerpt;
use infinicache_origin::escape_setting;
use infinicache_policy::KeyPolicy;
use infinicache_s3::BucketSpec;

use super::yaml::{ConfigError, Field, Value};

/// The settings that a flag may repeat, and which are lists in a table.
const LISTS: [&str; 3] = ["allow", "publish", "origin-redirect-host"];

/// The keys of a class, in the order of `NODESxSIZE:DIRECTORY`.
const CLASS_KEYS: [&str; 3] = ["nodes", "size", "directory"];

/// The most keys in one table. A bucket has about 30 settings, and finding an error's line is quadratic.
const MAX_KEYS: usize = 64;

/// The parser of a flag, which returns only its error.
type Check<'a> = &'a dyn Fn(&str) -> Result<(), String>;

/// A flag whose value has settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TableKind {
    Bucket,
    Mirror,
    Class,
}

impl TableKind {
    pub(super) fn of(flag: &str) -> Option<Self> {
        let kinds = [Self::Bucket, Self::Mirror, Self::Class];
        kinds.into_iter().find(|kind| kind.flag() == flag)
    }

    fn flag(self) -> &'static str {
        match self {
            Self::Bucket => "bucket",
            Self::Mirror => "mirror",
            Self::Class => "class",
        }
    }

    /// Returns the keys of what precedes and follows the first `=` of the flag's value.
    fn first_keys(self) -> (&'static str, &'static str) {
        match self {
            Self::Bucket => ("name", "origin"),
            Self::Mirror => ("kind", "url"),
            Self::Class => ("name", "nodes"),
        }
    }

    /// Converts `NAME: TABLE`, `NAME: URL` or `NAME:`.
    pub(super) fn of_entry(self, entry: &Field, check: Check<'_>) -> Result<String, ConfigError> {
        let fields = match &entry.value {
            Value::Empty => Vec::new(),
            Value::Table(fields) => fields.clone(),
            Value::Text(_) => vec![Field {
                key: self.first_keys().1.to_owned(),
                ..entry.clone()
            }],
            Value::List(_) => return Err(entry.error("expected a table of settings, not a list")),
        };
        self.checked(&entry.key, entry.line, &fields, check)
    }

    /// Converts a table in a list, which has its name as a field.
    pub(super) fn of_item(
        self,
        line: usize,
        fields: &[Field],
        check: Check<'_>,
    ) -> Result<String, ConfigError> {
        let (key, _) = self.first_keys();
        let mut fields = fields.to_vec();
        let Some(position) = fields.iter().position(|field| field.key == key) else {
            let message = format!("a {} in a list requires the key {key}", self.flag());
            return Err(ConfigError::at(line, message));
        };
        let name = fields.remove(position).text()?.to_lowercase();
        self.checked(&name, line, &fields, check)
    }

    fn checked(
        self,
        name: &str,
        line: usize,
        fields: &[Field],
        check: Check<'_>,
    ) -> Result<String, ConfigError> {
        let invalid = |line, message: &str| {
            ConfigError::at(
                line,
                format!("{} {}: {message}", self.flag(), excerpt(name)),
            )
        };
        if !is_word(name) {
            return Err(invalid(
                line,
                "expected a name of letters, digits, dots and hyphens",
            ));
        } else if fields.len() > MAX_KEYS {
            return Err(invalid(line, "too many settings"));
        }
        let text = self.text(name, fields)?;
        let Err(message) = self.check(&text, check) else {
            return Ok(text);
        };
        // The error belongs to a field without which it is gone, or else without which it differs.
        let without = |field: &Field| {
            let others = fields.iter().filter(|other| other.key != field.key);
            let text = self.text(name, &Vec::from_iter(others.cloned())).ok()?;
            Some(self.check(&text, check))
        };
        let fixes = |field: &&Field| without(field) == Some(Ok(()));
        let changes =
            |field: &&Field| without(field).is_some_and(|other| other != Err(message.clone()));
        let cause = fields
            .iter()
            .rfind(fixes)
            .or_else(|| fields.iter().rfind(changes));
        Err(invalid(cause.map_or(line, |field| field.line), &message))
    }

    fn check(self, text: &str, check: Check<'_>) -> Result<(), String> {
        check(text)?;
        if self != Self::Bucket {
            return Ok(());
        }
        // The flag leaves these until they are merged with the policy file, when their line is unknown.
        let bucket = text
            .parse::<BucketSpec>()
            .map_err(|error| error.to_string())?;
        for (name, value) in bucket.settings.iter().filter_map(|it| it.split_once('=')) {
            let set = KeyPolicy::default().set(name, value);
            set.map_err(|error| format!("{error:#}"))?;
        }
        Ok(())
    }

    fn text(self, name: &str, fields: &[Field]) -> Result<String, ConfigError> {
        if self == Self::Class {
            return class_text(name, fields);
        }
        let mut head = name.to_owned();
        let mut settings = String::new();
        for field in fields {
            if field.key == self.first_keys().1 {
                head = format!("{name}={}", self.url(field)?);
            } else if !is_word(&field.key) {
                return Err(field.unknown([].into_iter(), "expected the name of a setting"));
            } else if LISTS.contains(&&*field.key) {
                for item in field.split() {
                    settings += &format!(",{}={}", field.key, setting_value(&item)?);
                }
            } else if let Some(error) = self.misplaced_url(field) {
                return Err(error);
            } else {
                settings += &format!(",{}={}", field.key, setting_value(field)?);
            }
        }
        Ok(head + &settings)
    }

    fn url(self, field: &Field) -> Result<String, ConfigError> {
        let url = field.text()?.trim();
        if self == Self::Bucket {
            return BucketSpec::escape_origin(url).map_err(|error| field.error(error));
        } else if url.contains(|it: char| it == ',' || it.is_whitespace()) {
            return Err(field.error("expected only a URL: give each setting a line of its own"));
        }
        Ok(url.to_owned())
    }

    /// Returns the error for a misspelled `origin` or `url`, which the flag's parser does not know as a setting.
    fn misplaced_url(self, field: &Field) -> Option<ConfigError> {
        let (_, key) = self.first_keys();
        let is_meant = ["origin", "url", "upstream"].contains(&&*field.key)
            || strsim::osa_distance(&field.key, key) == 1;
        let message = format!("unknown key {}: did you mean {key}?", excerpt(&field.key));
        is_meant.then(|| ConfigError::at(field.line, message))
    }
}

fn is_word(text: &str) -> bool {
    text.bytes()
        .all(|it| it.is_ascii_alphanumeric() || b".-".contains(&it))
}

/// Returns the value of a setting without the commas and spaces that would end it.
fn setting_value(field: &Field) -> Result<String, ConfigError> {
    let text = field.text()?.trim();
    if field.key.ends_with("-file") {
        return Ok(escape_setting(text, ",'\"#%"));
    } else if text.contains(',') {
        return Err(field.error(
            "expected one value: give each setting a line of its own, and write a list as [a, b]",
        ));
    }
    // Sizes, durations and dates mean the same without their spaces, unless two numbers would merge.
    let mut joined = String::new();
    for word in text.split_whitespace() {
        let is_digit = |it: char| it.is_ascii_digit();
        if joined.ends_with(is_digit) && word.starts_with(is_digit) {
            if field.key != "until" {
                return Err(field.error("expected one value, such as 10GiB or 1h 30m"));
            }
            joined.push('T');
        }
        joined.push_str(word);
    }
    Ok(joined)
}

fn class_text(name: &str, fields: &[Field]) -> Result<String, ConfigError> {
    if let Some(field) = fields.iter().find(|it| !CLASS_KEYS.contains(&&*it.key)) {
        return Err(field.unknown(CLASS_KEYS.into_iter(), "expected nodes, size or directory"));
    }
    let mut text = format!("{name}=");
    for (key, separator) in CLASS_KEYS.into_iter().zip(["", "x", ":"]) {
        if let Some(field) = fields.iter().find(|field| field.key == key) {
            text.extend([separator, &field.text()?.trim().replace(',', "%2C")]);
        }
    }
    Ok(text)
}
