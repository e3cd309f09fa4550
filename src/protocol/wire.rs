//! The wire protocol between nodes: the JSON bodies of HTTP requests and responses under
//! `/gossip/`. In a [`PushRequest`] or a [`PinRequest`], the bytes of blocks may follow the JSON.
//!
//! Frequent fields have short names (see also proposal 0003):
//!
//! | name | meaning |
//! |---|---|
//! | `v` | protocol version |
//! | `c` | cluster |
//! | `w` | tag of the sender's open network, in requests |
//! | `n` | node id of the sender, in answers |
//! | `i` | incarnation of the sender |
//! | `b` | the message itself |
//! | `r` | root of the record set |
//! | `s` | number of a sketch kept for the peer |
//! | `o` | the sender is occupied, so send no sketch |
//! | `m` | fingerprint of the member list |
//! | `l` | fingerprint of the layout |
//! | `f` | fingerprint of the log |
//! | `h` | the log, and whether it is young |
//! | `g` | fingerprint of the ledger of keys |
//! | `t` | time on the sender's clock |
//!
//! The table uses these terms:
//!
//! - The *root* is a hash of all records. A *fingerprint* is a hash of other state, which nodes
//!   compare in the same way.
//! - A *sketch* is the invertible Bloom lookup table of a node's records.
//! - A node is *occupied* while it reconciles with another peer or copies a snapshot.
//! - A log is *young* if nothing has been decided or delivered in it.
//! - The *layout* holds the replication settings and the nodes' capacities.
//! - The *ledger* lists the issued access keys and the revocations.
//!
//! Every list has a maximum length, and every number must lie within the [`Horizon`]. The receiver
//! rejects a message that exceeds these limits as malformed.

mod blocks;
mod calls;
mod compatibility;
mod grants;
mod heartbeat;
mod json;
mod members;
mod networks;
mod packed;
mod placement;
mod pushes;
mod records;
mod shards;
mod snapshot;
mod trash;
mod writes;

use std::time::Duration;

pub use blocks::{Ack, Acks, BlockRequest, BlocksRequest, Holds, HoldsAnswer};
pub use calls::{Answer, Kind, Request};
pub use compatibility::{Incompatible, VERSION, check_version};
pub use grants::Grants;
pub use heartbeat::{Heartbeat, HeartbeatError, MAX_DATAGRAM};
pub use json::{Decode, Encode};
pub use members::{
    Introduction, JOIN_PERIOD, Join, MemberList, MembersRequest, Probe, Probed, Program,
};
pub use networks::{NetworkTag, Visit};
pub use placement::{HandoffRequest, Keeps, MAX_COUNTED, MAX_REPORTED_SHARDS};
pub use pushes::{
    MAX_PUSHED, PinAnswer, PinRequest, PinState, PushRequest, PushedPiece, WantedPin,
};
pub use records::{
    CellsAnswer, CellsRequest, Compared, Completeness, Digest, ItemsAnswer, ItemsRequest,
    PartitionsAnswer, PartitionsRequest, RecordsAnswer, RecordsRequest, SketchesAnswer,
    SketchesRequest,
};
use serde::{Deserialize, Serialize};
pub use shards::{
    HashesRequest, Inventory, MAX_STRIPES, ShardHashes, StripesRequest, UnverifiedRequest,
};
pub use snapshot::{SnapshotAnswer, SnapshotRequest};
pub use trash::{TrashAnswer, TrashRequest};
pub use writes::{
    Freeze, Frozen, Garbage, LastVote, LastVoteRequest, MAX_PINS, MAX_REQUEST_BYTES, Submission,
    Submitted, WriteRequest,
};

use crate::model::horizon::{BeyondHorizon, Horizon};
use crate::model::ids::{BlobId, NodeId};
use crate::model::member::{Member, Suspicion};
use crate::model::record::{Record, is_within_limits};
use crate::model::version::Malformed;

/// Largest body of a peer's message, in bytes: a page of records and the largest single record fit,
/// and so does a slot with five versions that have the longest lists.
pub const MAX_BODY: usize = 16 << 20;
const _: () = assert!(
    crate::model::grant::ledger::MAX_SIZE + 1024 <= MAX_BODY,
    "a ledger and its envelope fit into a call"
);
/// Most records in one message.
pub const MAX_RECORDS: usize = 512;
/// Most versions in the records of one message. Records that fill [`RECORDS_BUDGET`], and one more
/// record, have fewer.
const MAX_VERSIONS_SENT: usize = 4096;
/// Records are added to a message until they take about this many bytes. A client's write may have
/// to wait while a node handles such a message.
pub const RECORDS_BUDGET: usize = 256 << 10;
/// Most records in one page of a snapshot: what a core merges in some milliseconds.
pub const SNAPSHOT_PAGE: usize = 1024;
/// Most items in one answer.
pub const MAX_ITEMS: usize = 4096;
/// How many cells the answer to an exchange carries. Twelve differences usually decode from them,
/// and they cost 1.1 KB.
pub const FIRST_CELLS: usize = 32;
/// Most cells in one answer: 1.1 MB.
pub const MAX_CELLS_SENT: usize = 32_768;
/// Most members in one message.
pub const MAX_MEMBERS: usize = 10_000;
/// Most claims, and most suspicions, among the rumors of one message.
pub const MAX_FRESH_MEMBERS: usize = 256;
/// Timeout of a small call, its answer included: a heartbeat, a question, a registration.
pub const SMALL_CALL: Duration = Duration::from_secs(3);
/// Timeout of a call that carries records, items or members. A guess: the largest body at 140 kB/s.
pub const BULK_CALL: Duration = Duration::from_secs(30);
/// The timeout of a request for a callback, which includes the callback.
pub const CALLBACK: Duration = Duration::from_secs(6);
/// Most acks in one message.
pub const MAX_ACKS: usize = 1024;

/// The envelope around every message, which identifies its sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope<T> {
    /// Protocol version.
    #[serde(rename = "v")]
    pub version: u32,
    /// Cluster name.
    #[serde(rename = "c")]
    pub cluster: String,
    /// The sender's open network, in a request of the core. Release 0.1.0 does not send it.
    #[serde(rename = "w", default, skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkTag>,
    /// Sender. A request between nodes does not name it, because the connection identifies the
    /// caller.
    #[serde(
        rename = "n",
        default = "no_sender",
        skip_serializing_if = "is_no_sender"
    )]
    pub sender: NodeId,
    /// Incarnation of the sender.
    #[serde(rename = "i")]
    pub incarnation: u64,
    /// The message.
    #[serde(rename = "b")]
    pub body: T,
}

fn no_sender() -> NodeId {
    NodeId(uuid::Uuid::nil())
}

fn is_no_sender(node: &NodeId) -> bool {
    node.0.is_nil()
}

impl<T> Envelope<T> {
    /// Returns the envelope without the id of its sender.
    pub fn unnamed(self) -> Self {
        Self {
            sender: no_sender(),
            ..self
        }
    }
}

impl Envelope<()> {
    /// Wraps `body` in a copy of this envelope.
    pub fn saying<T>(&self, body: T) -> Envelope<T> {
        Envelope {
            version: self.version,
            cluster: self.cluster.clone(),
            network: self.network,
            sender: self.sender,
            incarnation: self.incarnation,
            body,
        }
    }
}

impl<T: Rules> Envelope<T> {
    /// Checks the bounds, and the rules of records, members and messages. The receiver must ignore
    /// a message that fails.
    pub fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        horizon.counts([self.incarnation])?;
        self.body.validate(horizon)
    }
}

/// The head of an [`Envelope`] alone. It is read first, so that a message of another cluster or
/// version is recognised whatever its body.
#[derive(Debug, Clone, Deserialize)]
pub struct EnvelopeHead {
    /// Protocol version.
    #[serde(rename = "v")]
    pub version: u32,
    /// Cluster name.
    #[serde(rename = "c")]
    pub cluster: String,
}

/// A record with its GUID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordEntry {
    /// The GUID.
    pub id: BlobId,
    /// The live versions.
    pub versions: Record,
}

/// Fresh records, and news about members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rumors {
    /// The records.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<RecordEntry>,
    /// Versions for which the sender wants an ack.
    #[serde(default, skip_serializing_if = "Vec::is_empty", rename = "receipts")]
    pub acks: Vec<Ack>,
    /// Members that are new, moved, came back, died, left or were forgotten.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Member>,
    /// Members that do not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspicions: Vec<Suspicion>,
}

/// Pushes records for read-after-write consistency. The receiver answers when it can serve them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Show {
    /// The records.
    pub records: Vec<RecordEntry>,
}

/// The validation of a message that has been parsed.
pub trait Rules {
    /// Checks the numbers against the horizon, and all other rules.
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        Ok(())
    }
}

impl Rules for Taken {}

/// An answer that only says that the message was accepted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {}

/// Why a node rejects the body of a well-formed envelope.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// A record breaks a rule.
    #[error("{0}")]
    Record(#[from] Malformed),
    /// A member breaks a rule.
    #[error("{0}")]
    Member(#[from] crate::model::member::MemberError),
    /// A message of the log breaks a rule.
    #[error("{0}")]
    Log(#[from] crate::log::message::MessageError),
    /// A number that no node can have reached.
    #[error("{0}")]
    Number(#[from] BeyondHorizon),
    /// A list has more entries than its bound, or not as many as it must.
    #[error("a list in the message has an invalid length (found {found} entries, allowed {bound})")]
    TooMany {
        /// Entries found.
        found: usize,
        /// The bound.
        bound: usize,
    },
    /// A list or range is out of order.
    #[error("a list or range in the message is not in ascending order")]
    Unordered,
    /// A ledger is beyond its limits.
    #[error("the list of access keys is too long, or one of its keys is malformed")]
    Ledger,
}

/// Fails if a length exceeds its bound.
fn at_most(found: usize, bound: usize) -> Result<(), BodyError> {
    if found <= bound {
        Ok(())
    } else {
        Err(BodyError::TooMany { found, bound })
    }
}

/// Checks that a message has at most `bound` records, and that each is well-formed, belongs under
/// its GUID, and is within the size limits.
fn validate_entries(
    entries: &[RecordEntry],
    bound: usize,
    horizon: Horizon,
) -> Result<(), BodyError> {
    at_most(entries.len(), bound)?;
    let version_count = entries
        .iter()
        .map(|entry| entry.versions.versions().len())
        .sum();
    at_most(version_count, MAX_VERSIONS_SENT)?;

    for entry in entries {
        let record = &entry.versions;
        record.validate(horizon)?;
        for version in record.versions() {
            version.content.fits(entry.id).map_err(Malformed::from)?;
        }
        if !is_within_limits(record.versions(), 0) {
            return Err(Malformed::RecordTooLarge.into());
        }
    }
    Ok(())
}

impl Rules for Show {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        validate_entries(&self.records, MAX_RECORDS, horizon)
    }
}

impl Rules for Rumors {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        at_most(self.acks.len(), MAX_ACKS)?;
        members::validate_members(&self.members, MAX_FRESH_MEMBERS, horizon)?;
        at_most(self.suspicions.len(), MAX_FRESH_MEMBERS)?;
        let incarnations = self
            .suspicions
            .iter()
            .map(|suspicion| suspicion.incarnation);
        horizon.counts(incarnations)?;
        validate_entries(&self.records, MAX_RECORDS, horizon)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::horizon;
    use crate::model::item::sketch::{Cell, MAX_CELLS};
    use crate::model::item::{Item, KeyHash, StateHash};
    use crate::model::summary::{PARTITIONS, Root};

    fn envelope<T>(body: T) -> Envelope<T> {
        let sender = NodeId::from_public_key(&[1; 32]);
        Envelope {
            version: VERSION,
            cluster: "gossip-cdn".into(),
            network: None,
            sender,
            incarnation: 1_000,
            body,
        }
    }

    #[test]
    fn an_idle_exchange_is_small_and_reads_back() {
        let mut digest = envelope(Digest {
            root: Root {
                sum: u128::MAX,
                count: 10_000_000,
            },
            members: 7,
            log: Some(u64::MAX),
            occupied: false,
            visit: None,
        });
        digest.network = Some(NetworkTag::of(uuid::Uuid::max()));
        let json = serde_json::to_string(&digest).expect("serialises");
        assert!(json.len() <= 200, "{json}");
        assert_eq!(
            serde_json::from_str::<Envelope<Digest>>(&json).expect("reads"),
            digest
        );
        let answer = serde_json::to_string(&envelope(Compared::default())).expect("serialises");
        assert!(answer.len() <= 90, "{answer}");
    }

    #[test]
    fn packed_lists_read_back_and_hostile_ones_are_refused() {
        let items = vec![
            Item {
                key: KeyHash(1),
                state: StateHash(2),
            },
            Item {
                key: KeyHash(u64::MAX),
                state: StateHash(0),
            },
        ];
        let items = ItemsAnswer {
            items,
            next: Some(9),
            complete: None,
        };
        let json = serde_json::to_string(&items).expect("serialises");
        assert_eq!(
            serde_json::from_str::<ItemsAnswer>(&json).expect("reads"),
            items
        );
        let cells = CellsAnswer {
            cells: vec![
                Cell {
                    items: u128::MAX - 5,
                    checks: 7,
                    count: 0xff01,
                },
                Cell::default(),
            ],
        };
        let json = serde_json::to_string(&cells).expect("serialises");
        assert_eq!(
            serde_json::from_str::<CellsAnswer>(&json).expect("reads"),
            cells
        );
        let roots = PartitionsAnswer {
            roots: vec![
                Root {
                    sum: 1 << 100,
                    count: 3
                };
                PARTITIONS
            ],
            complete: None,
        };
        let json = serde_json::to_string(&roots).expect("serialises");
        assert_eq!(
            serde_json::from_str::<PartitionsAnswer>(&json).expect("reads"),
            roots
        );
        for hostile in [
            r#"{"items":"é"}"#,
            r#"{"items":"AAAA"}"#,
            r#"{"items":"AAAAAAAAAAAAAAAAAAAAAA=="}"#,
            r#"{"items":5}"#,
        ] {
            assert!(
                serde_json::from_str::<ItemsAnswer>(hostile).is_err(),
                "{hostile}"
            );
        }
    }

    #[test]
    fn what_exceeds_its_bound_or_is_out_of_order_is_refused() {
        let bad = |request: Request| {
            assert!(
                envelope(request.clone()).validate(horizon()).is_err(),
                "{request:?}"
            )
        };
        let cells = |from, to| {
            Request::Cells(CellsRequest {
                sketch: 1,
                from,
                to,
            })
        };
        bad(cells(5, 5));
        bad(cells(5, MAX_CELLS + 1));
        assert_eq!(envelope(cells(0, MAX_CELLS)).validate(horizon()), Ok(()));
        let sketches = |partitions: &[u8], cells| {
            Request::Sketches(SketchesRequest {
                partitions: partitions.to_vec(),
                cells,
            })
        };
        bad(sketches(&[2, 1], 1));
        bad(sketches(&[1, 1], 1));
        bad(sketches(&[1], 0));
        bad(sketches(&[1], MAX_CELLS + 1));
        bad(sketches(&(0..=u8::MAX).collect::<Vec<_>>(), 129));
        let bad = |answer: Answer| {
            assert!(
                envelope(answer.clone()).validate(horizon()).is_err(),
                "{answer:?}"
            )
        };
        bad(Answer::Partitions(PartitionsAnswer {
            roots: vec![],
            complete: None,
        }));
        bad(Answer::Items(ItemsAnswer {
            items: vec![Item::from_bits(2), Item::from_bits(1)],
            next: None,
            complete: None,
        }));
        bad(Answer::Exchange(Compared {
            cells: vec![Cell::default(); FIRST_CELLS],
            ..Compared::default()
        }));
        bad(Answer::Exchange(Compared {
            root: Some(Root::default()),
            sketch: Some(1),
            ..Compared::default()
        }));
    }
}
