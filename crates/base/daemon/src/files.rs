//! The process's limit on open files, including sockets.
//!
//! The default soft limit is low, commonly 1024, to protect programs that use `select`. These
//! programs do not, so they raise it to the hard limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit to the hard limit, and returns the limit in effect. Logs a failure.
pub fn raise_limit() -> u64 {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
    limit()
}

/// Returns the soft limit on open files.
pub fn limit() -> u64 {
    let Rlimit { current, .. } = getrlimit(Resource::Nofile);
    // `None` means unlimited.
    current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_raised_to_hard_limit() {
        let before = limit();
        let raised = raise_limit();
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        assert_eq!(current, maximum);
        assert!(raised >= before);
        assert_eq!(raised, limit());
    }
}
