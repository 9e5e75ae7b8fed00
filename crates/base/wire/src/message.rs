//! The requests and replies that frames carry.
//!
//! | request | asks the node to | replies |
//! | --- | --- | --- |
//! | [`Ping`](Request::Ping) | confirm that it is alive | `Done` with a [`PingReply`] |
//! | [`Put`](Request::Put) | store one unit of a pending chunk | `Done`, `Full`, `Conflict`, `Incomplete` |
//! | [`Finish`](Request::Finish) | complete a chunk | `Done`, `Incomplete`, `Full` |
//! | [`Store`](Request::Store) | store and complete a single-unit chunk | `Done`, `Full`, `Conflict`, `Incomplete` |
//! | [`Get`](Request::Get) | return one unit | `Done` with the unit, `NotFound`, or `Unreachable` if the disk hangs |
//! | [`Delete`](Request::Delete) | mark a chunk as dead | `Done` |
//! | [`Free`](Request::Free) | release a chunk's memory | `Done` |
//! | [`Expire`](Request::Expire) | change when a complete chunk expires | `Done`, `NotFound` |
//! | [`Inventory`](Request::Inventory) | list its complete chunks | `Done` with a [page](crate::inventory) |
//! | [`ReadState`](Request::ReadState) | return the state kept from previous leaders | `Done` with a [`PromiseInfo`](crate::view::PromiseInfo) |
//! | [`Copy`](Request::Copy) | copy a complete chunk to another node | `Done` once the target has every unit, `NotFound`, or the target's failure: `Full`, `Conflict`, `Unreachable`, `Late` |
//! | [`Duplicate`](Request::Duplicate) | reuse units of another write in a pending chunk | `Done`, `NotFound`, `Full`, `Conflict` |
//! | [`StoreView`](Request::StoreView) | store the membership view | `Done`, `Conflict` if it has a newer one |
//!
//! All requests are idempotent. The reply is `Done` for a repeated `Put` or `Store`, a `Finish` of
//! a complete chunk, a `Delete` or `Free` of an unknown chunk, and an outdated `Expire`. The module
//! `table` maps each request's fields to frame fields.
//!
//! A relay replies `Unreachable` if it has no link to the member, and `Late` if the member times
//! out.

mod table;

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    copy::Target,
    disk_report::SpaceReport,
    frame::{Frame, FrameError, Header, Kind, MAX_PAYLOAD},
    id::{ChunkId, WriteId},
    inventory::Expiry,
    labelled_unit::LabelledUnit,
    view::MembershipView,
};

/// Maximum number of units in a [`Request::Duplicate`]. Recomputing the checksums of 16 MiB blocks
/// a node for a few milliseconds.
pub const MAX_DUPLICATE_UNITS: u32 = 64;

/// The lease that a leader holds once a node has replied to its request.
///
/// A `Ping` sets the duration until the next `Ping`, and every other answered request renews the
/// lease. The leader counts from when it sent the request and the node from when it read it, so the
/// lease expires at the leader first. Senders without lease support leave the fields at 0, which
/// grants nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseOffer {
    /// The duration in milliseconds, from when the request was sent.
    pub ms: u32,
    /// True if the sender is an established leader with a majority of its members, rather than a
    /// candidate that is still recovering.
    pub leads: bool,
    /// True if the sender's quorums may depend on the node, which must then not end its drain.
    pub needs_vote: bool,
}

/// A request to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Checks that the node is alive.
    Ping {
        /// The pool's time in Unix milliseconds. The node stores it so that a later leader's clock
        /// does not start behind it.
        now_ms: u64,
        /// The lease that a reply grants to the sender.
        lease: LeaseOffer,
    },
    /// Stores one unit of a pending chunk.
    Put {
        /// The chunk.
        chunk: ChunkId,
        /// The unit number.
        unit: u32,
        /// The checksum computed by the writer.
        checksum: u64,
        /// The unit, 1 to [`MAX_PAYLOAD`] bytes.
        bytes: Bytes,
    },
    /// Completes a chunk if the node has all its units.
    Finish {
        /// The chunk.
        chunk: ChunkId,
        /// Number of units in the chunk.
        units: u32,
        /// Opaque metadata that the node stores with the chunk and returns unchanged.
        label: Bytes,
    },
    /// Stores a single-unit chunk. Equivalent to `Put` followed by `Finish`.
    Store {
        /// The chunk.
        chunk: ChunkId,
        /// The unit's checksum, computed by the writer.
        checksum: u64,
        /// The unit and the chunk's label.
        labelled: LabelledUnit,
    },
    /// Reads one unit.
    Get {
        /// The chunk.
        chunk: ChunkId,
        /// The unit number.
        unit: u32,
        /// The unit's length in bytes. With 0, the node verifies the unit's checksum, and replies with an
        /// empty `Done`. Nodes of 0.2 reply `NotFound`.
        want: u32,
    },
    /// Marks a chunk as dead. Reads in progress may continue until it is freed.
    Delete {
        /// The chunk.
        chunk: ChunkId,
        /// This leader's latest commit whose value was removed without a replacement.
        removed: u64,
    },
    /// Releases a chunk's memory, whether it is pending, complete or dead.
    Free {
        /// The chunk.
        chunk: ChunkId,
        /// This leader's latest commit whose value was removed without a replacement.
        removed: u64,
    },
    /// Overrides the expiration time in a chunk's label.
    Expire {
        /// The chunk.
        chunk: ChunkId,
        /// The new expiry. The update with the highest sequence number wins.
        expiry: Expiry,
    },
    /// Lists the complete chunks after `after`, sorted by ID.
    Inventory {
        /// The last chunk of the previous page, or `None` for the first page.
        after: Option<ChunkId>,
    },
    /// Copies all units of a complete chunk to another node, where the chunk is then pending.
    Copy {
        /// The chunk.
        chunk: ChunkId,
        /// Number of units in the chunk.
        units: u32,
        /// The destination.
        target: Target,
    },
    /// Adds units from another write's chunk to a pending chunk.
    Duplicate {
        /// The pending chunk.
        chunk: ChunkId,
        /// The source write. Its chunk with the same index is used.
        of: WriteId,
        /// The range of unit numbers, with a length of 1 to [`MAX_DUPLICATE_UNITS`].
        units: Range<u32>,
    },
    /// Stores the view, unless the node has a newer one.
    StoreView(MembershipView),
    /// Returns the state that the node has kept from previous leaders.
    ReadState,
}

impl Request {
    /// Returns the maximum payload length of the reply.
    pub fn want(&self) -> usize {
        match self {
            Self::Get { want, .. } => *want as usize,
            Self::Inventory { .. } | Self::ReadState => MAX_PAYLOAD,
            _ => 0,
        }
    }

    /// Returns the payload length of the request.
    pub fn payload_len(&self) -> usize {
        match self {
            Self::Put { bytes, .. } => bytes.len(),
            Self::Finish { label, .. } => label.len(),
            Self::Store {
                labelled: whole, ..
            } => whole.payload().len(),
            Self::Copy { target, .. } => target.to_bytes().len(),
            Self::Duplicate { of, .. } => of.to_string().len(),
            Self::StoreView(view) => view.to_bytes().len(),
            _ => 0,
        }
    }

    /// Returns whether the request's sizes are within the protocol's limits.
    fn is_valid(&self) -> bool {
        match self {
            Self::Put { bytes, .. } => !bytes.is_empty(),
            Self::Get { want, .. } => *want as usize <= MAX_PAYLOAD,
            Self::Duplicate { units, .. } => {
                (1..=MAX_DUPLICATE_UNITS as usize).contains(&units.len())
            }
            _ => true,
        }
    }
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The request succeeded. For a `Get`, holds the unit and its stored checksum.
    Done {
        /// The payload, such as a unit or the report for a `Ping`. May be empty.
        bytes: Bytes,
        /// The unit's checksum.
        checksum: u64,
    },
    /// The node does not have the unit.
    NotFound,
    /// The node has no space for the unit.
    Full,
    /// The chunk is missing units, and was not completed. Or the unit does not match its checksum, and was not stored.
    Incomplete,
    /// The chunk is already complete or dead, or has another unit with that number.
    Conflict,
    /// A relay has no link to the member, or the member cannot run the request now.
    Unreachable,
    /// The member did not reply to the relay in time.
    Late,
}

impl Reply {
    /// A successful reply with no payload.
    pub const DONE: Self = Self::Done {
        bytes: Bytes::new(),
        checksum: 0,
    };

    /// Encodes the reply to request `id` as a frame.
    pub fn into_frame(self, id: u32) -> Frame {
        let header = Header {
            id,
            status: self.status(),
            ..Header::of(Kind::Reply)
        };
        match self {
            Self::Done { bytes, checksum } => Frame::new(Header { checksum, ..header }, bytes),
            _ => Frame::new(header, Bytes::new()),
        }
    }

    /// Parses a reply from a frame.
    ///
    /// # Errors
    ///
    /// Fails if the frame is not a reply or has an unknown status.
    pub fn from_frame(frame: Frame) -> Result<Self, FrameError> {
        let Frame { header, payload } = frame;
        if header.kind != Kind::Reply {
            return Err(FrameError::Unexpected(header.kind));
        }
        Ok(match header.status {
            0 => Self::Done {
                bytes: payload,
                checksum: header.checksum,
            },
            status => Self::of_status(status).ok_or(FrameError::Malformed(Kind::Reply))?,
        })
    }
}

/// Maps the replies without a payload to their status codes. The status of `Done` is 0.
macro_rules! statuses {
    ($($reply:ident = $status:literal),*) => {
        impl Reply {
            pub(crate) fn status(&self) -> u16 {
                match self {
                    Self::Done { .. } => 0,
                    $(Self::$reply => $status,)*
                }
            }

            fn of_status(status: u16) -> Option<Self> {
                match status {
                    $($status => Some(Self::$reply),)*
                    _ => None,
                }
            }
        }
    };
}
statuses!(
    NotFound = 1,
    Full = 2,
    Incomplete = 3,
    Conflict = 4,
    Unreachable = 5,
    Late = 6
);

/// The whole reply to a `Ping`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PingReply {
    /// The node's statistics.
    #[serde(flatten)]
    pub report: NodeReport,
    /// The chunks that reads have found damaged since the last reply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged: Vec<ChunkId>,
}

/// The statistics that a node returns as JSON for each `Ping`. The proxy exports them, because a
/// Prometheus scrape of the node would wake it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// Capacity in bytes.
    pub capacity_bytes: u64,
    /// Bytes of all chunks, in any state.
    pub used_bytes: u64,
    /// Bytes of chunks that are being written.
    pub pending_bytes: u64,
    /// Bytes of chunks that are dead but not freed.
    pub dead_bytes: u64,
    /// Number of complete chunks.
    pub chunks: u64,
    /// Units stored since the node started.
    pub puts: u64,
    /// Units read since the node started.
    pub gets: u64,
    /// Requests for units that the node did not have.
    pub not_found: u64,
    /// Units rejected for lack of space.
    pub full: u64,
    /// Units that could not be written to disk or read back intact.
    #[serde(default)]
    pub disk_errors: u64,
    /// Pending chunks dropped because no proxy continued writing them.
    pub abandoned: u64,
    /// Bytes of units received.
    pub bytes_in: u64,
    /// Bytes of units sent.
    pub bytes_out: u64,
    /// Resident memory of the process.
    pub resident_bytes: u64,
    /// Memory of deleted chunks that is kept for the next writes.
    pub spare_bytes: u64,
    /// The state of the disk, if the node has one and has measured it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<SpaceReport>,
    /// The reads of its disk. Reported since 0.6.0.
    #[serde(skip_serializing_if = "DiskTime::is_zero")]
    pub disk_reads: DiskTime,
    /// The writes of its disk. Reported since 0.6.0.
    #[serde(skip_serializing_if = "DiskTime::is_zero")]
    pub disk_writes: DiskTime,
    /// The state of its host's memory, if the node yields that to other programs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_memory: Option<SpaceReport>,
}

/// The operations of a disk in one direction, since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskTime {
    /// Number of operations that have ended.
    pub operations: u64,
    /// The sum of their durations, in microseconds.
    pub micros: u64,
}

impl DiskTime {
    /// Returns the sum of the durations, in seconds.
    pub fn seconds(&self) -> f64 {
        self.micros as f64 / 1e6
    }

    fn is_zero(&self) -> bool {
        self.operations == 0
    }
}

impl NodeReport {
    /// Returns the state of the space that holds its chunks, if other programs can take that.
    pub fn space(&self) -> Option<SpaceReport> {
        self.disk.or(self.host_memory)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        id::{InstanceId, MemberId, WriteId},
        view,
    };

    fn chunk() -> impl Strategy<Value = ChunkId> {
        (any::<u64>(), any::<u64>(), any::<u8>()).prop_map(|(epoch, sequence, index)| ChunkId {
            write: WriteId { epoch, sequence },
            index,
        })
    }

    fn bytes(least: usize) -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), least..64).prop_map(Bytes::from)
    }

    fn view() -> impl Strategy<Value = MembershipView> {
        let entry =
            ("[a-z0-9-]{1,9}", any::<u64>()).prop_map(|(node, instance)| view::ViewMember {
                learner: instance % 2 == 0,
                host: (instance % 3 == 0).then(|| node.clone()),
                node,
                instance: InstanceId(instance),
            });
        let members = prop::collection::vec(entry, 0..5);
        (any::<u64>(), any::<u64>(), 0usize..9, members).prop_map(
            |(epoch, number, parity, members)| MembershipView {
                id: view::ViewId { epoch, number },
                parity,
                old_members: members[..members.len() / 2].to_vec(),
                members,
            },
        )
    }

    fn request() -> impl Strategy<Value = Request> {
        prop_oneof![
            any::<(u64, u32, bool, bool)>().prop_map(|(now_ms, ms, leads, needs_vote)| {
                let lease = LeaseOffer {
                    ms,
                    leads,
                    needs_vote,
                };
                Request::Ping { now_ms, lease }
            }),
            (chunk(), any::<u32>(), any::<u64>()).prop_map(|(chunk, sequence, at_ms)| {
                let expiry = Expiry { sequence, at_ms };
                Request::Expire { chunk, expiry }
            }),
            prop::option::of(chunk()).prop_map(|after| Request::Inventory { after }),
            view().prop_map(Request::StoreView),
            Just(Request::ReadState),
            (
                chunk(),
                any::<u32>(),
                "[a-z.:0-9]{1,30}",
                any::<u64>(),
                0..=MAX_PAYLOAD as u32,
                1..=60_000u32
            )
                .prop_map(|(chunk, units, address, instance, longest, deadline_ms)| {
                    Request::Copy {
                        chunk,
                        units,
                        target: Target {
                            address,
                            instance: InstanceId(instance),
                            longest,
                            deadline_ms,
                            is_encrypted: false,
                        },
                    }
                }),
            (chunk(), any::<u32>(), any::<u64>(), bytes(1)).prop_map(
                |(chunk, unit, checksum, bytes)| Request::Put {
                    chunk,
                    unit,
                    checksum,
                    bytes
                }
            ),
            (chunk(), any::<u32>(), bytes(0)).prop_map(|(chunk, units, label)| Request::Finish {
                chunk,
                units,
                label
            }),
            (chunk(), any::<u64>(), bytes(0), bytes(1)).prop_map(
                |(chunk, checksum, label, unit)| Request::Store {
                    chunk,
                    checksum,
                    labelled: LabelledUnit::new(&label, &unit).unwrap(),
                }
            ),
            (chunk(), any::<u32>(), 0..=MAX_PAYLOAD as u32)
                .prop_map(|(chunk, unit, want)| Request::Get { chunk, unit, want }),
            (chunk(), chunk(), 0..u32::MAX / 2, 1..=MAX_DUPLICATE_UNITS).prop_map(
                |(chunk, other, first, count)| Request::Duplicate {
                    chunk,
                    of: other.write,
                    units: first..first + count,
                }
            ),
            (chunk(), any::<u64>()).prop_map(|(chunk, removed)| Request::Delete { chunk, removed }),
            (chunk(), any::<u64>()).prop_map(|(chunk, removed)| Request::Free { chunk, removed }),
        ]
    }

    fn reply() -> impl Strategy<Value = Reply> {
        prop_oneof![
            (bytes(0), any::<u64>()).prop_map(|(bytes, checksum)| Reply::Done { bytes, checksum }),
            prop::sample::select(vec![
                Reply::NotFound,
                Reply::Full,
                Reply::Incomplete,
                Reply::Conflict,
                Reply::Unreachable,
                Reply::Late,
            ]),
        ]
    }

    proptest! {
        #[test]
        fn requests_round_trip(request in request(), id: u32, member: u32) {
            let frame = request.clone().into_frame(id, MemberId(member));
            prop_assert_eq!(frame.header.id, id);
            prop_assert_eq!(frame.header.member, MemberId(member));
            prop_assert_eq!(frame.payload.len(), request.payload_len());
            prop_assert_eq!(Request::from_frame(frame), Ok(request));
        }

        #[test]
        fn replies_round_trip(reply in reply(), id: u32) {
            let frame = reply.clone().into_frame(id);
            prop_assert_eq!(frame.header.id, id);
            prop_assert_eq!(Reply::from_frame(frame), Ok(reply));
        }
    }

    #[test]
    fn invalid_frames_are_rejected() {
        let empty = |header| Frame::new(header, Bytes::new());
        let put = empty(Header::of(Kind::Put));
        assert_eq!(
            Request::from_frame(put),
            Err(FrameError::Malformed(Kind::Put))
        );
        let get = empty(Header {
            want: u32::MAX,
            ..Header::of(Kind::Get)
        });
        assert_eq!(
            Request::from_frame(get),
            Err(FrameError::Malformed(Kind::Get))
        );
        let duplicate = |units| Request::Duplicate {
            chunk: Header::of(Kind::Duplicate).chunk_id(),
            of: Header::of(Kind::Duplicate).write,
            units,
        };
        #[expect(
            clippy::reversed_empty_ranges,
            reason = "the test needs invalid ranges"
        )]
        for units in [3..3, 4..3, 0..MAX_DUPLICATE_UNITS + 1] {
            let frame = duplicate(units).into_frame(1, MemberId(1));
            assert_eq!(
                Request::from_frame(frame),
                Err(FrameError::Malformed(Kind::Duplicate))
            );
        }
        let hello = empty(Header::of(Kind::Hello));
        assert_eq!(
            Request::from_frame(hello),
            Err(FrameError::Unexpected(Kind::Hello))
        );
        let reply = empty(Header {
            status: 999,
            ..Header::of(Kind::Reply)
        });
        assert_eq!(
            Reply::from_frame(reply),
            Err(FrameError::Malformed(Kind::Reply))
        );
        let ping = empty(Header::of(Kind::Ping));
        assert_eq!(
            Reply::from_frame(ping),
            Err(FrameError::Unexpected(Kind::Ping))
        );
    }
}
