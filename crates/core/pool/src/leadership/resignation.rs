//! This run gives up the lead, so that the next one need not wait for the end of its lease.
//!
//! It never answers again from then on, and says so to its members and to the witness. A member
//! that does not hear of it tells the next run what is left of the lease, as if this one had died.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use infinicache_host::fail_point;
use tokio::time;
use tracing::info;

use super::leader_record::LeaderRecord;
use crate::{
    health::ping::Pings,
    members::Members,
    membership::{Membership, give_up_lease},
};

/// How long members may take to hear of it.
const DEADLINE: Duration = Duration::from_millis(300);

/// What ends the lead of this run.
#[derive(Debug)]
pub(crate) struct Resignation {
    pub(crate) membership: Arc<Membership>,
    pub(crate) members: Arc<Members>,
    pub(crate) pings: Arc<Pings>,
    pub(crate) record: Option<Arc<LeaderRecord>>,
}

impl Resignation {
    /// Gives up the lead for good. What is being answered has to be answered before.
    pub(crate) async fn resign(&self) {
        if fail_point("resignation") {
            return;
        }
        give_up_lease(&self.membership);
        let members = self.members.all();
        let heard = members.iter().map(|member| async {
            let link = member.link()?;
            let pinged = time::timeout(DEADLINE, self.pings.exchange(member, &link)).await;
            pinged.is_ok_and(|heard| heard).then_some(())
        });
        let heard = join_all(heard).await.into_iter().flatten().count();
        if let Some(record) = &self.record {
            record.resign().await;
        }
        info!(heard, of = members.len(), "the lead is given up");
    }
}
