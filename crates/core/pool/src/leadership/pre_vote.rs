//! The pre-vote: members say whether another run of the proxy may lead, before one begins.
//!
//! A run that begins turns nodes to itself, and those of them that the leader does not reach for a
//! moment would be lost to it. So who wants to lead asks first, as in Raft, and nothing changes by
//! that: a node that hears from a leader says so.

use std::time::Duration;

use futures_util::future::join_all;
use infinicache_host::{clock, random};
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

/// What members say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PreVote {
    /// How many were asked.
    pub asked: usize,
    /// How many hear from no leader.
    pub granted: usize,
    /// How many hear from one.
    pub denied: usize,
}

impl PreVote {
    /// Whether no other run can have a majority of the members.
    pub fn is_won(&self) -> bool {
        self.granted >= fence(self.asked)
    }

    /// Whether no member that has answered hears from a leader, though too few may be there to be sure.
    pub fn is_unopposed(&self) -> bool {
        self.denied == 0
    }
}

/// Asks `members` whether they hear from a leader, and waits that long for their answers.
pub async fn pre_vote(members: &[NodeAddress], secret: &Secret, deadline: Duration) -> PreVote {
    let (client, until) = (
        WakeClient::new(deadline, secret.clone()),
        clock::now() + deadline,
    );
    let answers = members.iter().map(async |member| {
        let wake = Wake {
            protocols: Protocols::OURS,
            node: member.name.clone(),
            // It is not dialled.
            proxy: "none".into(),
            session: format!("{:x}", random::u64().unwrap_or_default()),
            epoch: u64::MAX,
            run: RunId(0),
            lifetimes: Lifetimes::default(),
            dry_run: true,
            later: UnknownFields::new(),
            proof: String::new(),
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
                debug!(node = member.name, epoch, "a node hears from a leader");
                vote.denied += 1;
            }
            Err(error) => debug!(node = member.name, %error, "a node does not vote"),
        }
    }
    info!(?vote, "members were asked for a leader");
    vote
}
