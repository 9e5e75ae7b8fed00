//! Resigns leadership, so that the next leader need not wait for the lease to expire.
//!
//! The leader stops serving requests permanently, and then notifies its members and the witness. A
//! member that misses this reports the remaining lease to the next leader, as after a crash.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use infinicache_host::fail_point;
use tokio::time;
use tracing::info;

use super::{leader_record::LeaderRecord, prepare_phase::PreparePhase};
use crate::{health::ping::Pings, members::Members, membership::Membership};

/// How long members may take to acknowledge the resignation.
const DEADLINE: Duration = Duration::from_millis(300);

/// The component that resigns leadership.
#[derive(Debug)]
pub(crate) struct Resignation {
    pub(crate) membership: Arc<Membership>,
    pub(crate) members: Arc<Members>,
    pub(crate) prepare: Arc<PreparePhase>,
    pub(crate) pings: Arc<Pings>,
    pub(crate) record: Option<Arc<LeaderRecord>>,
}

impl Resignation {
    /// Resigns permanently. Requests in progress must be answered before this is called.
    pub(crate) async fn resign(&self) {
        if fail_point("resignation") {
            return;
        }
        self.membership.give_up_lease();
        // The lease had to end first: these pings now offer a lease of 0, which releases the
        // members.
        let members = self.members.all();
        // There may be no next leader, and an empty pool gives its nodes no reason to wait for one.
        if !self.prepare.is_recovering() && members.iter().all(|member| member.memory.is_empty()) {
            for member in &members {
                member.release();
            }
        }
        let heard = members.iter().map(|member| async {
            let link = member.link()?;
            let pinged = time::timeout(DEADLINE, self.pings.exchange(member, &link)).await;
            pinged.is_ok_and(|heard| heard).then_some(())
        });
        let heard = join_all(heard).await.into_iter().flatten().count();
        if let Some(record) = &self.record {
            record.resign().await;
        }
        info!(heard, of = members.len(), "resigned leadership");
    }
}
