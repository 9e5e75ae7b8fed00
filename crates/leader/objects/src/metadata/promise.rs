//! Keeps a forwarded command from changing a key after its front has given up on it.
//!
//! The front has then told its client that the outcome is unknown, and the client may have changed
//! the key again. So a front promises to wait until a time, and a command checks that promise once
//! it holds the key's lock. If the promise holds then, any later change queues behind that lock.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::Error;
use infinicache_host::{clock, fail_point, watch};

/// How long a command waits for its front to extend an expired promise. A front checks every second.
const EXTENSION_TIMEOUT: Duration = Duration::from_secs(3);

/// The time until which a front waits for the replies of one session. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Promise(Arc<watch::Sender<PromiseState>>);

#[derive(Clone, Copy, Debug)]
struct PromiseState {
    /// By [`clock::boottime`], because the front's time also passes while this machine is suspended.
    until: Instant,
    /// True if a command has waited for an extension in vain, so that the rest of its pipeline does not.
    is_abandoned: bool,
}

/// The sender of a command, and whether it still waits for the reply.
#[derive(Clone, Debug, Default)]
pub(crate) enum Requester {
    /// It cannot give up unnoticed, or had not when the command got its locks.
    #[default]
    Waiting,
    /// It is a front, which waits as long as it has promised.
    Front(Promise),
    /// It may have given up before the command got its locks.
    Gone,
}

impl Promise {
    /// Creates a promise that holds `until` this time of [`clock::boottime`].
    pub fn new(until: Instant) -> Self {
        Self(Arc::new(watch::Sender::new(PromiseState {
            until,
            is_abandoned: false,
        })))
    }

    /// Makes the promise hold at least `until` this time of [`clock::boottime`].
    pub fn extend(&self, until: Instant) {
        self.0.send_modify(|state| {
            state.until = state.until.max(until);
            state.is_abandoned = false;
        });
    }

    /// Returns whether the front still waits, after giving it time to say so.
    async fn holds(&self) -> bool {
        let state = self.0.borrow();
        if clock::boottime() < state.until || fail_point("abandoned_commands_change_nothing") {
            return true;
        }
        // Boxed, or it would enlarge the future of every change.
        !state.is_abandoned && Box::pin(self.is_extended()).await
    }

    async fn is_extended(&self) -> bool {
        let mut states = self.0.subscribe();
        let extended = states.wait_for(|state| clock::boottime() < state.until);
        let is_extended = clock::within(EXTENSION_TIMEOUT, extended).await.is_some();
        if !is_extended {
            self.0.send_modify(|state| state.is_abandoned = true);
        }
        is_extended
    }
}

impl Requester {
    /// Checks that the command may change the keys whose locks it has just got.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if its front may have given up.
    pub(crate) async fn confirm(&self) -> Result<(), Error> {
        match self {
            Self::Waiting => Ok(()),
            Self::Front(promise) if promise.holds().await => Ok(()),
            _ => Err(Error::Unreachable(
                "the front did not confirm that it still waits; the key is unchanged".into(),
            )),
        }
    }

    /// Decides once for a command that has locked several keys, so that it changes all or none.
    pub(crate) async fn settle(&self) -> Self {
        self.confirm().await.map_or(Self::Gone, |()| Self::Waiting)
    }
}
