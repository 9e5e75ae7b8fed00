//! Commands that are run at the same time, as none could see what another does.

use bytes::Bytes;
use infinicache_host::hash::HashMap;

use crate::table::spec::Spec;

/// Commands that are run at once.
const MOST: usize = 64;

/// Which keys the commands of a batch name.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// And whether they write them.
    named: HashMap<Bytes, bool>,
    count: usize,
}

impl Batch {
    /// Takes in another command, if it names keys and can be run at the same time as those before.
    pub(crate) fn takes(&mut self, spec: &Spec, args: &[Bytes]) -> bool {
        let is_seen = |key| {
            let written = self.named.get(key);
            written.is_some_and(|&written| written || spec.writes())
        };
        let mut keys = spec.keys.among(args).peekable();
        if self.count == MOST || keys.peek().is_none() || keys.any(is_seen) {
            return false;
        }
        for key in spec.keys.among(args) {
            *self.named.entry(key.clone()).or_default() |= spec.writes();
        }
        self.count += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    #[test]
    fn a_batch_takes_what_none_of_its_commands_writes() {
        let mut batch = Batch::default();
        let mut takes = |line: &str| {
            let args: Vec<Bytes> = line.split(' ').map(|arg| arg.to_owned().into()).collect();
            batch.takes(table::find(&args[0]).unwrap(), &args)
        };
        assert!(takes("GET a") && takes("GET a") && takes("SET b 1") && takes("MGET a c"));
        assert!(!takes("SET a 1") && !takes("GET b") && !takes("MSET d 1 b 2"));
        assert!(!takes("DBSIZE"), "what names no key may see all");
        assert!(takes("SET d 1"));
    }
}
