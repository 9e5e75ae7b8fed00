//! Parses the optional shebang line of a script:
//!
//! ```text
//! #!lua flags=no-writes,allow-oom
//! ```

/// The flags that a script declares in its shebang.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The script calls no write commands.
    pub no_writes: bool,
    /// The script may write even when the cache is out of memory.
    pub allow_oom: bool,
}

const BEGIN: &[u8] = b"#!";

/// Redis flags that are accepted but have no effect, because one cache serves all keys.
const WITHOUT_EFFECT: [&str; 3] = ["allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Parses a script's flags. Returns `None` without a shebang, or an error reply if it is invalid.
pub(crate) fn flags(text: &[u8]) -> Result<Option<Flags>, String> {
    if !text.starts_with(BEGIN) {
        return Ok(None);
    }
    let end = text.iter().position(|&byte| byte == b'\n');
    let line = &text[BEGIN.len()..end.ok_or("ERR Invalid script shebang")?];
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags::default();
    for option in words {
        let unknown = || format!("ERR Unknown lua shebang option: {option}");
        let names = option.strip_prefix("flags=").ok_or_else(unknown)?;
        for name in names.split(',').filter(|name| !name.is_empty()) {
            match name {
                "no-writes" => flags.no_writes = true,
                "allow-oom" => flags.allow_oom = true,
                _ if WITHOUT_EFFECT.contains(&name) => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {name}")),
            }
        }
    }
    Ok(Some(flags))
}

/// Returns the source without its shebang. The newline is kept to preserve line numbers.
pub(crate) fn code(text: &[u8]) -> &[u8] {
    let end = text.iter().position(|&byte| byte == b'\n');
    match end {
        Some(end) if text.starts_with(BEGIN) => &text[end..],
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shebang_flags_are_parsed() {
        let of = |text: &str| flags(text.as_bytes());
        let some = |no_writes, allow_oom| {
            Ok(Some(Flags {
                no_writes,
                allow_oom,
            }))
        };
        assert_eq!(of("return 1"), Ok(None));
        assert_eq!(of("#!lua\nreturn 1"), some(false, false));
        assert_eq!(of("#!lua flags=no-writes,no-cluster\n"), some(true, false));
        assert_eq!(of("#!lua flags=allow-oom flags=\n"), some(false, true));
        for (wrong, why) in [
            ("#!lua", "ERR Invalid script shebang"),
            ("#!js\n", "ERR Unexpected engine in script shebang: js"),
            ("#!lua a=b\n", "ERR Unknown lua shebang option: a=b"),
            (
                "#!lua flags=x\n",
                "ERR Unexpected flag in script shebang: x",
            ),
        ] {
            assert_eq!(of(wrong), Err(why.to_owned()));
        }
        assert_eq!(code(b"#!lua\nreturn 1"), b"\nreturn 1");
        assert_eq!(code(b"x = 1\nreturn x"), b"x = 1\nreturn x");
    }
}
