//! Identifies the arguments that are values, which the front uploads to the nodes itself.

use bytes::Bytes;

/// Parsing state of the command being forwarded.
#[derive(Debug, Default)]
pub(crate) struct Arguments {
    name: Vec<u8>,
    /// Number of arguments seen so far.
    count: usize,
    /// The last argument, unless it was large.
    last: Option<Bytes>,
    /// The first argument after the name, unless it was large.
    first: Option<Bytes>,
}

impl Arguments {
    /// Records the next small arguments.
    pub(crate) fn record(&mut self, args: &[Bytes]) {
        if self.count == 0
            && let Some(name) = args.first()
        {
            self.name = name.to_ascii_lowercase();
            self.first = args.get(1).cloned();
        }
        self.count += args.len();
        if let Some(last) = args.last() {
            self.last = Some(last.clone());
        }
    }

    /// Records that the next argument is large.
    pub(crate) fn record_large(&mut self) {
        self.count += 1;
        self.last = None;
    }

    /// Returns the key if the next argument is its value and the command accepts values of any
    /// size.
    pub(crate) fn key_of_next(&self) -> Option<&Bytes> {
        let is_value = match &self.name[..] {
            b"set" | b"setnx" | b"getset" => self.count == 2,
            b"setex" | b"psetex" => return self.first.as_ref().filter(|_| self.count == 3),
            b"mset" | b"msetnx" => self.count.is_multiple_of(2),
            b"msetex" => !self.count.is_multiple_of(2) && self.count > 2,
            _ => false,
        };
        self.last.as_ref().filter(|_| is_value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the key of the argument that would follow `line`.
    fn key_after(line: &'static str) -> Option<Bytes> {
        let mut arguments = Arguments::default();
        let args: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        arguments.record(&args);
        arguments.key_of_next().cloned()
    }

    #[test]
    fn values_are_distinguished_from_keys_and_options() {
        for line in [
            "SET k",
            "SETEX k 10",
            "psetex k 10",
            "getset k",
            "MSET a 1 k",
            "msetex 2 a 1 k",
        ] {
            assert_eq!(key_after(line).unwrap(), "k", "{line}");
        }

        for line in [
            "SET",
            "SET k v IFEQ",
            "MSET a 1",
            "MSETEX 2",
            "APPEND k",
            "SETEX k",
        ] {
            assert_eq!(key_after(line), None, "{line}");
        }
    }

    #[test]
    fn value_after_a_large_value_is_found() {
        let mut arguments = Arguments::default();
        arguments.record(&["MSET".into(), "a".into()]);
        arguments.record_large();
        assert_eq!(arguments.key_of_next(), None);
        arguments.record(&["b".into()]);
        assert_eq!(arguments.key_of_next().unwrap(), "b");
    }
}
