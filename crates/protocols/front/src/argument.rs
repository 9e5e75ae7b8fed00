//! Which arguments are values that the front sends itself.

use bytes::Bytes;

/// What is known of the command that is being passed on.
#[derive(Debug, Default)]
pub(crate) struct Arguments {
    name: Vec<u8>,
    /// How many have been seen.
    count: usize,
    /// The last one, if it was short.
    last: Option<Bytes>,
}

impl Arguments {
    /// These come next.
    pub(crate) fn saw(&mut self, args: &[Bytes]) {
        if self.count == 0
            && let Some(name) = args.first()
        {
            self.name = name.to_ascii_lowercase();
        }
        self.count += args.len();
        if let Some(last) = args.last() {
            self.last = Some(last.clone());
        }
    }

    /// A long one comes next.
    pub(crate) fn saw_long(&mut self) {
        self.count += 1;
        self.last = None;
    }

    /// The key whose value the next argument is, if the command is one that takes values of any
    /// length.
    pub(crate) fn key_of_next(&self) -> Option<&Bytes> {
        let is_value = match &self.name[..] {
            b"set" | b"setnx" | b"getset" => self.count == 2,
            b"setex" | b"psetex" => self.count == 3,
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

    /// The key of what follows `line`.
    fn key_after(line: &'static str) -> Option<Bytes> {
        let mut arguments = Arguments::default();
        let args: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        arguments.saw(&args);
        arguments.key_of_next().cloned()
    }

    #[test]
    fn values_are_told_from_keys_and_options() {
        for line in ["SET k", "getset k", "MSET a 1 k", "msetex 2 a 1 k"] {
            assert_eq!(key_after(line).unwrap(), "k", "{line}");
        }
        assert!(key_after("SETEX k 10").is_some());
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
    fn a_value_behind_a_long_one_is_found() {
        let mut arguments = Arguments::default();
        arguments.saw(&["MSET".into(), "a".into()]);
        arguments.saw_long();
        assert_eq!(arguments.key_of_next(), None);
        arguments.saw(&["b".into()]);
        assert_eq!(arguments.key_of_next().unwrap(), "b");
    }
}
