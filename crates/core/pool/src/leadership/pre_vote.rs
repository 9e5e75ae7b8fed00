//! The pre-vote, in which a candidate asks the members whether they still have a leader.
//!
//! A new term makes nodes switch to it, so a healthy leader would lose any node that it briefly
//! cannot reach. As in Raft, a candidate therefore asks first, which changes no state on the nodes.

use std::time::Duration;

use futures_util::future::join_all;
use infinicache_host::{boxed, clock, random};
use infinicache_membership::fence;
use infinicache_wire::{
    Protocols, RunId, Secret, UnknownFields,
    wake::{Lifetimes, Wake},
};
use tracing::{debug, info};

use crate::{
    settings::NodeAddress,
    wake::{WakeClient, WakeError},
};

/// The result of a pre-vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PreVote {
    /// The number of members that were asked.
    pub asked: usize,
    /// The number of members that have no leader.
    pub granted: usize,
    /// The number of members that still have a leader.
    pub denied: usize,
}

impl PreVote {
    /// Returns whether enough members agreed that no other leader can have a majority.
    pub fn is_won(&self) -> bool {
        self.granted >= fence(self.asked)
    }

    /// Returns whether no member reported a leader. Too few may have replied to be certain.
    pub fn is_unopposed(&self) -> bool {
        self.denied == 0
    }
}

/// Asks `members` whether they still have a leader, and waits up to `deadline` for their replies.
#[boxed]
pub async fn pre_vote(members: &[NodeAddress], secret: &Secret, deadline: Duration) -> PreVote {
    let (client, until) = (
        WakeClient::new(deadline, secret.clone()),
        clock::now() + deadline,
    );
    let answers = members.iter().map(async |member| {
        let wake = Wake {
            protocols: Protocols::OURS,
            node: member.name.clone(),
            // A node does not connect in a dry run.
            proxy: "none".into(),
            session: format!("{:x}", random::u64().unwrap_or_default()),
            // No node can be fenced above this epoch, so only a live leader causes a denial.
            epoch: u64::MAX,
            run: RunId(0),
            lifetimes: Lifetimes::default(),
            dry_run: true,
            later: UnknownFields::new(),
            proof: String::new(),
            encrypt_links: Default::default(),
        };
        client.wake(&member.url, wake, until).await
    });
    let mut vote = PreVote {
        asked: members.len(),
        ..PreVote::default()
    };
    for (answer, member) in join_all(answers).await.into_iter().zip(members) {
        match answer {
            Ok(_) => vote.granted += 1,
            Err(WakeError::OtherLeader(epoch)) => {
                debug!(
                    node = member.name,
                    epoch, "pre-vote denied: node has a leader"
                );
                vote.denied += 1;
            }
            Err(error) => debug!(node = member.name, %error, "pre-vote request failed"),
        }
    }
    info!(?vote, "pre-vote finished");
    vote
}
