//! Groups commands that can run concurrently because none can observe the effects of another.

use bytes::Bytes;
use infinicache_host::hash::HashMap;
use infinicache_resp::Command;

use crate::table::spec::{Spec, ValueVerb, Verb, arity_allows};

/// Maximum number of commands in a batch.
const MAX_COMMANDS: usize = 64;

/// Returns the verb of a command that needs only the keyspace, or `None` for other commands.
pub(super) fn verb(spec: &Spec) -> Option<ValueVerb> {
    match spec.verb {
        Verb::Values(verb) => Some(verb),
        _ => None,
    }
}

/// Returns whether a command names keys, has a valid arity and has been fully received.
pub(super) fn is_on_keys(spec: &Spec, command: &Command) -> bool {
    let has_keys = spec.keys.among(&command.args).next().is_some();
    has_keys && command.large.is_none() && arity_allows(spec.arity, command.count)
}

/// The keys that the commands of a batch access.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// Maps each key to whether a command writes it.
    named: HashMap<Bytes, bool>,
    count: usize,
}

impl Batch {
    /// Adds a command if it names keys, does not conflict with earlier commands, and the batch is
    /// not full. Returns whether it was added.
    pub(crate) fn try_add(&mut self, spec: &Spec, args: &[Bytes]) -> bool {
        let conflicts = |key| {
            let written = self.named.get(key);
            written.is_some_and(|&written| written || spec.writes())
        };
        let mut keys = spec.keys.among(args).peekable();
        if self.count == MAX_COMMANDS || keys.peek().is_none() || keys.any(conflicts) {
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
    fn batch_rejects_conflicting_commands() {
        let mut batch = Batch::default();
        let mut takes = |line: &str| {
            let args: Vec<Bytes> = line.split(' ').map(|arg| arg.to_owned().into()).collect();
            batch.try_add(table::find(&args[0]).unwrap(), &args)
        };
        assert!(takes("GET a") && takes("GET a") && takes("SET b 1") && takes("MGET a c"));
        assert!(!takes("SET a 1") && !takes("GET b") && !takes("MSET d 1 b 2"));
        assert!(!takes("DBSIZE"), "a keyless command may read any key");
        assert!(takes("SET d 1"));
    }
}
