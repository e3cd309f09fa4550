//! Simulates the bytes that follow a call, as a node's runtime sends and receives them.
//!
//! 1. The receiver verifies and stores the bytes before its core sees the call. A call with wrong
//!    or too few bytes never reaches the core.
//! 2. It skips the pieces that it may not or cannot store. The core sees those without bytes.
//! 3. The pieces are guarded until the core has answered a call for pins, and for [`RECORD_WAIT`]
//!    after any other push.
//! 4. The sender gives up a call for pins [`GRACE`] after its uploads have ended.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::calls::OwnCall;
use gossip_cdn_protocol::io::{CallError, Refusal};
use gossip_cdn_protocol::model::layout::code::{Piece, Shard};
use gossip_cdn_protocol::placement::transfer::SMALL;
use gossip_cdn_protocol::wire::{
    Answer, Envelope, Kind, PinState, PushedPiece, Request, ShardHashes,
};
use gossip_cdn_protocol::{ContentHash, NodeId, Store as _};
use rand::RngExt;

use crate::disk::Bytes;
use crate::disk::shards::ShardFile;
use crate::faults::FaultKind;
use crate::world::{Event, Generation, SECOND, World};

/// Microseconds for which the block of a plain write waits for its record.
const RECORD_WAIT: u64 = 2 * SECOND;
/// Microseconds for which a push goes on after its upload has ended.
const GRACE: u64 = 2 * SECOND;
/// Microseconds for which a sender waits for the answer after its last byte.
pub(super) const IDLE: u64 = 10 * SECOND;

/// A host's calls for pins, each with those of its blocks whose uploads have not ended.
pub(in crate::world) type Outgoing = BTreeMap<OwnCall, BTreeSet<ContentHash>>;

/// The bytes of one piece on their way.
#[derive(Debug, Clone, Copy)]
pub(in crate::world) struct Cargo {
    /// The block, or what the sender has computed its shards and their hashes from.
    source: Bytes,
    /// Their number.
    length: u64,
    /// Whether other bytes are sent than those that were hashed.
    is_altered: bool,
}

/// A call that has reached its receiver, whose core has not seen it yet.
#[derive(Debug, Clone)]
pub(in crate::world) struct Incoming {
    /// Where the answer goes; `None` if the call is a duplicate.
    pub(in crate::world) back: Option<(Generation, OwnCall)>,
    pub(in crate::world) request: Envelope<Request>,
    /// The size of the message.
    pub(in crate::world) bytes: u64,
    /// One entry for each piece that has bytes.
    pub(in crate::world) cargo: Vec<Cargo>,
}

/// What has become of the bytes of one call.
#[derive(Debug, Default)]
pub(in crate::world) struct Received {
    /// The blocks that the host does not fetch meanwhile.
    expected: Vec<ContentHash>,
    /// The blocks of the stored pieces, each of which has a guard.
    stored: Vec<ContentHash>,
    /// The positions of the pieces for which there was no room.
    without_room: Vec<usize>,
}

impl Cargo {
    /// Describes a piece that is computed from `source`.
    fn new(source: Bytes, piece: Piece) -> Self {
        let shard = piece.shard();
        Self {
            source,
            length: shard.map_or(source.size, |shard| source.shard(shard).size),
            is_altered: false,
        }
    }

    /// Invents the bytes for the pieces of a forged call. Its shards match their own hashes.
    pub(in crate::world) fn forged(request: &Request) -> Vec<Self> {
        let mut cargo = Vec::new();
        for piece in request.pieces().iter().filter(|piece| piece.has_bytes) {
            let size = piece.size;
            cargo.push(Self::new(
                Bytes {
                    seed: 1 << 58,
                    size,
                },
                piece.piece,
            ));
        }
        cargo
    }

    /// Returns whether a receiver can tell that these are not the bytes of `piece`.
    fn is_wrong_for(self, piece: PushedPiece) -> bool {
        let has_other_hash = piece.piece == Piece::Whole && self.source.hash() != piece.hash;
        self.is_altered || has_other_hash || self.source.size != piece.size
    }
}

/// Returns the number of bytes that follow a call.
pub(super) fn length_of(cargo: &[Cargo]) -> u64 {
    cargo.iter().map(|piece| piece.length).sum()
}

impl World {
    /// Returns the bytes for the pieces of a host's `request`, and marks the pieces for which it
    /// has none.
    pub(super) fn load(
        &mut self,
        number: usize,
        call: OwnCall,
        attacks: bool,
        request: &mut Request,
    ) -> Vec<Cargo> {
        self.watch_uploads(number, call, request);
        let mut cargo = Vec::new();
        for piece in request.pieces_mut() {
            if !piece.has_bytes {
                continue;
            }
            let Some(source) = self.push_source(number, *piece) else {
                piece.has_bytes = false;
                continue;
            };
            let is_altered = self.hosts[number].lies || attacks;
            if is_altered {
                self.acted(FaultKind::WrongBytes);
            }
            cargo.push(Cargo {
                is_altered,
                ..Cargo::new(source, piece.piece)
            });
        }
        cargo
    }

    /// Returns what a host would send a piece from. Only a staged block has shards.
    fn push_source(&mut self, number: usize, piece: PushedPiece) -> Option<Bytes> {
        let staged = self.hosts[number].staging.bytes(piece.hash);
        if piece.piece != Piece::Whole {
            return self.encode(number, staged?);
        }
        staged.or_else(|| {
            self.look_at(number, piece.hash);
            self.hosts[number].disk.bytes(piece.hash)
        })
    }

    /// Remembers the uploads that a call for pins depends on, if all its bytes are staged.
    fn watch_uploads(&mut self, number: usize, call: OwnCall, request: &Request) {
        let host = &mut self.hosts[number];
        let with_bytes = request.pieces().into_iter().filter(|piece| piece.has_bytes);
        let blocks: BTreeSet<ContentHash> = with_bytes.map(|piece| piece.hash).collect();
        let is_staged = |hash: &ContentHash| host.staging.bytes(*hash).is_some();
        if request.kind() == Kind::Pin && !blocks.is_empty() && blocks.iter().all(is_staged) {
            host.outgoing.insert(call, blocks);
        }
    }

    /// Sets an end to the calls that no upload needs any more, now that those of `block` have
    /// ended.
    pub(super) fn limit_pushes_of(&mut self, number: usize, block: ContentHash) {
        let host = &mut self.hosts[number];
        let generation = host.this_generation();
        let unneeded = host.outgoing.extract_if(.., |_, blocks| {
            blocks.remove(&block);
            blocks.is_empty()
        });
        for call in Vec::from_iter(unneeded.map(|(call, _)| call)) {
            let given_up = Event::Answered(generation, call, Err(CallError::Busy), 0);
            self.at(self.now + GRACE, given_up);
        }
    }

    /// Returns how many microseconds so many bytes of blocks take, beyond the network's own time.
    pub(in crate::world) fn transfer_time(&self, bytes: u64) -> u64 {
        // If the network has no bandwidth set, ten bytes take a microsecond.
        if self.plan.weather.bandwidth.is_some() {
            0
        } else {
            bytes / 10
        }
    }

    /// Begins to receive the bytes of a call.
    pub(super) fn begin_receiving(&mut self, to: usize, incoming: Incoming) {
        let mut received = Received::default();
        if self.trusts_caller(to, incoming.request.sender) {
            for piece in incoming.request.body.pieces() {
                if piece.has_bytes {
                    self.hosts[to].disk.expect_push(piece.hash);
                    received.expected.push(piece.hash);
                }
            }
        }
        let generation = self.hosts[to].this_generation();
        let at = self.now + self.transfer_time(length_of(&incoming.cargo));
        self.at(at, Event::Pushed(generation, Box::new(incoming), received));
    }

    /// Returns whether a host trusts the node with that key.
    fn trusts_caller(&self, number: usize, key: NodeId) -> bool {
        self.hosts[number].core.as_ref().is_some_and(|core| {
            let member = core.member_with(key);
            core.network().is_none() || member.is_ok_and(|id| core.membership().trusts(id))
        })
    }

    /// Returns the member id of the sender of `request`, if it may make a host store its bytes.
    fn admitted_sender(&self, number: usize, request: &Envelope<Request>) -> Option<NodeId> {
        let pieces = request.body.pieces();
        let are_whole = pieces.iter().all(|piece| piece.piece == Piece::Whole);
        if are_whole && self.trusts_caller(number, request.sender) {
            return Some(request.sender);
        }
        let core = self.hosts[number].core.as_ref()?;
        let member = core.member_with(request.sender).ok()?;
        core.accepts_bytes(request.sender, &request.body)
            .then_some(member)
    }

    /// Stores the bytes of a call that have arrived, and passes the call to the core.
    pub(in crate::world) fn receive(
        &mut self,
        to: usize,
        mut incoming: Incoming,
        mut received: Received,
    ) {
        match self.store_all(to, &mut incoming, &mut received) {
            Ok(()) => self.ask_core(to, incoming, received),
            Err(error) => {
                self.note(Some(to), format_args!("refuses a push: {error:?}"));
                self.let_go(to, received, false);
                self.fail_call(to, incoming.back, error);
            }
        }
    }

    /// Stores the pieces of a call that a host may and can store, and marks the others as being
    /// without bytes. Fails if the bytes are wrong, or too few.
    fn store_all(
        &mut self,
        to: usize,
        incoming: &mut Incoming,
        received: &mut Received,
    ) -> Result<(), CallError> {
        let sender = self.admitted_sender(to, &incoming.request);
        let complete = self.count_complete(to, incoming);
        let mut arrived = incoming.cargo.iter().take(complete);
        for (index, piece) in incoming.request.body.pieces_mut().into_iter().enumerate() {
            if !piece.has_bytes {
                continue;
            }
            let cargo = *arrived.next().ok_or(CallError::Unreachable)?;
            self.report.block_received += cargo.length;
            piece.has_bytes = false;
            let Some(sender) = sender else {
                continue;
            };
            let host = &self.hosts[to];
            if host.full || !host.disk.view().has_room(0) || !host.disk.fits(cargo.length) {
                received.without_room.push(index);
                continue;
            }
            if cargo.is_wrong_for(*piece) {
                return Err(CallError::Refused("wrong bytes".into()));
            }
            piece.has_bytes = true;
            received.stored.push(piece.hash);
            self.store_pushed(to, *piece, cargo, sender);
        }
        Ok(())
    }

    /// Returns how many pieces of a call have arrived in full. A transfer may break, and it ends
    /// with its sender's call.
    fn count_complete(&mut self, to: usize, incoming: &Incoming) -> usize {
        let count = incoming.cargo.len();
        let is_abandoned = incoming.back.is_some_and(|(generation, call)| {
            !self.lives(generation)
                || !self.hosts[generation.0].calls.contains_key(&call)
                || self.network.is_cut(generation.0, to)
        });
        // A few bytes travel together with their message.
        if is_abandoned && length_of(&incoming.cargo) > SMALL {
            return self.rng.random_range(0..count);
        }
        if self.plan.has(FaultKind::BrokenTransfer) && !self.healing && self.rng.random_ratio(1, 8)
        {
            self.acted(FaultKind::BrokenTransfer);
            return self.rng.random_range(0..count);
        }
        count
    }

    /// Stores and guards a verified piece. It is durable with the next commit that refers to it.
    fn store_pushed(&mut self, to: usize, piece: PushedPiece, cargo: Cargo, sender: NodeId) {
        let disk = &mut self.hosts[to].disk;
        disk.guard(piece.hash);
        if !disk.expects(piece.hash) {
            self.report.block_stored += cargo.length;
        }
        match piece.piece {
            Piece::Shard(shard) => {
                self.keep_pushed_shard(to, piece.hash, shard, cargo.source, sender);
            }
            Piece::Whole if piece.size <= SMALL => disk.keep_for_record(cargo.source),
            Piece::Whole => {
                disk.queue_block(piece.hash, cargo.source, None);
                self.sync(to);
            }
        }
    }

    /// Stores a shard of `block` that `witness` has computed from `source` during an upload.
    pub(super) fn keep_pushed_shard(
        &mut self,
        number: usize,
        block: ContentHash,
        shard: Shard,
        source: Bytes,
        witness: NodeId,
    ) {
        let file = ShardFile {
            source,
            hashes: ShardHashes {
                hashes: source.shard_hashes(shard.code()),
                only_witness: Some(witness),
            },
            is_rotten: false,
        };
        self.keep_shard(number, block, shard, file, None);
    }

    /// Completes the core's `answer` to a call, and lets the call's pieces go when they no longer
    /// need their guards.
    pub(super) fn conclude(
        &mut self,
        number: usize,
        received: Received,
        answer: &mut Result<Envelope<Answer>, Refusal>,
    ) {
        let Ok(answer) = answer else {
            return self.let_go(number, received, false);
        };
        if let Answer::Pin(pins) = &mut answer.body {
            let mut are_all_taken = true;
            for (index, state) in pins.states.iter_mut().enumerate() {
                are_all_taken &= !matches!(state, PinState::NoRoom | PinState::Failed);
                if *state == PinState::Absent && received.without_room.contains(&index) {
                    *state = PinState::NoRoom;
                }
            }
            self.let_go(number, received, are_all_taken);
        } else if !received.stored.is_empty() || !received.expected.is_empty() {
            let generation = self.hosts[number].this_generation();
            self.at(self.now + RECORD_WAIT, Event::LetGo(generation, received));
        }
    }

    /// Ends the guards of a call's pieces. Unless the core has taken them all, it is told to look
    /// at their blocks.
    pub(in crate::world) fn let_go(&mut self, number: usize, received: Received, are_taken: bool) {
        for hash in received.expected {
            self.hosts[number].disk.end_push(hash);
        }
        for hash in received.stored {
            self.hosts[number].disk.unguard(hash);
            self.sync(number);
            if !are_taken {
                self.reconsider_later(number, hash);
            }
        }
    }
}
