//! Matches glob-style patterns, as used by `KEYS`.
//!
//! ```text
//! *  any bytes    ?  one byte    [abc]  [^a]  [a-z]  one of these    \x  x itself
//! ```

/// The case sensitivity of a match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Case {
    Sensitive,
    Insensitive,
}

/// Returns whether `text` matches `pattern`, following the rules of Redis.
///
/// Backtracks only to the last `*`, so even a malicious pattern costs at most its length times the
/// length of the text.
pub(crate) fn matches(pattern: &[u8], text: &[u8], case: Case) -> bool {
    if text.is_empty() {
        return pattern.is_empty();
    }
    let (mut at, mut next) = (0, 0);
    let mut star = None;
    while next < text.len() {
        if pattern.get(at) == Some(&b'*') {
            at += 1;
            star = Some((at, next));
            continue;
        }
        if let Some(end) = match_element(pattern, at, text[next], case) {
            (at, next) = (end, next + 1);
            continue;
        }
        let Some((after_star, taken)) = star else {
            return false;
        };
        star = Some((after_star, taken + 1));
        (at, next) = (after_star, taken + 1);
    }
    pattern[at..].iter().all(|&byte| byte == b'*')
}

/// Matches `byte` against the pattern element at `at`. On a match, returns the next position.
fn match_element(pattern: &[u8], at: usize, byte: u8, case: Case) -> Option<usize> {
    let is = |other: u8| match case {
        Case::Sensitive => other == byte,
        Case::Insensitive => other.eq_ignore_ascii_case(&byte),
    };
    match pattern.get(at..)? {
        [] => None,
        [b'?', ..] => Some(at + 1),
        [b'[', ..] => {
            let (fits, end) = match_class(pattern, at + 1, byte, case);
            fits.then_some(end)
        }
        [b'\\', escaped, ..] => is(*escaped).then_some(at + 2),
        [plain, ..] => is(*plain).then_some(at + 1),
    }
}

/// Returns whether `byte` matches the character class that starts at `at`, and the class's end.
fn match_class(pattern: &[u8], mut at: usize, byte: u8, case: Case) -> (bool, usize) {
    let folded = |byte: u8| match case {
        Case::Sensitive => byte,
        Case::Insensitive => byte.to_ascii_lowercase(),
    };
    let is_negated = pattern.get(at) == Some(&b'^');
    at += usize::from(is_negated);
    let mut found = false;
    let end = loop {
        match &pattern[at.min(pattern.len())..] {
            // An unclosed class ends with the pattern.
            [] => break pattern.len(),
            [b'\\', escaped, ..] => {
                found |= *escaped == byte;
                at += 2;
            }
            [b']', ..] => break at + 1,
            [one, b'-', other, ..] => {
                let (low, high) = (one.min(other), one.max(other));
                found |= (folded(*low)..=folded(*high)).contains(&folded(byte));
                at += 3;
            }
            [one, ..] => {
                found |= folded(*one) == folded(byte);
                at += 1;
            }
        }
    };
    (found != is_negated, end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_like_redis() {
        for (pattern, text, expected) in [
            ("save", "save", true),
            ("SAVE", "save", false),
            ("save", "saved", false),
            ("*", "save", true),
            ("*", "", false),
            ("", "", true),
            ("", "save", false),
            ("**", "save", true),
            ("max*", "maxmemory", true),
            ("max*y", "maxmemory-policy", true),
            ("max*x", "maxmemory", false),
            ("*a*e", "save", true),
            ("sa?e", "save", true),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("h[b-a]llo", "hallo", true),
            ("h[a", "ha", true),
            ("h[", "h[", false),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("h[\\]]llo", "h]llo", true),
            ("a\\", "a\\", true),
            ("*[a]*[b]", "xaxxb", true),
        ] {
            let matched = matches(pattern.as_bytes(), text.as_bytes(), Case::Sensitive);
            assert_eq!(matched, expected, "{pattern} {text}");
        }
        assert!(matches(b"SA[V-w]E", b"save", Case::Insensitive));
    }

    #[test]
    fn malicious_pattern_is_matched_quickly() {
        let pattern = b"*a".repeat(10_000);
        assert!(!matches(&pattern, &[b'a'; 9_999], Case::Sensitive));
    }
}
