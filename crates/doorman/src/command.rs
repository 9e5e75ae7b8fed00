//! The first command of what a client has sent: as much as it takes to know whether it needs the cache.

/// Longest command that is looked at: those that clients begin with are shorter.
pub(crate) const LONGEST: usize = 1024;

/// Most arguments of such a command.
const MOST: usize = 16;

/// What a client has sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Sent<'a> {
    /// Too little to tell.
    Unclear,
    /// A command, and how many bytes it takes.
    Command(Vec<&'a [u8]>, usize),
    /// A command that is longer than any that is answered here.
    Long,
    /// No command.
    Nonsense,
}

/// Reads what a client has sent.
pub(crate) fn first(received: &[u8]) -> Sent<'_> {
    let read = match received.first() {
        None => return Sent::Unclear,
        Some(b'*') => array(received),
        Some(_) => typed(received),
    };
    match read {
        Sent::Unclear if received.len() >= LONGEST => Sent::Long,
        read => read,
    }
}

/// An array of bulk strings, as programs send it.
fn array(received: &[u8]) -> Sent<'_> {
    let mut at = 0;
    let Some(count) = number(received, &mut at, b'*') else {
        return Sent::Unclear;
    };
    let Some(count) = count else {
        return Sent::Nonsense;
    };
    if count > MOST {
        return Sent::Long;
    }
    let mut arguments = Vec::with_capacity(count);
    for _ in 0..count {
        let Some(length) = number(received, &mut at, b'$') else {
            return Sent::Unclear;
        };
        let Some(length) = length else {
            return Sent::Nonsense;
        };
        if length > LONGEST {
            return Sent::Long;
        }
        let Some(rest) = received.get(at + length..at + length + 2) else {
            return Sent::Unclear;
        };
        if rest != b"\r\n" {
            return Sent::Nonsense;
        }
        arguments.push(&received[at..at + length]);
        at += length + 2;
    }
    Sent::Command(arguments, at)
}

/// The number of a line such as `$12`: none if the line is not whole yet, `Some(None)` if it is no such
/// line.
#[expect(clippy::option_option, reason = "two questions")]
fn number(received: &[u8], at: &mut usize, kind: u8) -> Option<Option<usize>> {
    let rest = &received[*at..];
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    *at += end + 1;
    let line = rest[..end].strip_suffix(b"\r");
    let digits = line.and_then(|line| line.strip_prefix(&[kind]));
    let digits = digits.and_then(|digits| std::str::from_utf8(digits).ok());
    Some(digits.and_then(|digits| digits.parse().ok()))
}

/// A line, as people and simple probes send it.
fn typed(received: &[u8]) -> Sent<'_> {
    let Some(end) = received.iter().position(|byte| *byte == b'\n') else {
        return Sent::Unclear;
    };
    let line = &received[..end];
    let is_text = |byte: &u8| (b' '..=b'~').contains(byte) || b"\r\t".contains(byte);
    if !line.iter().all(is_text) {
        return Sent::Nonsense;
    }
    let words = line.split(u8::is_ascii_whitespace);
    let words: Vec<&[u8]> = words.filter(|word| !word.is_empty()).collect();
    // What looks for a web server finds none.
    if words.last().is_some_and(|word| word.starts_with(b"HTTP/")) {
        return Sent::Nonsense;
    }
    Sent::Command(words, end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command<'a>(arguments: &[&'a str], length: usize) -> Sent<'a> {
        let arguments = arguments.iter().map(|it| it.as_bytes()).collect();
        Sent::Command(arguments, length)
    }

    #[test]
    fn a_command_is_read_once_it_is_whole() {
        let ping = b"*2\r\n$4\r\nPING\r\n$2\r\nhi\r\n";
        for end in 0..ping.len() {
            assert_eq!(first(&ping[..end]), Sent::Unclear, "{end}");
        }
        let two = [&ping[..], b"*1\r\n"].concat();
        assert_eq!(first(&two), command(&["PING", "hi"], ping.len()));
        assert_eq!(first(b"ping  x\r\nget"), command(&["ping", "x"], 9));
        assert_eq!(first(b"\r\n"), command(&[], 2));
    }

    #[test]
    fn what_is_long_is_not_waited_for() {
        assert_eq!(
            first(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9999\r\n"),
            Sent::Long
        );
        assert_eq!(first(b"*9999\r\n"), Sent::Long);
        assert_eq!(first(&[b'a'; LONGEST]), Sent::Long);
        let halting = [b"*1\r\n$1020\r\n", &[b'a'; LONGEST][..]].concat();
        assert_eq!(first(&halting[..LONGEST]), Sent::Long);
    }

    #[test]
    fn the_doorman_recognises_what_is_no_command() {
        for odd in [
            &b"*x\r\n"[..],
            b"*1\r\n+PING\r\n",
            b"*1\r\n$1\r\nPING\r\n",
            b"*-1\r\n",
            b"\x16\x03\x01\n",
            b"GET / HTTP/1.1\r\n",
        ] {
            assert_eq!(first(odd), Sent::Nonsense, "{odd:?}");
        }
    }
}
