//! Selects files as `hf download` does, which uses Python's `fnmatch`.
//!
//! Rust's glob crates give `**` a meaning and reject some patterns, so they would select other files.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::name::is_relative_path;

/// The patterns to include and to exclude.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Patterns {
    /// If there is none, every file is included.
    pub(super) include: Vec<Pattern>,
    pub(super) exclude: Vec<Pattern>,
}

impl Patterns {
    pub(super) fn selects(&self, name: &str) -> bool {
        if self.include.is_empty() && self.exclude.is_empty() {
            return true;
        }
        let name = Vec::from_iter(name.chars().map(normalize));
        let matches = |pattern: &Pattern| pattern.matches(&name);
        (self.include.is_empty() || self.include.iter().any(matches))
            && !self.exclude.iter().any(matches)
    }

    /// Returns the longest path that is, or is a parent of, every name that can be selected, and each of the
    /// `directories`. It may be empty.
    pub(super) fn scope<'a>(&self, directories: impl Iterator<Item = &'a str>) -> String {
        let mut starts = self.include.iter().map(Pattern::fixed_segments);
        let mut common = starts.next().unwrap_or_default();
        let segments = |directory: &str| Vec::from_iter(directory.split('/').map(str::to_owned));
        for other in starts.chain(directories.map(segments)) {
            let shared = common.iter().zip(&other).take_while(|(a, b)| a == b);
            common.truncate(shared.count());
        }
        common.join("/")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(super) struct Pattern {
    text: String,
    tokens: Vec<Token>,
}

impl From<String> for Pattern {
    fn from(text: String) -> Self {
        Self::new(&text)
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.text
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    /// Any text, also with slashes.
    Star,
    /// One character.
    Class {
        is_negated: bool,
        ranges: Vec<RangeInclusive<char>>,
    },
}

fn normalize(character: char) -> char {
    if character == '\\' { '/' } else { character }
}

impl Pattern {
    /// Parses any text. A bracket that is never closed stands for itself.
    pub(super) fn new(text: &str) -> Self {
        let mut characters = Vec::from_iter(text.chars().map(normalize));
        if characters.last() == Some(&'/') {
            characters.push('*');
        }
        let mut tokens = Vec::new();
        let mut rest = &characters[..];
        while let [first, others @ ..] = rest {
            rest = others;
            let literal = || Token::Class {
                is_negated: false,
                ranges: vec![RangeInclusive::new(*first, *first)],
            };
            tokens.push(match first {
                '*' => Token::Star,
                '?' => Token::Class {
                    is_negated: true,
                    ranges: Vec::new(),
                },
                '[' => take_class(&mut rest).unwrap_or_else(literal),
                _ => literal(),
            });
        }
        let text = text.to_owned();
        Self { text, tokens }
    }

    /// Returns the segments with which every match starts.
    fn fixed_segments(&self) -> Vec<String> {
        let literal = |token: &Token| match token {
            Token::Class {
                is_negated: false,
                ranges,
            } => match &ranges[..] {
                [range] if range.start() == range.end() => Some(*range.start()),
                _ => None,
            },
            _ => None,
        };
        let start = String::from_iter(self.tokens.iter().map_while(literal));
        let fixed = if start.chars().count() == self.tokens.len() {
            &start
        } else {
            start.rsplit_once('/').unwrap_or_default().0
        };
        let segments = fixed
            .split('/')
            .take_while(|segment| is_relative_path(segment));
        segments.map(str::to_owned).collect()
    }

    /// Takes at most the product of the two lengths, because only the last star is ever extended.
    fn matches(&self, name: &[char]) -> bool {
        let mut next_token = 0;
        let mut next_character = 0;
        let mut last_star = None;
        while let Some(character) = name.get(next_character) {
            match self.tokens.get(next_token) {
                Some(Token::Star) => {
                    next_token += 1;
                    last_star = Some((next_token, next_character));
                }
                Some(Token::Class { is_negated, ranges })
                    if ranges.iter().any(|range| range.contains(character)) != *is_negated =>
                {
                    next_token += 1;
                    next_character += 1;
                }
                _ => {
                    let Some((after_star, end_of_star)) = &mut last_star else {
                        return false;
                    };
                    *end_of_star += 1;
                    next_token = *after_star;
                    next_character = *end_of_star;
                }
            }
        }
        let rest = &self.tokens[next_token..];
        rest.iter().all(|token| matches!(token, Token::Star))
    }
}

/// Removes a class from the start of `text`, which follows its opening bracket.
fn take_class(text: &mut &[char]) -> Option<Token> {
    let is_negated = text.first() == Some(&'!');
    let inside = &text[usize::from(is_negated)..];
    // The first member may be a closing bracket.
    let length = 1 + inside.iter().skip(1).position(|it| *it == ']')?;
    let mut members = &inside[..length];
    let mut ranges = Vec::new();
    loop {
        members = match members {
            [low, '-', high, rest @ ..] => {
                ranges.push(*low..=*high);
                rest
            }
            [single, rest @ ..] => {
                ranges.push(*single..=*single);
                rest
            }
            [] => break,
        };
    }
    *text = &inside[length + 1..];
    Some(Token::Class { is_negated, ranges })
}
