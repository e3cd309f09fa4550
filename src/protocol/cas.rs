//! Conditional writes: compare-and-swap (CAS) on a blob, decided through the consensus log (proposal 0026).
//!
//! When several clients race to take a lock with `If-None-Match: *`, exactly one succeeds. A node evaluates the
//! client's precondition against its own copy of the blob's metadata. That copy may be stale, so the node does not
//! apply the write directly, but appends it to the log as a proposal (`propose`). When the proposal is delivered, every
//! node compares it with the blob's last conditional write and reaches the same decision (`decide`).
//!
//! 1. A write succeeds if and only if the proposing node had seen the blob's last successful conditional write. So each
//!    successful write supersedes the previous one.
//! 2. In vector clocks, a conditional write counts as written by the log itself, which has its own node id
//!    ([`NodeId::of_history`]). Only successful conditional writes advance the entry for that id.
//! 3. A request with an idempotency key is decided once. Every retry receives the same answer, at any node.
//! 4. A decision depends only on earlier messages in the log. It never depends on records, members or clocks, which can
//!    differ between nodes.

mod decide;
mod propose;
pub mod write;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::rngs::ChaCha8Rng;

use self::propose::Writer;
use self::write::ConditionalWrite;
use crate::history::message::{Body, Channel, INTERNAL_MEDIA_TYPE, MessageId};
use crate::history::replica::{self, Replica, World};
use crate::io::{Output, WriteError, Written};
use crate::membership::Membership;
use crate::model::admission::Credentials;
use crate::model::calls::{ClientCall, PersistId};
use crate::model::condition::{Decision, Subject};
use crate::model::ids::{NodeId, PublicKey};
use crate::model::item::RecordKey;
use crate::model::record::Record;
use crate::model::stamp::HybridClock;
use crate::model::time::Now;
use crate::store::Store;
use crate::sync::records::Records;

/// The state machine that proposes and decides conditional writes. At most [`propose::MAX_WAITING`] clients wait in it.
#[derive(Debug, Default)]
pub(crate) struct Cas {
    /// Clients that wait for the history to be ready, or for another write of their blob.
    queued: VecDeque<Writer>,
    /// Clients that wait for the delivery of their message.
    sent: BTreeMap<MessageId, (Writer, ConditionalWrite)>,
    /// Clients that wait until that persist has saved the decision of that history.
    decided: VecDeque<(PersistId, Writer, NodeId, Option<Decision>)>,
    /// The decisions on their way to the disk, each with the last persist that carries it. The history bounds them: it
    /// fetches nothing while many of its persists are under way.
    unsaved: BTreeMap<Subject, (Decision, PersistId)>,
}

/// What [`Cas`] borrows from its node for one step.
pub(crate) struct Context<'a, S> {
    pub(crate) now: Now,
    pub(crate) members: &'a Membership,
    /// `None` in an open network.
    pub(crate) credentials: Option<&'a Credentials>,
    pub(crate) records: &'a mut Records<S>,
    pub(crate) clock: &'a mut HybridClock,
    pub(crate) history: &'a mut Replica,
    pub(crate) rng: &'a mut ChaCha8Rng,
    /// What the node has to do after the step, in this order.
    pub(crate) effects: Vec<Effect>,
}

/// What [`Cas`] asks its node to do.
pub(crate) enum Effect {
    /// A write was handed to the history: perform these effects of the replica, and persist without delay.
    Appended(Vec<replica::Effect>),
    /// A write that was proposed by that node has changed a record: its key, and its state before and after.
    Merged(NodeId, (RecordKey, Record, Record)),
    /// A client's write is durable here. Answer when it has so many copies, or after the timeout.
    Written(ClientCall, Written, usize, Duration),
    /// Refuse a client's write because of the state of that record.
    Refuse(ClientCall, RecordKey, WriteError),
    Output(Output),
}

impl<S: Store> Context<'_, S> {
    fn output(&mut self, output: Output) {
        self.effects.push(Effect::Output(output));
    }

    /// The key of the network, if it is closed.
    fn network(&self) -> Option<PublicKey> {
        self.credentials.map(|credentials| credentials.node.network)
    }

    /// The origin of the versions that this node's history decides.
    fn history_origin(&self) -> Option<NodeId> {
        self.history.founding().map(|founding| NodeId::of_history(founding.id, self.network()))
    }

    /// Hands a conditional write to the history. Returns the id of its message, or `None` while too many messages wait.
    fn append(&mut self, body: Body) -> Option<MessageId> {
        let mut world = World { now: self.now, rng: self.rng, network: self.members, store: self.records.store().history() };
        let mut effects = Vec::new();
        let id = self.history.on_local(&mut world, Channel::Ordered, INTERNAL_MEDIA_TYPE.into(), body, &mut effects).ok();
        self.effects.push(Effect::Appended(effects));
        id
    }
}
