//! The patterns of Lua 5.1.
//!
//! The matcher of the C library recurses once per pattern item and cannot be interrupted. This one
//! gives the same results and errors, but keeps its alternatives on the heap and checks its
//! [`Stop`] at every step.

use std::ops::Range;

use mlua::{Error, Result};

use crate::stop::Stop;

/// Maximum number of captures in a pattern, as in C.
const MAX_CAPTURES: usize = 32;

/// Maximum number of pending alternatives. Each pattern item adds at most one.
const MAX_ALTERNATIVES: usize = 200_000;

/// The part of the subject that a pair of parentheses matched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    /// A range of the subject.
    Text(Range<usize>),
    /// An offset in the subject, from `()`.
    Position(usize),
    /// A capture that began at this offset and is not closed.
    Open(usize),
}

/// An offset in the subject, and the offset of the pattern item to match there.
#[derive(Clone, Copy)]
struct Cursor {
    at: usize,
    item: usize,
}

/// A step to try or undo when the rest of the pattern does not match.
enum Alternative {
    /// Resumes at `next`, and then at each lower offset down to `least` (`?`, `*` and `+`).
    Shorter { next: Cursor, least: usize },
    /// Consumes one more byte of `class` at `at` (`-`).
    Longer { at: usize, class: Range<usize> },
    /// Removes the newest capture.
    Unopen,
    /// Opens the capture `index` again.
    Unclose { index: usize, start: usize },
}

/// Matches one pattern against one subject.
pub(crate) struct Matcher<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    stop: &'a Stop,
    captures: Vec<Capture>,
    alternatives: Vec<Alternative>,
}

impl<'a> Matcher<'a> {
    /// Creates a matcher. A leading `^` is an ordinary character here: see [`split_anchor`].
    pub(crate) fn new(subject: &'a [u8], pattern: &'a [u8], stop: &'a Stop) -> Self {
        Self {
            subject,
            pattern,
            stop,
            captures: Vec::new(),
            alternatives: Vec::new(),
        }
    }

    /// Returns the first match that starts at `from` or, unless `is_anchored`, after it.
    pub(crate) fn find(&mut self, from: usize, is_anchored: bool) -> Result<Option<Range<usize>>> {
        for start in from..=self.subject.len() {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(start..end));
            }
            if is_anchored {
                break;
            }
        }
        Ok(None)
    }

    /// Returns the captures of the last match.
    pub(crate) fn captures(&self) -> &[Capture] {
        &self.captures
    }

    fn match_at(&mut self, at: usize) -> Result<Option<usize>> {
        self.captures.clear();
        self.alternatives.clear();
        let mut cursor = Cursor { at, item: 0 };
        while self.byte(cursor.item) != 0 {
            self.stop.check()?;
            if self.alternatives.len() > MAX_ALTERNATIVES {
                return Err(Error::runtime("pattern too complex"));
            }
            match self.step(cursor)?.or_else(|| self.backtrack()) {
                Some(next) => cursor = next,
                None => return Ok(None),
            }
        }
        Ok(Some(cursor.at))
    }

    /// Returns a byte of the pattern. As in C, a zero byte ends the pattern.
    fn byte(&self, offset: usize) -> u8 {
        self.pattern.get(offset).copied().unwrap_or(0)
    }

    /// Matches one item, and returns where to continue.
    fn step(&mut self, Cursor { at, item }: Cursor) -> Result<Option<Cursor>> {
        let then = |end: Option<usize>, length| {
            let item = item + length;
            Ok(end.map(|at| Cursor { at, item }))
        };
        match (self.byte(item), self.byte(item + 1)) {
            (b'(', b')') => {
                self.open(Capture::Position(at))?;
                then(Some(at), 2)
            }
            (b'(', _) => {
                self.open(Capture::Open(at))?;
                then(Some(at), 1)
            }
            (b')', _) => {
                self.close(at)?;
                then(Some(at), 1)
            }
            (b'$', 0) => then((at == self.subject.len()).then_some(at), 1),
            (b'%', b'b') => then(self.balanced(at, item + 2)?, 4),
            (b'%', b'f') => self.frontier(at, item + 2),
            (b'%', digit @ b'0'..=b'9') => then(self.back_reference(at, digit)?, 2),
            _ => self.repetition(at, item..self.class_end(item)?),
        }
    }

    /// Takes the newest alternative that is left.
    fn backtrack(&mut self) -> Option<Cursor> {
        loop {
            match self.alternatives.pop()? {
                Alternative::Shorter { next, least } => return Some(self.greedy(next, least)),
                Alternative::Longer { at, class } if self.is_in_class(at, &class) => {
                    return Some(self.lazy(at + 1, class));
                }
                Alternative::Longer { .. } => {}
                Alternative::Unopen => drop(self.captures.pop()),
                Alternative::Unclose { index, start } => {
                    self.captures[index] = Capture::Open(start);
                }
            }
        }
    }

    /// Matches a character class and the quantifier after it, if there is one.
    fn repetition(&mut self, at: usize, class: Range<usize>) -> Result<Option<Cursor>> {
        let (least, most) = match self.byte(class.end) {
            b'?' => (at, at + 1),
            b'*' => (at, usize::MAX),
            b'+' => (at + 1, usize::MAX),
            b'-' => return Ok(Some(self.lazy(at, class))),
            _ => {
                let next = Cursor {
                    at: at + 1,
                    item: class.end,
                };
                return Ok(self.is_in_class(at, &class).then_some(next));
            }
        };
        let mut next = Cursor {
            at,
            item: class.end + 1,
        };
        while next.at < most && self.is_in_class(next.at, &class) {
            // A set may be megabytes long, so even one run can take hours.
            self.stop.check()?;
            next.at += 1;
        }
        Ok((next.at >= least).then(|| self.greedy(next, least)))
    }

    fn greedy(&mut self, cursor: Cursor, least: usize) -> Cursor {
        if cursor.at > least {
            let next = Cursor {
                at: cursor.at - 1,
                ..cursor
            };
            self.alternatives.push(Alternative::Shorter { next, least });
        }
        cursor
    }

    fn lazy(&mut self, at: usize, class: Range<usize>) -> Cursor {
        let item = class.end + 1;
        self.alternatives.push(Alternative::Longer { at, class });
        Cursor { at, item }
    }

    fn open(&mut self, capture: Capture) -> Result<()> {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Error::runtime("too many captures"));
        }
        self.captures.push(capture);
        self.alternatives.push(Alternative::Unopen);
        Ok(())
    }

    fn close(&mut self, at: usize) -> Result<()> {
        for (index, capture) in self.captures.iter_mut().enumerate().rev() {
            if let Capture::Open(start) = *capture {
                *capture = Capture::Text(start..at);
                let undo = Alternative::Unclose { index, start };
                self.alternatives.push(undo);
                return Ok(());
            }
        }
        Err(Error::runtime("invalid pattern capture"))
    }

    /// Matches `%bxy`, whose `x` is at `delimiters`.
    fn balanced(&self, at: usize, delimiters: usize) -> Result<Option<usize>> {
        let (open, close) = (self.byte(delimiters), self.byte(delimiters + 1));
        if open == 0 || close == 0 {
            return Err(Error::runtime("unbalanced pattern"));
        }
        if self.subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for (offset, &byte) in self.subject.iter().enumerate().skip(at + 1) {
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(offset + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches `%f[set]`, whose `[` is at `set`.
    fn frontier(&self, at: usize, set: usize) -> Result<Option<Cursor>> {
        if self.byte(set) != b'[' {
            return Err(Error::runtime("missing '[' after '%f' in pattern"));
        }
        let item = self.class_end(set)?;
        let members = &self.pattern[set + 1..item - 1];
        let before = self.subject[..at].last().copied().unwrap_or(0);
        let after = self.subject.get(at).copied().unwrap_or(0);
        let is_frontier = !is_in_set(before, members) && is_in_set(after, members);
        Ok(is_frontier.then_some(Cursor { at, item }))
    }

    /// Matches `%1` to `%9`.
    fn back_reference(&self, at: usize, digit: u8) -> Result<Option<usize>> {
        let index = digit.checked_sub(b'1').map(usize::from);
        match index.and_then(|index| self.captures.get(index)) {
            Some(Capture::Text(range)) => {
                let is_same = self.subject[at..].starts_with(&self.subject[range.clone()]);
                Ok(is_same.then_some(at + range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(Error::runtime("invalid capture index")),
        }
    }

    /// Returns the end of the character class that begins at `start`.
    fn class_end(&self, start: usize) -> Result<usize> {
        match (self.byte(start), self.byte(start + 1)) {
            (b'%', 0) => Err(Error::runtime("malformed pattern (ends with '%')")),
            (b'%', _) => Ok(start + 2),
            (b'[', first) => {
                let mut end = start + 1 + usize::from(first == b'^');
                // The first member may be `]`.
                loop {
                    end += match (self.byte(end), self.byte(end + 1)) {
                        (0, _) => return Err(Error::runtime("malformed pattern (missing ']')")),
                        (b'%', 1..) => 2,
                        _ => 1,
                    };
                    if self.byte(end) == b']' {
                        return Ok(end + 1);
                    }
                }
            }
            _ => Ok(start + 1),
        }
    }

    /// Returns whether the subject has a byte at `at` that belongs to a class of the pattern.
    fn is_in_class(&self, at: usize, class: &Range<usize>) -> bool {
        let Some(&byte) = self.subject.get(at) else {
            return false;
        };
        match self.pattern[class.start] {
            b'.' => true,
            b'%' => is_in_named_class(byte, self.pattern[class.start + 1]),
            b'[' => is_in_set(byte, &self.pattern[class.start + 1..class.end - 1]),
            literal => byte == literal,
        }
    }
}

/// Returns whether a pattern begins with `^`, and the rest of it.
pub(crate) fn split_anchor(pattern: &[u8]) -> (bool, &[u8]) {
    match pattern {
        [b'^', rest @ ..] => (true, rest),
        _ => (false, pattern),
    }
}

/// Returns whether `byte` belongs to the set with these `members`, given without the brackets.
fn is_in_set(byte: u8, members: &[u8]) -> bool {
    let (is_complement, mut members) = split_anchor(members);
    loop {
        let (is_member, rest) = match members {
            [] => return is_complement,
            [b'%', name, rest @ ..] => (is_in_named_class(byte, *name), rest),
            // A range has taken the first half of `%%`, so C reads the closing bracket as escaped.
            [b'%'] => (byte == b']', &[][..]),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (byte == *literal, rest),
        };
        if is_member {
            return !is_complement;
        }
        members = rest;
    }
}

/// Returns whether `byte` belongs to `%name` in the C locale.
fn is_in_named_class(byte: u8, name: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == name,
    };
    is_member == name.is_ascii_lowercase()
}
