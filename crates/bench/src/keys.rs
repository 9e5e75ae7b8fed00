//! Key names, made of a prefix and a number.

/// A generator of key names.
#[derive(Clone, Debug)]
pub struct Keys {
    prefix: Vec<u8>,
}

impl Keys {
    /// Creates a generator of names that start with `prefix`.
    pub fn new(prefix: &str) -> Self {
        Self {
            prefix: prefix.as_bytes().to_vec(),
        }
    }

    /// Returns the name of key number `key`.
    pub fn name(&self, key: u64) -> Vec<u8> {
        use std::io::Write;
        let mut name = Vec::with_capacity(self.prefix.len() + 20);
        name.extend_from_slice(&self.prefix);
        write!(name, "{key}").expect("writing to a Vec cannot fail");
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_prefix_plus_number() {
        let keys = Keys::new("bench:");
        assert_eq!(keys.name(0), b"bench:0");
        assert_eq!(keys.name(u64::MAX), b"bench:18446744073709551615");
    }
}
