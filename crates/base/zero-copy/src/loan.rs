//! Lets the task of a connection receive into a buffer that another task has borrowed.
//!
//! A lock orders each write before or after the end of the loan. Only the first reply may claim a loan, and verified
//! bytes end it, so nothing overwrites them.

#![allow(unsafe_code, reason = "the loan outlives the borrow of its buffer")]

use std::{marker::PhantomData, ops::Range, ptr::NonNull, sync::Arc};

use parking_lot::Mutex;

use crate::threshold::MIN_BYTES;

tokio::task_local! {
    /// The addresses of the buffers that may be lent.
    static LENDABLE: Range<usize>;
}

/// Runs `future` so that its reads receive from the network straight into their buffers, which saves a copy.
///
/// # Safety
///
/// Other tasks write to such a buffer until the future of its read is dropped. So that future must not be leaked, as
/// by [`std::mem::forget`], unless the buffer is leaked with it. That also applies to `future` itself.
pub unsafe fn receive_in_place<F: Future>(future: F) -> impl Future<Output = F::Output> {
    LENDABLE.scope(0..usize::MAX, future)
}

/// Like [`receive_in_place`], but only for the reads into one buffer, whose [`addresses`] are given.
///
/// A safe function uses this for its own buffer. Code of its caller, such as a callback or a log subscriber, may then
/// run within `future`, and still gets no loan that it could leak.
///
/// # Safety
///
/// That of [`receive_in_place`], for the reads into that buffer. It must not be freed while `future` can be polled.
pub unsafe fn receive_only_at<F: Future>(
    addresses: Range<usize>,
    future: F,
) -> impl Future<Output = F::Output> {
    LENDABLE.scope(addresses, future)
}

/// Returns the addresses of the bytes of `buffer`.
pub fn addresses(buffer: &[u8]) -> Range<usize> {
    let Range { start, end } = buffer.as_ptr_range();
    start.addr()..end.addr()
}

#[derive(Clone, Copy, Debug)]
struct Memory(NonNull<[u8]>);

// SAFETY: it stands for a `&mut [u8]`, which is only used by its `Lender` or under the lock of an active loan.
unsafe impl Send for Memory {}
// SAFETY: as above.
unsafe impl Sync for Memory {}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Offered,
    Claimed,
    Verified,
    Revoked,
}

/// A buffer that may be lent once. Dropping it ends the loan, after any write that is in progress.
#[derive(Debug)]
pub struct Lender<'a> {
    memory: Memory,
    loan: Option<Loan>,
    borrow: PhantomData<&'a mut [u8]>,
}

/// An offer of a buffer. Of all clones, one can claim it.
#[derive(Clone, Debug)]
pub struct Loan {
    memory: Memory,
    state: Arc<Mutex<State>>,
}

/// The exclusive right to write to a lent buffer, for as long as the loan lasts.
#[derive(Debug)]
pub struct Claim(Loan);

impl<'a> Lender<'a> {
    /// Wraps `buffer`. It has a loan only within [`receive_in_place`], and only if it is large.
    pub fn new(buffer: &'a mut [u8]) -> Self {
        let Range { start, end } = addresses(buffer);
        let is_lendable = |lendable: &Range<usize>| lendable.start <= start && end <= lendable.end;
        let is_lent = buffer.len() >= MIN_BYTES && LENDABLE.try_with(is_lendable) == Ok(true);
        let memory = Memory(buffer.into());
        Self {
            memory,
            loan: is_lent.then(|| Loan {
                memory,
                state: Arc::new(Mutex::new(State::Offered)),
            }),
            borrow: PhantomData,
        }
    }

    /// Returns the loan, unless the buffer is not lent.
    pub fn loan(&self) -> Option<Loan> {
        self.loan.clone()
    }

    /// Returns the contents if the borrower has verified them.
    pub fn verified(&self) -> Option<&[u8]> {
        if *self.loan.as_ref()?.state.lock() != State::Verified {
            return None;
        }
        // SAFETY: no write follows that state.
        Some(unsafe { self.memory.0.as_ref() })
    }

    /// Ends the loan, and returns the buffer.
    pub fn revoke(&mut self) -> &mut [u8] {
        if let Some(loan) = self.loan.take() {
            *loan.state.lock() = State::Revoked;
        }
        // SAFETY: the buffer is borrowed for `'a`, and no longer lent.
        unsafe { self.memory.0.as_mut() }
    }
}

impl Drop for Lender<'_> {
    fn drop(&mut self) {
        self.revoke();
    }
}

impl Loan {
    /// Claims the buffer if it has `length` bytes, and is still offered.
    pub fn claim(self, length: usize) -> Option<Claim> {
        let mut state = self.state.lock();
        if *state != State::Offered || self.memory.0.len() != length {
            return None;
        }
        *state = State::Claimed;
        drop(state);
        Some(Claim(self))
    }
}

impl Claim {
    /// Calls `write` with the buffer, or returns `None` if the loan has ended. The lender waits meanwhile, so `write`
    /// must not block.
    pub fn write<T>(&mut self, write: impl FnOnce(&mut [u8]) -> T) -> Option<T> {
        let Loan { memory, state } = &mut self.0;
        let state = state.lock();
        // SAFETY: the lender revokes the loan under this lock before it uses or returns the buffer, and the caller of
        // `receive_in_place` has promised that it is dropped.
        (*state == State::Claimed).then(|| write(unsafe { memory.0.as_mut() }))
    }

    /// Gives the buffer back, as [verified](Lender::verified) if `is_valid` accepts its contents.
    pub fn verify(mut self, is_valid: impl FnOnce(&[u8]) -> bool) {
        let is_valid = self.write(|buffer| is_valid(buffer)) == Some(true);
        let mut state = self.0.state.lock();
        if is_valid && *state == State::Claimed {
            *state = State::Verified;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_named_buffer_is_lent() {
        let mut memory = vec![0; 4 * MIN_BYTES];
        let (before, rest) = memory.split_at_mut(MIN_BYTES);
        let (own, after) = rest.split_at_mut(2 * MIN_BYTES);
        let named = addresses(own);
        let lending = async {
            let (first, second) = own.split_at_mut(MIN_BYTES);
            [before, first, second, after].map(|buffer| Lender::new(buffer).loan().is_some())
        };
        // SAFETY: each lender is dropped.
        let lent = unsafe { receive_only_at(named, lending) }.await;
        assert_eq!(lent, [false, true, true, false]);
    }
}
