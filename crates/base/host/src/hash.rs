//! Hash maps whose iteration order is deterministic in a simulation.
//!
//! Normally they use the random keys of [`RandomState`](std::hash::RandomState), which protect
//! against hash flooding. A simulation uses fixed keys, so that runs are reproducible.

use std::hash::{BuildHasher, Hash};

use foldhash::fast::FixedState;

/// The hasher for all maps in crates that run in the simulation.
#[cfg(not(feature = "simulation"))]
pub type HashState = std::hash::RandomState;

/// The hasher for all maps in crates that run in the simulation.
#[cfg(feature = "simulation")]
pub use simulated::HashState;

/// A hash map.
pub type HashMap<K, V> = std::collections::HashMap<K, V, HashState>;

/// A hash set.
pub type HashSet<K> = std::collections::HashSet<K, HashState>;

/// A concurrent hash map.
pub type DashMap<K, V> = dashmap::DashMap<K, V, HashState>;

/// The hasher of an [`IdMap`].
pub type IdState = FixedState;

/// A hash map keyed by IDs or names that the pool assigns. Clients cannot choose the keys, so a
/// fast unkeyed hash is safe.
pub type IdMap<K, V> = std::collections::HashMap<K, V, IdState>;

/// A concurrent [`IdMap`].
pub type IdDashMap<K, V> = dashmap::DashMap<K, V, IdState>;

/// Creates an empty [`DashMap`] or [`IdDashMap`].
pub fn dash_map<K: Eq + Hash, V, S: BuildHasher + Clone + Default>() -> dashmap::DashMap<K, V, S> {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_running() {
        // The default shard count depends on the core count, and would change the iteration order.
        return dashmap::DashMap::with_hasher_and_shard_amount(S::default(), 4);
    }
    dashmap::DashMap::default()
}

#[cfg(feature = "simulation")]
mod simulated {
    use std::hash::{BuildHasher, DefaultHasher, RandomState};

    /// A hasher with random keys per map, or with fixed keys during a simulation.
    #[derive(Clone, Debug)]
    pub struct HashState(Option<RandomState>);

    impl Default for HashState {
        fn default() -> Self {
            Self((!crate::simulation::is_running()).then(RandomState::new))
        }
    }

    impl BuildHasher for HashState {
        type Hasher = DefaultHasher;

        fn build_hasher(&self) -> DefaultHasher {
            let random = self.0.as_ref().map(RandomState::build_hasher);
            random.unwrap_or_default()
        }
    }
}
