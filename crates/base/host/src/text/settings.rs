//! The `NAME=VALUE` syntax of buckets, mirrors and policies.
//!
//! They share comments, quotes and spaces around `=`, and differ in what separates two settings.
//! Callers know the names and the values.

use super::quotes::{BOM, unquote};

/// `NAME` or `NAME=VALUE`. It has no `Debug`, because a value may be a URL with a secret.
#[derive(Default)]
pub struct Setting {
    /// The name as it is written.
    pub name: String,
    /// The value without its quotes, or `None` if there is no `=`.
    pub value: Option<String>,
}

impl Setting {
    fn parse(text: &str, trim: fn(&str) -> &str) -> Self {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(trim(value).to_owned())),
            None => (text, None),
        };
        let name = name.to_owned();
        Self { name, value }
    }

    /// Returns the name in lower case, in which settings are compared.
    pub fn key(&self) -> String {
        self.name.to_ascii_lowercase()
    }
}

/// Splits a line into its content and its comment, which keeps the white space before it.
///
/// Only a `#` at the start of a word begins a comment, so prefixes and URLs may contain one.
pub fn split_comment(line: &str) -> (&str, &str) {
    let mut starts = line.match_indices('#').map(|it| &line[..it.0]);
    let content = starts.find(|it| it.is_empty() || it.ends_with(char::is_whitespace));
    line.split_at(content.unwrap_or(line).trim_end().len())
}

/// Returns the lines of a flag or variable without their comments, quotes and byte order marks, and
/// omits those that are then blank.
pub fn lines(text: &str) -> Vec<String> {
    let text = text.replace(BOM, "");
    let lines = unquote(&text).split(['\n', '\r']);
    let lines = lines.map(|line| unquote(split_comment(line).0));
    lines.filter(|it| !it.is_empty()).map(Into::into).collect()
}

/// Like [`lines`], for one line of a text that is already split. Its quotes need not match, because
/// a pair may enclose several lines.
pub fn content(line: &str) -> &str {
    bare(split_comment(bare(line)).0)
}

fn bare(text: &str) -> &str {
    text.trim_matches(|it: char| it.is_whitespace() || matches!(it, BOM | '"' | '\''))
}

/// Splits the [`content`] of a line at commas. Values may contain spaces.
pub fn split_at_commas(text: &str) -> Vec<Setting> {
    let fields = text.split(',').filter(|it| !bare(it).is_empty());
    let mut settings = Vec::from_iter(fields.map(|it| Setting::parse(it, bare)));
    for setting in &mut settings {
        setting.name = bare(&setting.name).to_owned();
    }
    settings
}

/// Splits at the white space before each `NAME=`. Values may contain commas, and also spaces unless
/// their name is `url_name`.
pub fn split_at_spaces(text: &str, url_name: &str) -> Vec<Setting> {
    let mut fields = Vec::<String>::new();
    let mut words = text.split_whitespace().peekable();
    while let Some(word) = words.next() {
        let rest = words.next_if(|next| !word.contains('=') && next.starts_with('='));
        let field = [word, rest.unwrap_or_default()].concat();
        let takes_more = |last: &str| {
            last.split_once('=').is_some_and(|(name, value)| {
                value.is_empty() || !name.eq_ignore_ascii_case(url_name)
            })
        };
        match fields.last_mut() {
            Some(last) if !field.contains('=') && takes_more(last) => last.extend([" ", word]),
            _ => fields.push(field),
        }
    }
    parse_all(&fields)
}

/// Splits at commas and white space, except around `=`. A comma in a URL splits only if a setting
/// follows it.
pub fn split_at_commas_and_spaces(text: &str) -> Vec<Setting> {
    let is_setting = |part: &str| {
        let name = part.split_once('=').map_or("", |(name, _)| name);
        let is_allowed = |it: u8| it.is_ascii_alphabetic() || it == b'-';
        !name.is_empty() && name.bytes().all(is_allowed)
    };
    let continues = |field: &str, part: &str| match field.split_once('=') {
        Some((_, value)) => value.is_empty(),
        None => part.starts_with('='),
    };
    let mut fields = Vec::<String>::new();
    for word in text.split_whitespace() {
        let parts = word.split(',').filter(|part| !part.is_empty());
        for (index, part) in parts.enumerate() {
            match fields.last_mut() {
                Some(url) if index > 0 && url.contains("://") && !is_setting(part) => {
                    url.extend([",", part]);
                }
                Some(name) if index == 0 && continues(name, part) => name.push_str(part),
                _ => fields.push(part.to_owned()),
            }
        }
    }
    parse_all(&fields)
}

fn parse_all(fields: &[String]) -> Vec<Setting> {
    Vec::from_iter(fields.iter().map(|it| Setting::parse(it, unquote)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(settings: Vec<Setting>) -> String {
        let show = |it: Setting| format!("{}:{}", it.key(), it.value.unwrap_or("none".into()));
        Vec::from_iter(settings.into_iter().map(show)).join("|")
    }

    #[test]
    fn every_separator_allows_quotes_and_spaces_around_the_sign() {
        assert_eq!(show(split_at_commas("A = 'x', b= y")), "a:x|b:y");
        assert_eq!(show(split_at_spaces("A = 'x' b= y", "b")), "a:x|b:y");
        let settings = split_at_commas_and_spaces("A = 'x', b= y");
        assert_eq!(show(settings), "a:x|b:y");
    }

    #[test]
    fn values_contain_what_does_not_separate_them() {
        let text = "a=1 h u=x://y,z w";
        assert_eq!(show(split_at_commas(text)), "a:1 h u=x://y|z w:none");
        assert_eq!(show(split_at_spaces(text, "u")), "a:1 h|u:x://y,z|w:none");
        let settings = split_at_commas_and_spaces(text);
        assert_eq!(show(settings), "a:1|h:none|u:x://y,z|w:none");
    }

    #[test]
    fn comment_starts_at_a_word() {
        assert_eq!(split_comment("a#b \t#c #d"), ("a#b", " \t#c #d"));
        assert_eq!(content("\u{feff}\"a#b # c\r"), "a#b");
        assert_eq!(lines("\u{feff}# a\r\n\r\n'b' # c\rd"), ["b", "d"]);
    }
}
