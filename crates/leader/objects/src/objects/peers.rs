//! Decides which label formats a leader may write while proxies of several releases serve a cache.

use infinicache_membership::label::NEWEST_FORMAT;

use super::Objects;

impl Objects {
    /// Returns whether this proxy, and every proxy that could take over from it, can recover labels
    /// of `format`. An older successor would free their chunks. The result can change at any time,
    /// in either direction.
    pub fn peers_recover(&self, format: u8) -> bool {
        format <= NEWEST_FORMAT.min(self.settings().peer_format.borrow())
    }
}
