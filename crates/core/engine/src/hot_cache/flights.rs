//! The fetches in progress, which other readers of the same stripe join.
//!
//! A flight is a shared future. Any of its readers drives it, and it is canceled with the last one,
//! so a reader that is slow or gone never holds up the others.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared, WeakShared},
};
use infinicache_host::hash::IdMap;
use parking_lot::Mutex;

use super::stripe_id::StripeId;

/// Resolves to the consecutive pieces that were fetched, or to `None` if the fetch failed.
type Fetching = BoxFuture<'static, Option<Arc<[Bytes]>>>;

/// A fetch of a range of one stripe.
pub(crate) struct Flight {
    pub(crate) range: Range<usize>,
    pub(crate) pieces: Shared<Fetching>,
}

/// The flights, at most one for each stripe.
#[derive(Default)]
pub(crate) struct Flights(Arc<Mutex<IdMap<StripeId, Registered>>>);

struct Registered {
    range: Range<usize>,
    pieces: WeakShared<Fetching>,
    state: Arc<FlightState>,
}

/// The state that a fetch shares with the readers that join it.
#[derive(Default)]
pub(crate) struct FlightState {
    is_reread: AtomicBool,
}

impl FlightState {
    /// Returns whether a second reader has asked for the same bytes.
    pub(crate) fn is_reread(&self) -> bool {
        self.is_reread.load(Relaxed)
    }
}

impl Flights {
    /// Returns the flight that fetches all of `range`, if there is one. Marks it as reread if
    /// `is_repeat` returns true.
    pub(crate) fn join(
        &self,
        id: StripeId,
        range: &Range<usize>,
        is_repeat: impl FnOnce() -> bool,
    ) -> Option<Flight> {
        let (flight, state) = {
            let flights = self.0.lock();
            let covers =
                |it: &&Registered| it.range.start <= range.start && range.end <= it.range.end;
            let registered = flights.get(&id).filter(covers)?;
            let flight = Flight {
                range: registered.range.clone(),
                pieces: registered.pieces.upgrade()?,
            };
            (flight, registered.state.clone())
        };
        state.is_reread.fetch_or(is_repeat(), Relaxed);
        Some(flight)
    }

    /// Starts a flight that runs `fetch` to get `range`. Later readers join it instead of an
    /// earlier flight of the stripe.
    pub(crate) fn start<F>(
        &self,
        id: StripeId,
        range: Range<usize>,
        fetch: impl FnOnce(Arc<FlightState>) -> F,
    ) -> Flight
    where
        F: Future<Output = Option<Arc<[Bytes]>>> + Send + 'static,
    {
        let state = Arc::new(FlightState::default());
        let registration = Registration {
            flights: self.0.clone(),
            id,
            state: state.clone(),
        };
        let fetching = fetch(state.clone()).inspect(move |_| drop(registration));
        let pieces = fetching.boxed().shared();
        let registered = Registered {
            range: range.clone(),
            pieces: pieces.downgrade().expect("it has not been polled"),
            state,
        };
        self.0.lock().insert(id, registered);
        Flight { range, pieces }
    }
}

/// A guard that unregisters a flight when it ends or is canceled.
struct Registration {
    flights: Arc<Mutex<IdMap<StripeId, Registered>>>,
    id: StripeId,
    state: Arc<FlightState>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut flights = self.flights.lock();
        let is_own = |it: &Registered| Arc::ptr_eq(&it.state, &self.state);
        if flights.get(&self.id).is_some_and(is_own) {
            flights.remove(&self.id);
        }
    }
}
