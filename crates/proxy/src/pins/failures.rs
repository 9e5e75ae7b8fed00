//! Collects the objects of one source that have failed, while its other objects are loaded.

use std::{collections::BTreeSet, io};

use anyhow::Result;
use infinicache_engine::Error;
use infinicache_mirror::warm::WarmError;
use infinicache_wire::pins::PinDelay;

use super::throttling::Throttled;

/// After this many failures in a row that are no refusals, the origin is probably down or the pool
/// full. Each of up to 100,000 other objects would then cost a timeout or a useless download.
const MAX_CONSECUTIVE: usize = 8;

/// How many objects a message names, and how many characters of each name. The messages of 256 pins
/// must fit in their list.
const MAX_NAMED: usize = 5;
const MAX_NAME_CHARS: usize = 256;

#[derive(Debug, thiserror::Error)]
#[error("the origin has no such object")]
pub(super) struct NoObject;

/// Whether an error is not about throttling, whether it is permanent, and the name of its object.
type Rank = (bool, bool, String);

/// The failures of one attempt.
#[derive(Default)]
pub(super) struct Failures {
    names: BTreeSet<String>,
    /// The error of the first name, so that the message is the same for each attempt. Errors that may pass
    /// come first, because they decide whether there is another attempt.
    error: Option<(Rank, anyhow::Error)>,
    consecutive: usize,
}

impl Failures {
    /// Records the result for the object `name`, and returns its value.
    pub(super) fn record<T>(&mut self, name: &str, result: Result<T>) -> Option<T> {
        match result {
            Ok(value) => {
                self.consecutive = 0;
                Some(value)
            }
            Err(error) => {
                self.consecutive += usize::from(!is_refusal(&error));
                let rank = (
                    !error.is::<Throttled>(),
                    delay_of(&error).is_none(),
                    name.to_owned(),
                );
                if self.error.as_ref().is_none_or(|(first, _)| rank < *first) {
                    self.error = Some((rank, error));
                }
                self.names.insert(name.to_owned());
                None
            }
        }
    }

    /// Returns whether the remaining objects should wait for the next attempt.
    pub(super) fn should_stop(&self) -> bool {
        self.consecutive >= MAX_CONSECUTIVE
    }

    pub(super) fn names(&self) -> &BTreeSet<String> {
        &self.names
    }

    /// Fails with a message that names the objects, if there are any.
    pub(super) fn check(&mut self) -> Result<()> {
        let Some((_, error)) = self.error.take() else {
            return Ok(());
        };
        let shown = |name: &String| String::from_iter(name.escape_debug().take(MAX_NAME_CHARS));
        let mut names = Vec::from_iter(self.names.iter().take(MAX_NAMED).map(shown)).join(", ");
        if self.names.len() > MAX_NAMED {
            names += &format!(" and {} more", self.names.len() - MAX_NAMED);
        }
        Err(error.context(format!("cannot fetch {names}")))
    }
}

/// Returns the reason to try again, if `error` may pass.
pub(super) fn delay_of(error: &anyhow::Error) -> Option<PinDelay> {
    if error.is::<Throttled>() {
        return Some(PinDelay::Throttled);
    }
    let may_pass = match error.downcast_ref() {
        Some(WarmError::Status(status, _)) => status.is_server_error() || status.as_u16() == 429,
        Some(WarmError::Connection(_)) => true,
        _ => matches!(
            engine_error(error),
            Some(Error::Unreachable(_) | Error::TimedOut(_) | Error::Connection { .. })
        ),
    };
    may_pass.then_some(PinDelay::Unavailable)
}

/// Returns whether `error` concerns only its own object.
pub(super) fn is_refusal(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(WarmError::Status(status, _)) => status.is_client_error() && status.as_u16() != 429,
        Some(WarmError::Invalid(_)) => true,
        _ => error.is::<NoObject>() || matches!(engine_error(error), Some(Error::Refused(_))),
    }
}

fn engine_error(error: &anyhow::Error) -> Option<&Error> {
    let of_stream = || error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref();
    error.downcast_ref().or_else(of_stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_never_stop_the_other_objects_but_an_outage_does() {
        let mut failures = Failures::default();
        for number in (10..50).rev() {
            let refusal = Error::Refused(format!("denied {number}").into());
            let error = if number % 2 == 0 {
                refusal.into()
            } else {
                io::Error::other(refusal).into()
            };
            failures.record::<()>(&number.to_string(), Err(error));
        }
        for _ in 0..MAX_CONSECUTIVE {
            assert!(!failures.should_stop());
            failures.record::<()>("other", Err(Error::Unreachable("down".into()).into()));
        }
        assert!(failures.should_stop());
        let message = format!("{:#}", failures.check().unwrap_err());
        assert!(message.starts_with("cannot fetch 10, 11, 12, 13, 14 and 36 more: "));
        assert!(message.ends_with("down"), "{message}");
    }
}
