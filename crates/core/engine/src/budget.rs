//! The memory budget shared by all buffers of a process.
//!
//! Payload memory is reserved before it is allocated. [`Reservation::hold`] attaches the
//! reservation to a [`Bytes`], so dropping the last reference releases it automatically.
//!
//! Waiters are served in FIFO order. A caller that needs several buffers to make progress must
//! reserve them in one call; otherwise two such callers could deadlock.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A limit on the total number of buffered bytes.
#[derive(Clone, Debug)]
pub struct Budget {
    free: Arc<Semaphore>,
    capacity: usize,
}

impl Budget {
    /// Creates a budget of `capacity` bytes.
    pub fn new(capacity: usize) -> Self {
        let capacity = capacity.min(Semaphore::MAX_PERMITS);
        Self {
            free: Arc::new(Semaphore::new(capacity)),
            capacity,
        }
    }

    /// Returns the size of the budget in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the number of bytes currently reserved.
    pub fn used(&self) -> usize {
        self.capacity - self.free.available_permits()
    }

    /// Reserves `bytes`, waiting until they are available. Requests are capped at the capacity.
    ///
    /// # Cancellation
    ///
    /// Cancel safe: a dropped call reserves nothing.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        let permits = u32::try_from(bytes.min(self.capacity)).unwrap_or(u32::MAX);
        let permit = self.free.clone().acquire_many_owned(permits).await;
        Reservation(permit.expect("the semaphore is never closed"))
    }

    /// Returns how many bytes [`Self::reserve_spare`] would reserve now.
    pub fn spare(&self) -> usize {
        let free = self.free.available_permits();
        free.saturating_sub(self.capacity / 4 * 3)
    }

    /// Reserves `bytes` only if three quarters of the budget remain free afterwards. Use this for
    /// optimizations such as read-ahead, which are not required to make progress.
    pub fn reserve_spare(&self, bytes: usize) -> Option<Reservation> {
        if self.spare() < bytes {
            return None;
        }
        let permits = u32::try_from(bytes).ok()?;
        self.free
            .clone()
            .try_acquire_many_owned(permits)
            .ok()
            .map(Reservation)
    }
}

/// Bytes reserved from a [`Budget`], released on drop.
#[derive(Debug)]
pub struct Reservation(OwnedSemaphorePermit);

impl Reservation {
    /// Splits off `bytes`, or the whole remainder if that is less.
    #[must_use]
    pub fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.0.num_permits());
        Self(self.0.split(bytes).expect("clamped to the permits held"))
    }

    /// Attaches the reservation to `bytes`. It is released when the last clone or slice is dropped.
    pub fn hold(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(BudgetedBytes {
            bytes,
            _reservation: self,
        })
    }
}

struct BudgetedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for BudgetedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reservation_lives_as_long_as_its_bytes() {
        let budget = Budget::new(100);
        let mut stripe = budget.reserve(60).await;
        let unit = stripe.split(40).hold(Bytes::from_static(b"unit"));
        drop(stripe);
        let part = unit.slice(1..2);
        drop(unit);
        assert_eq!(budget.used(), 40);
        drop(part);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn spare_memory_requires_mostly_free_budget() {
        let budget = Budget::new(100);
        let first = budget.reserve_spare(15);
        assert!(first.is_some());
        assert!(budget.reserve_spare(15).is_none());
        assert!(budget.reserve_spare(10).is_some());
    }

    #[tokio::test]
    async fn waiter_is_woken_when_memory_is_released() {
        let budget = Budget::new(100);
        let all = budget.reserve(1_000).await;
        assert_eq!(budget.used(), 100);
        let waiter = tokio::spawn({
            let budget = budget.clone();
            async move { budget.reserve(10).await }
        });
        drop(all);
        let _held = waiter.await.unwrap();
        assert_eq!(budget.used(), 10);
    }
}
