//! Acks (write acknowledgements): count the nodes on which a new version is durable, for clients
//! that ask for more than one copy (`?copies=N`).
//!
//! On the writing node, [`Copies`] counts the acks of each such write, and asks more peers while
//! acks are missing. On the other nodes, [`Owed`] remembers each request for an ack until both the
//! record and the block are on disk.
//!
//! 1. A node sends an ack only when the version and its block are on its disk. A newer version
//!    that supersedes it also counts, if that version's block is on disk.
//! 2. A node counts once, however often it answers. All nodes of an untrusted owner (a guest)
//!    together count as one copy.
//! 3. Both tables are bounded. When [`Copies`] is full, the write is refused. When [`Owed`] is
//!    full, the request is dropped and the writing node asks other peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::calls::ClientCall;
use crate::io::Written;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::item::RecordKey;
use crate::model::time::Instant;
use crate::wire::Ack;

/// Most writes waiting for acks.
pub const MAX_WAITING: usize = 1024;
/// Most acks owed.
pub const MAX_OWED: usize = 8192;
/// How long a peer has to send its ack before another peer is asked as well. A guess: a few fsyncs
/// and a small transfer.
pub const ACK_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct WaitingWrite {
    written: Written,
    key: RecordKey,
    /// How many copies the client wants, including the one on this node.
    wanted: usize,
    /// The peers that have sent an ack.
    acked: BTreeSet<NodeId>,
    asked: BTreeSet<NodeId>,
    ask_again: Instant,
    give_up: Instant,
}

impl WaitingWrite {
    fn ack(&self) -> Ack {
        Ack::of(self.written.blob, self.written.version)
    }

    /// Returns how many copies are durable so far, including the one on this node.
    fn copies(&self) -> usize {
        1 + self.acked.len()
    }
}

/// A write that needs more peers to be asked.
#[derive(Debug, PartialEq, Eq)]
pub struct AskForCopies {
    /// Its record.
    pub key: RecordKey,
    /// The ack to ask for.
    pub ack: Ack,
    /// How many more peers to ask.
    pub count: usize,
    /// The peers that were asked already.
    pub asked: Vec<NodeId>,
    /// The client's call that wrote it.
    pub call: ClientCall,
}

/// Writes of this node that wait for acks from others.
#[derive(Debug, Default)]
pub struct Copies {
    waiting: BTreeMap<ClientCall, WaitingWrite>,
}

impl Copies {
    /// How many writes wait.
    pub fn count(&self) -> usize {
        self.waiting.len()
    }

    /// Whether no more writes can wait.
    pub fn is_full(&self) -> bool {
        self.waiting.len() >= MAX_WAITING
    }

    /// Waits until `written` is durable on `wanted` nodes, this one included, or until `give_up`.
    pub fn wait(
        &mut self,
        call: ClientCall,
        written: Written,
        key: RecordKey,
        wanted: usize,
        now: Instant,
        give_up: Instant,
    ) {
        let write = WaitingWrite {
            written,
            key,
            wanted,
            acked: BTreeSet::new(),
            asked: BTreeSet::new(),
            ask_again: now,
            give_up,
        };
        self.waiting.insert(call, write);
    }

    /// Returns the writes for which more peers must be asked now. The caller reports the peers that
    /// it has asked with [`Self::on_asked`].
    pub fn due(&mut self, now: Instant) -> Vec<AskForCopies> {
        let mut asks = Vec::new();
        for (call, waiting) in &mut self.waiting {
            if waiting.ask_again > now {
                continue;
            }
            waiting.ask_again = now + ACK_TIMEOUT;
            asks.push(AskForCopies {
                key: waiting.key,
                ack: waiting.ack(),
                count: waiting.wanted.saturating_sub(waiting.copies()),
                asked: waiting.asked.iter().copied().collect(),
                call: *call,
            });
        }
        asks
    }

    /// Records that `peers` were asked for an ack. If there was no peer left to ask, all peers
    /// without an ack are asked again: the request or the ack may have been lost.
    pub fn on_asked(&mut self, call: ClientCall, peers: &[NodeId]) {
        let Some(waiting) = self.waiting.get_mut(&call) else {
            return;
        };
        if peers.is_empty() {
            waiting.asked = waiting.acked.clone();
        }
        waiting.asked.extend(peers);
    }

    /// Counts an ack from a peer. Removes and returns the writes that now have enough copies.
    pub fn on_ack(&mut self, from: NodeId, ack: Ack) -> Vec<(ClientCall, Written)> {
        for waiting in self.waiting.values_mut() {
            if waiting.ack() == ack {
                waiting.acked.insert(from);
            }
        }
        self.take_finished(|waiting| waiting.copies() >= waiting.wanted)
    }

    /// Removes and returns the writes whose timeout has passed.
    pub fn on_deadline(&mut self, now: Instant) -> Vec<(ClientCall, Written)> {
        self.take_finished(|waiting| waiting.give_up <= now)
    }

    /// Removes the finished writes, and returns each with the number of copies that it has reached.
    fn take_finished(
        &mut self,
        is_finished: impl Fn(&WaitingWrite) -> bool,
    ) -> Vec<(ClientCall, Written)> {
        let mut finished = Vec::new();
        for (call, waiting) in self.waiting.extract_if(.., |_, write| is_finished(write)) {
            let written = Written {
                copies: waiting.copies(),
                ..waiting.written
            };
            finished.push((call, written));
        }
        finished
    }

    /// The next time at which [`Self::due`] or [`Self::on_deadline`] has work.
    pub fn deadline(&self) -> Option<Instant> {
        self.waiting
            .values()
            .map(|waiting| waiting.ask_again.min(waiting.give_up))
            .min()
    }
}

/// Acks that other nodes want.
#[derive(Debug, Default)]
pub struct Owed {
    owed: BTreeMap<RecordKey, BTreeSet<(Ack, NodeId)>>,
    /// The blocks that the acks of a record wait for; at most one for each ack.
    awaited: BTreeMap<RecordKey, BTreeSet<ContentHash>>,
    /// The records whose acks may have become due.
    due: BTreeSet<RecordKey>,
    len: usize,
}

impl Owed {
    /// Remembers that `to` wants an ack, unless the table is full.
    pub fn owe(&mut self, key: RecordKey, ack: Ack, to: NodeId) {
        if self.len >= MAX_OWED {
            return;
        }
        let is_new = self.owed.entry(key).or_default().insert((ack, to));
        if is_new {
            self.len += 1;
        }
    }

    /// Remembers that an ack owed for the record waits for this block.
    pub fn await_block(&mut self, key: RecordKey, hash: ContentHash) {
        self.awaited.entry(key).or_default().insert(hash);
    }

    /// Notes that a block has arrived, so the acks that wait for it may be due. Several records may
    /// reference the same block.
    pub fn on_block(&mut self, hash: ContentHash) {
        for (key, awaited_blocks) in &self.awaited {
            if awaited_blocks.contains(&hash) {
                self.due.insert(*key);
            }
        }
    }

    /// Notes that the acks of these records may be due.
    pub fn reconsider(&mut self, keys: impl IntoIterator<Item = RecordKey>) {
        self.due.extend(keys);
    }

    /// Takes the records whose acks may have become due since the last call.
    pub fn take_due(&mut self) -> BTreeSet<RecordKey> {
        std::mem::take(&mut self.due)
    }

    /// Takes the acks owed for a record. The caller sends each one or puts it back with
    /// [`Self::owe`].
    pub fn take(&mut self, key: RecordKey) -> BTreeSet<(Ack, NodeId)> {
        let taken = self.owed.remove(&key).unwrap_or_default();
        self.awaited.remove(&key);
        self.len -= taken.len();
        taken
    }

    /// Asserts the invariants of this table.
    pub fn check(&self) {
        assert_eq!(
            self.len,
            self.owed.values().map(BTreeSet::len).sum::<usize>(),
            "the cached count of acks must be correct"
        );
        assert!(
            self.len <= MAX_OWED && self.awaited.len() <= self.len,
            "the number of pending acks must stay within its limit"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::fixture::node;
    use crate::model::ids::BlobId;
    use crate::model::item::KeyHash;
    use crate::model::version::VersionId;

    fn write(n: u8) -> (Written, RecordKey, Ack) {
        let blob = BlobId(uuid::Uuid::from_u128(u128::from(n)));
        let version = VersionId {
            stamp: crate::model::stamp::Stamp(u64::from(n)),
            writer: node(0),
        };
        let written = Written {
            blob,
            version,
            payload: None,
            replaced: false,
            is_repeat: false,
            copies: 1,
        };
        (
            written,
            RecordKey {
                hash: KeyHash(u64::from(n)),
                blob,
            },
            Ack::of(blob, version),
        )
    }

    #[test]
    fn a_node_counts_once_and_more_are_asked_while_acks_are_missing() {
        let mut copies = Copies::default();
        let (written, key, ack) = write(1);
        copies.wait(
            ClientCall(1),
            written,
            key,
            3,
            Instant(0),
            Instant(0) + ACK_TIMEOUT * 3,
        );
        assert_eq!(copies.due(Instant(0)).first().map(|ask| ask.count), Some(2));
        copies.on_asked(ClientCall(1), &[node(1), node(2)]);
        assert!(copies.due(Instant(0)).is_empty());
        assert!(copies.on_ack(node(1), ack).is_empty());
        assert!(copies.on_ack(node(1), ack).is_empty());
        let again = copies.due(Instant(0) + ACK_TIMEOUT);
        assert_eq!(
            again.first().map(|ask| (ask.count, ask.asked.len())),
            Some((1, 2))
        );
        let done = copies.on_ack(node(3), ack);
        assert_eq!(
            done.first().map(|(call, written)| (*call, written.copies)),
            Some((ClientCall(1), 3))
        );
        assert_eq!(copies.deadline(), None);
    }

    #[test]
    fn at_the_timeout_the_copies_so_far_are_told() {
        let mut copies = Copies::default();
        let (written, key, ack) = write(1);
        copies.wait(ClientCall(1), written, key, 3, Instant(0), Instant(9));
        copies.on_ack(node(1), ack);
        assert!(copies.on_deadline(Instant(8)).is_empty());
        assert_eq!(
            copies
                .on_deadline(Instant(9))
                .first()
                .map(|(_, written)| written.copies),
            Some(2)
        );
    }

    #[test]
    fn what_is_owed_is_bounded() {
        let mut owed = Owed::default();
        let (_, key, ack) = write(1);
        for n in 0..MAX_OWED + 10 {
            owed.owe(key, ack, NodeId(uuid::Uuid::from_u128(n as u128)));
        }
        owed.check();
        assert_eq!(owed.take(key).len(), MAX_OWED);
        owed.check();
    }
}
