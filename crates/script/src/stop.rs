//! Ends a script from outside.

use std::sync::{Arc, OnceLock};

/// Ends a run of a script, which may take any time. Clones are handles to the same.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<OnceLock<&'static str>>);

impl Stop {
    /// The script ends with this error at its next instruction.
    pub fn now(&self, why: &'static str) {
        let _ = self.0.set(why);
    }

    /// Why it is to end, if it is.
    pub fn why(&self) -> Option<&'static str> {
        self.0.get().copied()
    }
}
