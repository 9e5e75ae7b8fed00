//! Issues the routes over which smart clients reach members directly.

use std::{sync::Arc, time::Duration};

use infinicache_wire::{
    MemberId, Secret, WriteId,
    control::Route,
    token::{Permission, Token},
};

use super::members::Members;
use crate::clock::PoolClock;

/// How long a smart client may use a route, which is also the length of a read lease.
pub const ROUTE_LIFETIME: Duration = Duration::from_secs(300);

/// The component that issues routes.
#[derive(Debug)]
pub struct Routes {
    pub(crate) secret: Secret,
    pub(crate) clock: PoolClock,
    pub(crate) members: Arc<Members>,
}

impl Routes {
    /// Returns routes to those `members` that have a direct address, with tokens for `write`. They
    /// expire after [`ROUTE_LIFETIME`], and a slower client then continues through the relay.
    pub fn to(
        &self,
        members: impl IntoIterator<Item = MemberId>,
        write: WriteId,
        permission: Permission,
    ) -> Vec<Route> {
        let ttl_ms = ROUTE_LIFETIME.as_millis() as u64;
        let until_ms = self.clock.unix_ms() + ttl_ms;
        let route = |id| {
            let member = self.members.get(id)?;
            let secret = &self.secret;
            let token = || Token::new(secret, member.instance, write, permission, until_ms);
            (!member.direct.is_empty()).then(|| Route {
                member: id,
                address: member.direct.clone(),
                until_ms,
                ttl_ms,
                proof: token().proof,
                fingerprint: member.fingerprint.clone(),
            })
        };
        members.into_iter().filter_map(route).collect()
    }
}
