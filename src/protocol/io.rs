//! The input and output types through which the runtime, or the simulator, drives the protocol
//! core.
//!
//! The core requests a call, a disk write (persist) or a download with an [`Output`] that has an
//! id. The runtime later reports the result with an [`Input`] that has the same id.

mod counters;
mod scan;
mod writes;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

pub use self::counters::Counters;
pub use self::scan::Scan;
pub(crate) use self::scan::{PeerSketches, SCAN_PAGE, ScanPurpose};
pub use self::writes::{Barrier, RecoverError, Unavailable, Write, WriteError, Written};
use crate::calls::{ClientCall, OwnCall, PeerCall, PersistId, Target, TransferId};
use crate::log::chain::Fork;
use crate::log::conflict::Conflict;
use crate::log::disk::{Founding, Order, Place};
use crate::log::epoch::Epoch;
use crate::log::message::{Body, Channel, MessageId};
use crate::log::outcome::PinChange;
use crate::log::replica::Full;
use crate::log::transaction::Transaction;
use crate::model::admission::{Expulsion, NotAdmitted};
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::grant::ledger::{Ledger, LedgerChange, LedgerError};
use crate::model::ids::{BlobId, ContentHash, NetworkId, NodeId};
use crate::model::item::sketch::Cell;
use crate::model::item::{RecordKey, StateHash};
use crate::model::layout::code::{Piece, Shard};
use crate::model::layout::retention::KeepingChange;
use crate::model::layout::{CopyCounts, Layout, LayoutChange, LayoutError};
use crate::model::member::{Member, MemberState, Reachability};
use crate::model::record::Record;
use crate::model::record::floors::Floors;
use crate::model::summary::Root;
use crate::model::time::{TimeMemory, WallTime};
use crate::model::version::VersionId;
use crate::store::Missing;
use crate::wire::{Ack, Answer, Envelope, Heartbeat, Incompatible, Introduction, Join, Request};

/// An event that the runtime passes to the core.
#[derive(Debug, Clone)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// A client sends a command.
    Command(ClientCall, Command),
    /// A peer sends a request. Its sender is the id made from the key that the peer has shown.
    Request(PeerCall, Envelope<Request>),
    /// A peer answered a call, or the call failed.
    Answered(OwnCall, Result<Envelope<Answer>, CallError>),
    /// A bootstrap node answered, or the call failed.
    Joined(OwnCall, Result<Introduction, CallError>),
    /// A persist is durable, or has failed.
    Persisted(PersistId, Result<(), StoreError>),
    /// A transfer ended: for each block, whether it is here durably now.
    Fetched(TransferId, Vec<(ContentHash, Result<(), FetchError>)>),
    /// The copies of an [`Output::Inspect`] have been read, and these are intact.
    Inspected(Inquirer, Vec<ContentHash>),
    /// An [`Output::Scan`] has ended with the result of [`Scan::run`].
    Scanned(Box<Scan>, Result<Vec<Cell>, StoreError>),
    /// A datagram came over the local network, from any sender.
    Datagram(Vec<u8>),
}

/// An action that the core asks the runtime to perform.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// Call another node, and send the bytes of [`Request::pieces`] along; report with
    /// [`Input::Answered`].
    Call(OwnCall, Target, Envelope<Request>),
    /// Register with a bootstrap node at that address; report with [`Input::Joined`].
    Join(OwnCall, String, Envelope<Join>),
    /// Answer a peer.
    Answer(PeerCall, Result<Envelope<Answer>, Refusal>),
    /// Answer a client.
    Reply(ClientCall, Reply),
    /// Make this durable; report with [`Input::Persisted`].
    Persist(Persist),
    /// Fetch blocks from a holder, verify them, make them durable; report with
    /// [`Input::Fetched`].
    Fetch(Fetch),
    /// Get a shard by a [`crate::placement::recipe::Recipe`]; report with [`Input::Fetched`], under
    /// the block's hash.
    FetchShard(ShardFetch),
    /// Store a piece of an upload, so that it is durable with the next persist at the latest;
    /// report with [`Input::Fetched`], under the block's hash.
    Store(PieceToStore),
    /// Let a throttled transfer go on at full speed, if it still runs.
    Hurry(TransferId),
    /// Read every byte of these copies for a handoff; report with [`Input::Inspected`].
    Inspect(Inquirer, Vec<ContentHash>),
    /// Call [`Scan::run`] on another thread; report with [`Input::Scanned`].
    Scan(Box<Scan>),
    /// Send this to all nodes on the local network, as JSON.
    Heartbeat(Heartbeat),
    /// Something for logs and metrics.
    Event(Event),
    /// This core has stopped because its store failed. Build a new core from the store.
    Stop(StoreError),
    /// This core has stopped because another node has its key. Make a new key durable, and then
    /// build a new core with that key from the store.
    IdentityTaken(Conflict),
}

/// Outputs, in the order in which the runtime must perform them.
pub type Outbox = Vec<Output>;

/// Why a call brought no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallError {
    /// No connection, or no answer in time.
    Unreachable,
    /// Another node than the called one is at that address. It has not got the message.
    AnotherNode(NodeId),
    /// The node is there but asks the caller to come back later.
    Busy,
    /// The node refused, for example because it belongs to another cluster.
    Refused(String),
    /// The node belongs to another open network, or only one of the two belongs to any.
    OtherNetwork,
    /// The node's protocol version does not work with this node's.
    Incompatible(Incompatible),
    /// The node sent something that is not an answer.
    Malformed(String),
}

/// Why this node refuses a peer's request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The sender belongs to another cluster.
    #[error("this node belongs to the cluster {ours:?}, but the message is for {theirs:?}")]
    OtherCluster {
        /// This node's cluster.
        ours: String,
        /// The sender's cluster.
        theirs: String,
    },
    /// The sender belongs to another open network, or only one of the two belongs to any.
    #[error("the sender and this node do not belong to the same network")]
    OtherNetwork,
    /// The sender's protocol version does not work with this node's.
    #[error(transparent)]
    Incompatible(Incompatible),
    /// The body of the request breaks a rule.
    #[error("{0}")]
    Malformed(String),
    /// This node already serves as many peers as it can at once.
    #[error("this node is busy with other peers; retry in {retry_after} s")]
    Busy {
        /// The peer may come back after so many seconds.
        retry_after: u32,
    },
    /// The core has ended, and the runtime is about to build a new one.
    #[error("this node (cluster {cluster:?}) temporarily cannot read or write its store")]
    Stopped {
        /// This node's cluster.
        cluster: String,
    },
    /// The request claims to come from this node itself.
    #[error("the sender of the message has the same node id as the receiver")]
    FromSelf,
    /// The network is closed, and the sender does not belong to it.
    #[error(transparent)]
    NotAdmitted(#[from] NotAdmitted),
}

/// One atomic change of the durable state.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Persist {
    /// Its number.
    pub id: PersistId,
    /// Records to replace. An empty one is removed.
    pub records: Vec<RecordChange>,
    /// The present time, if these records lose versions only because other nodes lack them. The
    /// store keeps those in its trash, even if that is off.
    pub dropped_at: Option<WallTime>,
    /// The floors, if they changed.
    pub floors: Option<Floors>,
    /// Members to replace.
    pub members: Vec<Member>,
    /// This node's incarnation, if it grew.
    pub incarnation: Option<u64>,
    /// The addresses that operators introduced and that never answered yet, if they changed.
    pub contacts: Option<Vec<String>>,
    /// The whole layout, if it changed.
    pub layout: Option<Box<Layout>>,
    /// Changes of what this node keeps.
    pub keeping: Vec<(ContentHash, KeepingChange)>,
    /// The whole ledger of access keys, if it changed.
    pub ledger: Option<Arc<Ledger>>,
    /// What this node remembers of the time, if it is to be replaced.
    pub time: Option<Box<TimeMemory>>,
    /// Changes of the log, in this order.
    pub log: Vec<crate::log::disk::LogChange>,
    /// Changes of the pins that keep the bytes of undecided writes, in this order.
    pub pins: Vec<PinChange>,
    /// Nothing waits for this persist alone. It may go to the disk some milliseconds later,
    /// together with the next ones.
    pub may_wait: bool,
}

impl Persist {
    /// Returns the blocks for which this adds a pin.
    pub fn newly_pinned(&self) -> impl Iterator<Item = ContentHash> {
        self.pins.iter().filter_map(|change| match change {
            PinChange::Add(pin) => Some(pin.hash),
            PinChange::Remove(..) => None,
        })
    }

    /// Returns the blocks that this declares as kept.
    pub fn newly_kept(&self) -> impl Iterator<Item = ContentHash> {
        let kept = self
            .keeping
            .iter()
            .filter(|(_, change)| *change == KeepingChange::Keep);
        kept.map(|(hash, _)| *hash)
    }
}

/// The new state of one record.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordChange {
    /// The key of the record.
    pub key: RecordKey,
    /// Its versions.
    pub record: Record,
    /// The hash of the versions. The store keeps it beside them, so that a scan of items reads no
    /// record.
    pub state: StateHash,
}

/// Blocks to fetch from one holder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// Its number.
    pub transfer: TransferId,
    /// The holder.
    pub from: Target,
    /// What to fetch: one block of any size, or several small ones.
    pub wants: Vec<Missing>,
    /// Those of them that become cache, because only readers want them.
    pub cache: Vec<ContentHash>,
    /// If the transfer is throttled: the bytes a second that all throttled transfers may take
    /// together.
    pub rate: Option<NonZeroU64>,
    /// Where to look for shards if the holder has only a shard, the likeliest node first.
    pub shard_holders: Vec<Target>,
}

/// A piece of a staged block ([`Write::is_staged`]) that this node has to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PieceToStore {
    /// Its number.
    pub transfer: TransferId,
    /// The block.
    pub block: Block,
    /// The piece.
    pub piece: Piece,
}

/// A shard that this node has to keep.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardFetch {
    /// Its number.
    pub transfer: TransferId,
    /// The block.
    pub block: Block,
    /// The shard.
    pub shard: Shard,
    /// The nodes of the founder that may have pieces of the block, the likeliest first.
    pub holders: Vec<Target>,
}

/// The node that waits for an inspection of pieces, because a handoff relies on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Inquirer {
    /// The peer that made this call.
    Peer(PeerCall),
    /// This node, for its question with that number.
    Own(u64),
}

/// Why a fetch of a block failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FetchError {
    /// The holder does not have it.
    Absent,
    /// The holder does not answer, or went silent midway.
    Unreachable,
    /// The holder is overloaded, or refuses. Both are signs of life.
    Busy,
    /// The bytes do not match the hash. This counts as misbehaviour.
    WrongBytes,
    /// The bytes ended early. This is misbehaviour, though a holder that is killed midway looks the
    /// same.
    ShortBody,
    /// This node could not store the block.
    Local,
}

/// Which nodes a count of copies asks, and when it ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Counting {
    /// It waits for every member that was asked.
    #[default]
    All,
    /// It asks only the nodes that could hold a pin, and ends as soon as every block has two
    /// copies.
    UntilSecondCopy,
}

/// The commands of clients.
#[derive(Debug, Clone)]
#[expect(
    clippy::large_enum_variant,
    reason = "most commands are writes, so a box would only add an allocation"
)]
pub enum Command {
    /// Write, delete or restore a blob.
    Write(Write),
    /// Wait until this node's store has every ordered write that was acknowledged anywhere before
    /// now.
    Barrier(Barrier),
    /// Found the next timeline with the live trusted nodes, because a majority of the voters is
    /// lost for good. The caller has checked that [`Barrier::Quorum`] fails.
    Recover,
    /// Wait until the live members that this node trusts serve its record of the blob, for a second
    /// at most.
    MakeVisible(BlobId),
    /// Wait until this version, which is durable here, is durable on a second node too, if a live
    /// node would keep it.
    Replicate(Ack),
    /// Fetch this block now, because a reader waits for it.
    Want(Missing),
    /// Check in a repair round whether this node has to keep this block, which an upload has stored
    /// without writing a record.
    Reconsider(ContentHash),
    /// List the nodes that hold the winner's block durably.
    Holders(BlobId),
    /// Count the kept copies of at most [`crate::wire::MAX_COUNTED`] blocks.
    Count(Vec<Missing>, Counting),
    /// Change the settings of the network, or drain this node.
    Layout(LayoutChange),
    /// Contact the node at that address.
    Introduce(String),
    /// Contact the member with this claim, which a listed peer has shown. Unlike an introduction,
    /// this vouches for nothing.
    Meet(Box<Member>),
    /// Issue, revoke or charge an access key.
    Ledger(LedgerChange),
    /// Add a message to the history.
    Say(Say),
    /// Leave this node's log and join that one, to which another node belongs.
    AdoptLog(uuid::Uuid),
    /// Forget that member, which is dead or has left, because it will not come back.
    Forget(NodeId),
    /// Expel a member from this closed network, whatever its state, or all nodes of its owner.
    Expel(NodeId, Expulsion, Majority),
    /// The operator says that this is the time. End this node's doubt, if the voters have that
    /// time.
    ConfirmTime(WallTime),
    /// This node is about to stop, so no client waits for other nodes any more. A client that waits
    /// for copies or a delivery gets an answer that says how far its request has come.
    Conclude,
    /// Leave the network, because this node stops.
    Leave,
}

/// A message for the log.
#[derive(Debug, Clone)]
pub struct Say {
    /// How it is ordered among others.
    pub channel: Channel,
    /// Media type of its body.
    pub media_type: String,
    /// Its body, at most [`crate::log::message::MAX_BODY`] bytes.
    pub body: Body,
    /// How long the client waits until the message is delivered here; `None` if it does not wait.
    pub wait: Option<Duration>,
}

/// The result of sending a message, which is now durable on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Said {
    /// Its id.
    pub id: MessageId,
    /// The progress of its delivery.
    pub standing: Standing,
}

/// The progress of a message's delivery, at the node that has accepted the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It waits to be delivered.
    Pending,
    /// Its place in the common order is final: a majority has the decision on disk, and this node
    /// has everything before it. The delivery is on its way to this node's disk; a client that
    /// reads the history from now on waits for that.
    Ordered(Order),
    /// It is delivered, durably.
    Delivered(Place),
}

/// Why a message was not accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SayError {
    /// Too many messages wait to be delivered, or the node is joining a log.
    Full(Full),
    /// The node is giving up its key, because another node has it too. It does not have a new one
    /// yet.
    KeyTaken,
    /// The disk failed.
    Store(StoreError),
}

/// Why another log was not adopted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdoptError {
    /// This node has met no node of that log.
    Unknown,
    /// This node belongs to it already.
    Current,
    /// This node belonged to it before.
    Left,
    /// The node is giving up its key, because another node has it too. It does not have a new one
    /// yet.
    KeyTaken,
    /// The disk failed.
    Store(StoreError),
}

/// Answers to clients.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// To [`Command::Write`].
    Write(Result<Written, WriteError>),
    /// To [`Command::Barrier`]: [`Counters::early_versions`] when the barrier began.
    Barrier(Result<u64, Unavailable>),
    /// To [`Command::Recover`]: this node belongs to that new log, durably.
    Recover(Result<Founding, RecoverError>),
    /// To [`Command::MakeVisible`]: whether all those members have confirmed in time that they
    /// serve the record.
    Visible(bool),
    /// To [`Command::Reconsider`], at once.
    Reconsidering,
    /// To [`Command::Replicate`]: on how many nodes the version is known to be durable; `None` if a
    /// live node would keep it, but none has confirmed a copy in time.
    Replicated(Option<usize>),
    /// To [`Command::Want`]: the block is here durably, or no holder could be reached.
    Want(Result<(), NoHolder>),
    /// To [`Command::Holders`]; `None` if the blob has no block.
    Holders(Option<Holders>),
    /// To [`Command::Count`]; `None` if the node stops.
    Count(Option<CopyCounts>),
    /// To [`Command::Layout`]. The change is durable here.
    Layout(Result<(), LayoutError>),
    /// To [`Command::Introduce`] and [`Command::Meet`].
    Introduce(Result<Member, CallError>),
    /// To [`Command::Ledger`]. A new key or a revocation is durable on this node, and is being sent
    /// to the others.
    Ledger(Result<(), LedgerError>),
    /// To [`Command::Say`].
    Say(Result<Said, SayError>),
    /// To [`Command::AdoptLog`]: done, durably.
    AdoptLog(Result<Founding, AdoptError>),
    /// To [`Command::Forget`] and [`Command::Expel`]: the new claim, durable here, which now
    /// spreads.
    Forget(Result<Member, ForgetError>),
    /// To [`Command::ConfirmTime`]: whether there was a doubt. Its end is durable.
    ConfirmTime(Result<bool, ConfirmTimeError>),
    /// To [`Command::Conclude`].
    Concluded,
    /// To [`Command::Leave`].
    Left,
}

/// No holder of a block could be reached for now; the search goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoHolder;

/// Why a time was not confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfirmTimeError {
    /// Too few voters answer, or the clocks of the running nodes still disagree.
    NoAgreement,
    /// The voters have this other time.
    OtherTime(WallTime),
    /// The core has ended.
    Stopped,
}

/// What an expulsion may do to the majority of the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Majority {
    /// A live voter first gets time to give up its vote. The expulsion is refused if it would still
    /// leave no majority.
    MustRemain,
    /// The expulsion takes effect at once.
    MayEnd,
}

/// Why a member was not forgotten.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForgetError {
    /// No member of that id is known.
    Unknown,
    /// It is this node.
    Myself,
    /// It is alive or suspect. Only a member that is dead or has left can be forgotten.
    Live,
    /// It belongs to another owner, and this node's is not the founder.
    OtherOwner,
    /// Without it, the live voters would be no majority.
    EndsMajority,
    /// The disk failed.
    Store(StoreError),
}

/// The holders of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holders {
    /// The winning version of the blob.
    pub version: VersionId,
    /// The nodes that said they hold it, this one included if it does.
    pub holders: Vec<Member>,
    /// How many members were asked.
    pub asked: usize,
    /// How many live members there are, this one included.
    pub members: usize,
}

/// The status of a node.
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    /// Its identity.
    pub id: NodeId,
    /// Its cluster.
    pub cluster: String,
    /// Its incarnation.
    pub incarnation: u64,
    /// Root of the record set; the count includes tombstones.
    pub root: Root,
    /// Bytes of all blocks here.
    pub block_bytes: u64,
    /// Missing blocks that this node has queued; the store may name more.
    pub wanted: usize,
    /// Live members that have answered this node, and this node itself.
    pub live_members: usize,
    /// Lifeguard's local health multiplier: the factor by which this node lengthens its timeouts
    /// while it is slow itself. It is 1 for a healthy node, and at most 8.
    pub local_health: u32,
    /// The reason with which another node has last refused this node; `None` once a node has
    /// answered.
    pub refused: Option<String>,
    /// The addresses that have recently refused this node, and why. The rest of the network may
    /// accept it.
    pub refusals: BTreeMap<String, String>,
    /// The members whose protocol version did not work with this node's at their last response, and
    /// that version.
    pub incompatible: BTreeMap<NodeId, u32>,
    /// The addresses that members of another closed network have claimed in recent calls, while
    /// this node was the only node of a network that it founded. They cannot be verified.
    pub foreign_callers: Vec<String>,
    /// Whether other members can call it.
    pub reachability: Reachability,
    /// The live members that cannot call it at its address.
    pub blocked_callers: Vec<NodeId>,
    /// The addresses of members without relays that have recently asked for a callback, and that it
    /// could not call.
    pub uncallable: Vec<String>,
    /// Its bootstrap nodes, and whether the last registration there succeeded; `None` before the
    /// first one ended.
    pub bootstraps: BTreeMap<String, Option<bool>>,
    /// Counters since the start.
    pub counters: Counters,
    /// The log.
    pub log: LogStatus,
    /// What this node knows of the network's time.
    pub time: crate::NetworkTime,
    /// See [`crate::Node::wrong_clocks`].
    pub wrong_clocks: BTreeMap<NodeId, i64>,
    /// Misbehaviour by sender and kind.
    pub misbehaviour: BTreeMap<(NodeId, Misbehaviour), u64>,
}

/// Another open network, with which a node exchanges nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherNetwork {
    /// Its log, whose ancestor is the id of the network.
    pub founding: Founding,
    /// The address of one of its nodes.
    pub address: String,
    /// How many nodes it has.
    pub nodes: usize,
    /// Whether it is the larger of the two. Of two with the same number of nodes, that is the one
    /// with the smaller id, so both sides agree.
    pub is_larger: bool,
}

/// The status of a node's log.
#[derive(Debug, Clone, PartialEq)]
pub struct LogStatus {
    /// The log that this node belongs to; `None` before it joined any.
    pub founding: Option<Founding>,
    /// Other logs that this node met. Neither they nor this node's log yields.
    pub apart: Vec<Founding>,
    /// The other open networks that this node has met lately, each once.
    pub other_networks: Vec<OtherNetwork>,
    /// The network that this node is to merge into, until it has joined it.
    pub pending_merge: Option<NetworkId>,
    /// Live nodes of this log that have another batch in a slot.
    pub forks: Vec<Fork>,
    /// The voters.
    pub epoch: Epoch,
    /// The node whose ballot this node follows.
    pub leader: Option<NodeId>,
    /// The last slot decided here.
    pub slot: u64,
    /// Messages delivered here.
    pub delivered: u64,
    /// Ordered messages among them.
    pub number: u64,
    /// Messages known here but not delivered yet.
    pub pending: usize,
    /// Whether this node has everything that a majority of the voters had.
    pub synchronised: bool,
    /// Whether the records may lack ordered writes, until this node has compared them with another
    /// node's.
    pub lacks_records: bool,
    /// Whether it has looked in vain for a node that is complete. Only a recovery helps if none
    /// returns.
    pub has_no_source: bool,
    /// Whether a trusted node belongs to another log that takes precedence. Ordered requests are
    /// then refused.
    pub is_superseded: bool,
    /// Whether the disk has room to apply further slots.
    pub has_room: bool,
    /// The present period of ordered writes.
    pub period: u64,
    /// About how many bytes of the log of writes this node keeps.
    pub tail_bytes: u64,
    /// How many blocks this node keeps for writes that are not decided.
    pub pins: usize,
    /// The transaction under way.
    pub transaction: Transaction,
    /// When the transaction entered its present state, by the current wall clock.
    pub since: WallTime,
}

/// A member as shown to users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberView {
    /// The claim that this node holds.
    pub member: Member,
    /// Whether it is this node.
    pub is_self: bool,
    /// How long ago it was last heard; `None` if never since the start.
    pub last_heard: Option<Duration>,
}

/// The kinds of misbehaviour of peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Misbehaviour {
    /// A message that breaks a rule.
    Malformed,
    /// Block bytes that do not match their hash.
    WrongBytes,
    /// Block bytes that ended early.
    ShortBody,
    /// A message of another cluster or protocol version.
    Foreign,
}

impl Misbehaviour {
    /// All kinds.
    pub const ALL: [Self; 4] = [
        Self::Malformed,
        Self::WrongBytes,
        Self::ShortBody,
        Self::Foreign,
    ];

    /// Its name in JSON and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::WrongBytes => "wrong_bytes",
            Self::ShortBody => "short_body",
            Self::Foreign => "foreign",
        }
    }
}

/// An event for logs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node believes a member to be in another state, or the member is new.
    MemberChanged(NodeId, MemberState),
    /// This node found concurrent versions of a blob.
    Conflict(BlobId),
    /// A peer misbehaved.
    Misbehaved(NodeId, Misbehaviour, String),
    /// Others believed this node suspect, dead or gone, so it raised its incarnation.
    Refuted(u64),
    /// This node announces these relays from now on.
    RelaysChanged(Vec<NodeId>),
    /// This node has become unreachable, or is no longer unreachable.
    Reachability(Reachability),
    /// No holder could provide the block so far.
    NoHolder(ContentHash),
    /// The node at that address refuses to exchange members, for that reason.
    NotTaken(String, String),
    /// The node at that address does not answer this node, which has yet to meet a member of its
    /// closed network.
    EntranceSilent(String),
    /// A member of another closed network, which claims that address, has called this lone founder.
    ForeignCaller(String),
    /// This node was expelled from its closed network.
    Expelled,
    /// The second node has answered at the first node's address.
    AddressTaken(NodeId, NodeId),
    /// A message of the log was delivered, durably.
    Delivered(Place),
    /// This node belongs to that log now.
    LogJoined(Founding),
    /// That node belongs to another log, and the two have not become one by themselves.
    LogsApart(NodeId, Founding),
    /// This node has met another open network, and stays in its own.
    OtherNetwork(OtherNetwork),
    /// This node has found a peer with a different batch in some slot, or has learned more about
    /// that fork.
    LogForked(Fork),
    /// A recovery has found no complete survivor with the greatest floor, so deleted objects may
    /// return.
    FloorLost,
    /// A member's heartbeats have stopped, so this node calls it at once.
    Silent(NodeId),
}
