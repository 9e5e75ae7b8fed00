//! Decides from a script's text whether it may run concurrently with other scripts.
//!
//! Two scripts that lock keys while they run can deadlock, and a script's writes cannot be rolled
//! back. So scripts run one at a time, unless every key in every `redis.call` is literally
//! `KEYS[n]` or a local alias of it. Anything that this check does not understand counts as an
//! undeclared key. A script written to deceive it still locks each key it uses, and its time limit
//! ends a deadlock.

use infinicache_cache::ScriptTurn;

use crate::{
    table,
    table::spec::{KeyPositions, Verb},
};

type Token<'a> = &'a [u8];

/// The maximum length of a script that is analyzed. Longer scripts run exclusively.
const MAX_SCRIPT_BYTES: usize = 16 << 10;

/// Returns the turn that a script needs.
pub(super) fn turn(text: &[u8]) -> ScriptTurn {
    let tokens = (text.len() <= MAX_SCRIPT_BYTES)
        .then(|| tokens(text))
        .flatten();
    if tokens.is_some_and(|it| uses_only_declared_keys(&it)) {
        ScriptTurn::Concurrent
    } else {
        ScriptTurn::Exclusive
    }
}

/// Splits Lua into words, strings and operators, without comments. Returns `None` for a long
/// bracket or an unterminated string.
fn tokens(mut text: &[u8]) -> Option<Vec<Token<'_>>> {
    let mut tokens = Vec::new();
    loop {
        text = text.trim_ascii_start();
        let length = match text {
            [] => return Some(tokens),
            [b'[', b'[' | b'=', ..] | [b'-', b'-', b'[', ..] => return None,
            [b'-', b'-', ..] | [b'#', b'!', ..] => {
                let end = text.iter().position(|it| matches!(it, b'\n' | b'\r'));
                text = &text[end.unwrap_or(text.len())..];
                continue;
            }
            [quote @ (b'"' | b'\''), ..] => {
                let mut end = 1;
                while text.get(end)? != quote {
                    end += if text[end] == b'\\' { 2 } else { 1 };
                }
                end + 1
            }
            [b'=' | b'~' | b'<' | b'>', b'=', ..] => 2,
            _ => text.iter().take_while(|it| is_word(&[**it])).count().max(1),
        };
        tokens.push(&text[..length]);
        text = &text[length..];
    }
}

fn is_word(token: Token<'_>) -> bool {
    matches!(token, [b'_' | b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z', ..])
}

fn uses_only_declared_keys(tokens: &[Token<'_>]) -> bool {
    let names = key_names(tokens);
    let mut depth = 0i32;
    (0..tokens.len()).all(|at| {
        // Outside parentheses and braces a comma may lead to a multiple assignment.
        let is_assigned = |rest: &[Token<'_>]| match rest {
            [b"=", ..] => true,
            [b",", ..] => depth == 0,
            _ => false,
        };
        let is_safe = match &tokens[at..] {
            [b"redis", b".", b"call" | b"pcall", rest @ ..] => has_declared_keys(rest, &names),
            [b"redis", b".", ..] => true,
            [b"KEYS", b"[", _, b"]", rest @ ..] => !is_assigned(rest),
            [b"KEYS", ..] => tokens[..at].last() == Some(&&b"#"[..]),
            [b"redis" | b"_G" | b"getfenv" | b"load" | b"loadstring", ..] => false,
            [name, rest @ ..] => {
                let is_definition = |&(defined, _): &(usize, _)| defined == at;
                let is_key = names.iter().any(|(_, it)| it == name);
                !is_key || !is_assigned(rest) || names.iter().any(is_definition)
            }
            [] => true,
        };
        depth += i32::from(matches!(tokens[at], b"(" | b"{"));
        depth -= i32::from(matches!(tokens[at], b")" | b"}"));
        is_safe
    })
}

/// Returns the position and the name of each `local name = KEYS[n]`.
fn key_names<'a>(tokens: &[Token<'a>]) -> Vec<(usize, Token<'a>)> {
    // Parameters and loop variables could shadow such a name.
    if tokens.iter().any(|it| matches!(*it, b"function" | b"for")) {
        return Vec::new();
    }
    let definition = |at: usize| match &tokens[at..] {
        [b"local", name, b"=", b"KEYS", b"[", _, b"]", next, ..] => {
            let ends = *next == b";" || is_word(next) && !matches!(*next, b"and" | b"or");
            ends.then_some((at + 1, *name))
        }
        _ => None,
    };
    (0..tokens.len()).filter_map(definition).take(32).collect()
}

/// Returns whether `call`, which follows `redis.call`, names a command and only declared keys.
fn has_declared_keys(call: &[Token<'_>], names: &[(usize, Token<'_>)]) -> bool {
    let [b"(", [b'"' | b'\'', name @ .., _], arguments @ ..] = call else {
        return false;
    };
    let Some(spec) = table::find(name) else {
        return false;
    };
    // Returns the number of tokens in a leading argument that is a declared key.
    let after_key = |arguments: &'_ [Token<'_>]| match arguments {
        [b",", b"KEYS", b"[", _, b"]", b"," | b")", ..] => Some(5),
        [b",", name, b"," | b")", ..] if names.iter().any(|(_, it)| it == name) => Some(2),
        _ => None,
    };
    match (spec.verb, spec.keys) {
        (Verb::Time | Verb::PubSub(_), _) => true,
        // These two name a key in another database.
        _ if matches!(spec.name, "copy" | "move") => false,
        (
            Verb::Values(_),
            KeyPositions {
                first: 1, last: 1, ..
            },
        ) => after_key(arguments).is_some(),
        (Verb::Values(_), KeyPositions { first: 1, .. }) => {
            let mut rest = arguments;
            while let Some(length) = after_key(rest) {
                rest = &rest[length..];
            }
            matches!(rest, [b")", ..])
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CONCURRENT: [&str; 5] = [
        "while true do end",
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call(\"DEL\", KEYS[1], KEYS[2]) end",
        "#!lua\nlocal key = KEYS[1] -- redis.call(x)\nlocal n = redis.pcall('incr', key) return {key, n}",
        "for i = 1, #KEYS do redis.call('set', KEYS[i], 'it\\'s') end",
        "redis.call('publish', ARGV[1], redis.call('time')[1]) return redis.status_reply('OK')",
    ];

    #[test]
    fn declared_keys_allow_concurrency() {
        for text in CONCURRENT {
            assert_eq!(turn(text.as_bytes()), ScriptTurn::Concurrent, "{text}");
        }
    }

    #[test]
    fn other_scripts_run_exclusively() {
        for text in [
            "redis.call('incr', KEYS[1]) redis.call('incr', ARGV[1])",
            "redis.call('get', KEYS[1] .. ':count')",
            "redis.call('rename', KEYS[1], ARGV[1])",
            "redis.call('move', KEYS[1], 2)",
            "redis.call('select', 2) redis.call('get', KEYS[1])",
            "redis.call('keys', '*')",
            "redis.call(ARGV[1], KEYS[1])",
            "local call = redis.call call('get', 'k')",
            "local r = redis r.call('get', 'k')",
            "KEYS[1] = 'k' redis.call('get', KEYS[1])",
            "KEYS[1], n = 'k', 1 redis.call('get', KEYS[1])",
            "table.insert(KEYS, 'k') redis.call('get', KEYS[2])",
            "local key = KEYS[1] .. 'x' redis.call('get', key)",
            "local key = KEYS[1] or 'x' redis.call('get', key)",
            "local key = KEYS[1] key = 'k' redis.call('get', key)",
            "local key = KEYS[1] for _, key in ipairs(ARGV) do redis.call('get', key) end",
            "loadstring(ARGV[1])()",
            "local s = [[']] redis.call('get', 'k') --'",
        ] {
            assert_eq!(turn(text.as_bytes()), ScriptTurn::Exclusive, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_prefix_hides_an_undeclared_key(
            text in prop::sample::select(&CONCURRENT[..]),
            cut in any::<prop::sample::Index>(),
        ) {
            let text = format!("{}\n redis.call('get', name)", &text[..cut.index(text.len())]);
            prop_assert_eq!(turn(text.as_bytes()), ScriptTurn::Exclusive, "{}", text);
        }
    }
}
