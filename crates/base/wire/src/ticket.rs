//! Tickets, with which a small write needs no `IC.OPEN`, and its commit need not wait for the nodes.
//!
//! ```text
//! client                            leader                   nodes
//!   |-- IC.COMMIT ... NEXT ---------->|                        |   an earlier write
//!   |<- stored, and a ticket ---------|                        |
//!   |                                 |                        |
//!   |-- Put: k+p units ---------------+----------------------->|
//!   |-- IC.COMMIT ... TICKET, NEXT -->|-- Finish ------------->|   again if it overtakes a unit
//!   |<- stored, and the next ticket --|<- Done ----------------|
//! ```
//!
//! A ticket has the ID, members and tokens of a write, but no key, and reserves nothing. The commit opens
//! that write under the rules of `IC.OPEN`. If those would now give the value another code, or a member
//! is unfit or nearly full, the reply is `NOWRITE`, and the client sends the value again in the ordinary way.
//!
//! An overwrite takes as few round trips only on the members of the old value, where the new chunks cover the old
//! ones. So it brings no ticket, unless it was on those members and the old value was younger than a ticket's
//! [`LIFETIME`]. That key will probably be overwritten again, and gets a ticket [in place](Ticket::is_in_place).
//!
//! Only `LeaderClient::put` in `infinicache-remote` uses tickets. Release 0.4.0 also requests them with
//! `IC.TICKET`, for a backlog, and from a gateway, and gets none.

use std::{fmt, ops::RangeInclusive, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    WriteId,
    control::{CommitReply, Opened},
};

/// The size of the largest value for a ticket. Above it, the transfer takes longer than the round trips.
pub const MAX_BYTES: u64 = 2 << 20;

/// How long the leader honors a ticket.
pub const LIFETIME: Duration = Duration::from_secs(60);

/// The right to write one value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// A random number, without which a client could commit the units of another.
    pub secret: u64,
    /// The sizes of the values that have the write's code.
    pub sizes: RangeInclusive<u64>,
    /// The write, with its routes.
    pub opened: Opened,
    /// True if the members are those of the value that has brought the ticket, so that it is best kept for that key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_place: bool,
}

impl Ticket {
    /// Returns what the client presents.
    pub fn id(&self) -> TicketId {
        TicketId {
            write: self.opened.write,
            secret: self.secret,
        }
    }
}

/// The proof of a ticket, written as `WRITE:SECRET`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TicketId {
    /// The ticket's write.
    pub write: WriteId,
    /// The ticket's secret.
    pub secret: u64,
}

impl fmt::Display for TicketId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.write, self.secret)
    }
}

/// The error for text that is no [`TicketId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid ticket")]
pub struct ParseTicketError;

impl FromStr for TicketId {
    type Err = ParseTicketError;

    fn from_str(text: &str) -> Result<Self, ParseTicketError> {
        let (write, secret) = text.split_once(':').ok_or(ParseTicketError)?;
        Ok(Self {
            write: write.parse().map_err(|_| ParseTicketError)?,
            secret: secret.parse().map_err(|_| ParseTicketError)?,
        })
    }
}

/// The reply to `IC.COMMIT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The outcome.
    #[serde(flatten)]
    pub reply: CommitReply,
    /// The next ticket, if the client has asked for one and the pool has settled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ticket: Option<Box<Ticket>>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Version;

    proptest! {
        #[test]
        fn id_survives_its_text(epoch: u64, sequence: u64, secret: u64) {
            let id = TicketId { write: WriteId { epoch, sequence }, secret };
            prop_assert_eq!(id.to_string().parse(), Ok(id));
        }
    }

    #[test]
    fn reply_without_a_ticket_is_that_of_earlier_releases() {
        let version = Version {
            epoch: 7,
            counter: u64::MAX,
        };
        for reply in [
            CommitReply::Stored { version },
            CommitReply::ConditionFailed,
            CommitReply::Incomplete { chunks: vec![1] },
        ] {
            let plain = serde_json::to_string(&reply).unwrap();
            let committed = Committed {
                reply,
                ticket: None,
            };
            assert_eq!(serde_json::to_string(&committed).unwrap(), plain);
            assert_eq!(
                serde_json::from_str::<Committed>(&plain).unwrap(),
                committed
            );
        }
    }
}
