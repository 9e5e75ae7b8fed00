//! The names of a bucket's settings, and what a misspelled one may have meant.

use infinicache_host::text::{excerpt, settings::Setting};

/// The bucket's own settings, then those of its policy.
const NAMES: [&str; 29] = [
    "write",
    "survive",
    "backlog",
    "flush-wait",
    "public",
    "etag",
    "ttl",
    "backup-after",
    "park-after",
    "revalidate-after",
    "stale-if-error",
    "class",
    "code",
    "unit-min",
    "quota",
    "evict",
    "keep-unread",
    "warm",
    "until",
    "origin-endpoint",
    "origin-region",
    "origin-credentials-file",
    "origin-anonymous",
    "origin-token-file",
    "origin-headers-file",
    "origin-redirect-host",
    "origin-proxy",
    "origin-concurrency",
    "origin-timeout",
];

/// Settings of policies that a bucket refuses with a message of their own.
const REFUSED: [&str; 2] = ["origin", "db"];

/// Checks that `setting` has a known name and a value.
pub(super) fn check(setting: &Setting) -> Result<(), String> {
    let name = setting.key();
    let shown = excerpt(&setting.name);
    let Some(value) = &setting.value else {
        return Err(match intended(&name) {
            Some(intended) => format!("{shown}: expected SETTING=VALUE: write {intended}"),
            None => format!(
                "{shown}: expected SETTING=VALUE, such as ttl=1h. Write a space in a path as %20 and \
                 a comma as %2C, or repeat --bucket for another bucket"
            ),
        });
    };
    if NAMES.contains(&&*name) || REFUSED.contains(&&*name) {
        return Ok(());
    }
    let hint = match nearest(&name) {
        Some(nearest) => format!(" (did you mean {nearest}?)"),
        None if value.contains("://") => " (repeat --bucket for another bucket)".to_owned(),
        None => String::new(),
    };
    let names = NAMES.join(", ");
    Err(format!(
        "unknown setting {shown}{hint}: expected one of {names}"
    ))
}

/// Returns the setting that `text` was probably meant to be, such as `write=back` for `write-back`.
pub(super) fn intended(text: &str) -> Option<String> {
    let text = text.trim().trim_start_matches('-').to_ascii_lowercase();
    let letters = text.replace(|it: char| !it.is_ascii_alphanumeric(), "");
    for mode in ["back", "through"] {
        if letters == mode || is_typo(&letters, &format!("write{mode}")) {
            return Some(format!("write={mode}"));
        }
    }
    let word = text.split(['=', ':', ' ']).next().unwrap_or_default();
    Some(match nearest(word)? {
        "write" => "write=back or write=through".to_owned(),
        "public" => "public=true".to_owned(),
        name => format!("{name}=VALUE"),
    })
}

/// Returns the name that `word` is, or differs from by one typo or the prefix `origin-`.
fn nearest(word: &str) -> Option<&'static str> {
    let word = word.trim_start_matches('-').replace('_', "-");
    let is_meant =
        |name: &&str| is_typo(&word, name) || name.strip_prefix("origin-") == Some(&word);
    NAMES.into_iter().find(is_meant)
}

fn is_typo(word: &str, name: &str) -> bool {
    // One edit turns a short name into many ordinary words.
    let max_edits = usize::from(name.len() > 4);
    word.len().abs_diff(name.len()) <= max_edits && strsim::osa_distance(word, name) <= max_edits
}
