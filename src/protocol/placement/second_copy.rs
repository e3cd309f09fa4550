//! Synchronous replication: makes a client wait until its write is durable on a second node, so
//! that losing one disk does not lose an acknowledged write. Loose blobs and eventual buckets use
//! this, and so does an only voter. If no other node could store the write, the client does not
//! wait. So this is weaker than a write quorum, which would refuse the write.
//!
//! A peer reports its durable copy with an acknowledgement (ack). A node trusts the nodes of its
//! own owner and those of the network's founder. The other owners in a closed network are called
//! guests.
//!
//! 1. A peer is **eligible** if it is trusted, alive or suspect, and not unresponsive
//!    ([`crate::membership::pings`]). It must not have announced that it is being drained or is out
//!    of space. With a replication factor of one, no peer is eligible.
//! 2. The wait succeeds when a trusted peer sends an ack, or as soon as no peer is eligible. It
//!    watches the peers that it asks, so those that have stopped answering are not eligible for
//!    long. An untrusted peer cannot delay the client, because it is never eligible. It cannot fake
//!    a second copy either, because its acks are ignored.
//! 3. The wait fails when it times out although a peer answers, when the node stops, or when
//!    `MAX_WAITING` clients are already waiting. The write is not rolled back: it stays on this
//!    node and is still replicated in the background.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::seq::SliceRandom;

use super::{Context, Effect, Placement};
use crate::calls::ClientCall;
use crate::io::{Outbox, Output, Reply};
use crate::membership::Membership;
use crate::membership::pings::MAX_WATCHED;
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::ids::NodeId;
use crate::model::layout::Offer;
use crate::model::layout::rendezvous::Candidate;
use crate::model::time::Instant;
use crate::placement::acks::{ACK_TIMEOUT, MAX_WAITING};
use crate::store::{Missing, Store};
use crate::wire::Ack;

/// The timeout for an empty block. A guess: a peer that answers stores it sooner, even with a
/// busy disk.
const BASE_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout grows by a second for this many bytes. A guess: a slow link between two offices.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// How many peers are asked at a time if every node keeps everything. With two, one slow peer
/// delays no client.
const PEERS_ASKED: usize = 2;
/// For this long, only one replica is asked for a block that will get shards, because a third whole
/// copy would be wasted.
const ONE_REPLICA_FOR: Duration = Duration::from_secs(3);

/// One client's wait for a second copy.
#[derive(Debug, Clone, Copy)]
struct Wait {
    ack: Ack,
    /// The size of the block, or 0 if the write has none.
    size: u64,
    began: Instant,
    /// When to ask peers next.
    ask_at: Instant,
    /// When the wait times out.
    until: Instant,
}

/// The clients that wait for a second copy, at most [`MAX_WAITING`].
#[derive(Debug, Default)]
pub(super) struct SecondCopies {
    waits: BTreeMap<ClientCall, Wait>,
}

impl SecondCopies {
    /// When peers must be asked again. Timeouts are checked then too.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.waits.values().map(|wait| wait.ask_at).min()
    }
}

/// Returns the reply that ends a wait with that many durable copies. `None` means that it failed.
fn reply(call: ClientCall, copies: Option<usize>) -> Output {
    Output::Reply(call, Reply::Replicated(copies))
}

impl Placement {
    /// Ends the waits for `ack`, which a trusted peer has sent.
    pub(crate) fn on_ack(&mut self, ack: Ack, out: &mut Outbox) {
        let waits = &mut self.second_copies.waits;
        for (call, _) in waits.extract_if(.., |_, wait| wait.ack == ack) {
            // The write has two copies now: this node's and the peer's.
            out.push(reply(call, Some(2)));
        }
    }

    /// Makes every wait ask the other peers at once, or end, because a peer is no longer eligible.
    pub(crate) fn on_peer_unresponsive(&mut self, now: Instant) {
        for wait in self.second_copies.waits.values_mut() {
            wait.ask_at = now;
        }
    }

    /// Fails all waits, because the node stops.
    pub(crate) fn fail_second_copies(&mut self, out: &mut Outbox) {
        for call in std::mem::take(&mut self.second_copies.waits).into_keys() {
            out.push(reply(call, None));
        }
    }

    /// Makes a client wait until a second node has sent `ack` for the client's write.
    pub(crate) fn on_replicate(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        ack: Ack,
        is_stopping: bool,
    ) -> Result<(), StoreError> {
        let size = match cx.records.promised_block(ack) {
            Ok(block) => block.map_or(0, |block| block.size),
            Err(error) => {
                cx.output(reply(call, None));
                return Err(error);
            }
        };
        if is_stopping || self.second_copies.waits.len() >= MAX_WAITING {
            // The client cannot wait. One copy is enough only if no peer could take a second one.
            let is_alone = self.eligible_peers(cx.members, size).is_empty();
            cx.output(reply(call, is_alone.then_some(1)));
            return Ok(());
        }

        // The blocks of the clients that wait already share the link with this block.
        let waits = &mut self.second_copies.waits;
        let backlog = waits
            .values()
            .map(|wait| wait.size)
            .fold(size, u64::saturating_add);
        let now = cx.now.instant;
        let until = now + BASE_TIMEOUT + Duration::from_secs(backlog / BYTES_PER_SECOND);
        let wait = Wait {
            ack,
            size,
            began: now,
            ask_at: now,
            until,
        };
        waits.insert(call, wait);
        Ok(())
    }

    /// Asks peers for the acks that are still missing, and ends the waits that are over.
    pub(crate) fn seek_second_copies(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        let now = cx.now.instant;
        let mut due_waits = Vec::new();
        for (call, wait) in &mut self.second_copies.waits {
            if wait.ask_at <= now {
                wait.ask_at = now + ACK_TIMEOUT;
                due_waits.push((*call, *wait));
            }
        }

        for (call, wait) in due_waits {
            let eligible = self.eligible_peers(cx.members, wait.size);
            if eligible.is_empty() || wait.until <= now {
                self.second_copies.waits.remove(&call);
                // The write succeeds with one copy if every eligible peer has failed a probe, and
                // fails otherwise. Probes count instead of pings, because a node with hundreds of
                // peers may not have pinged them all by the timeout.
                let is_alone = !eligible.iter().any(|peer| cx.members.is_responsive(*peer));
                cx.output(reply(call, is_alone.then_some(1)));
            } else {
                self.ask_for_second_copy(cx, wait, eligible)?;
            }
        }
        Ok(())
    }

    /// Pushes the record of a waiting write to some of the `eligible` peers, and asks them for
    /// acks.
    fn ask_for_second_copy(
        &self,
        cx: &mut Context<'_, impl Store>,
        wait: Wait,
        eligible: Vec<NodeId>,
    ) -> Result<(), StoreError> {
        let now = cx.now.instant;

        // If no peer has answered since the first attempt, this node may be cut off. Ping many
        // peers at once to find that out, because pinging one after another would take too long.
        let is_retry = wait.began < now;
        let hears_a_peer = eligible
            .iter()
            .any(|peer| cx.members.was_heard_within(*peer, ACK_TIMEOUT, now));
        if is_retry && !hears_a_peer {
            for peer in eligible.iter().take(MAX_WATCHED) {
                cx.effects.push(Effect::Watch(*peer));
            }
        }

        let key = cx.records.key(wait.ack.id);
        let block = cx.records.promised_block(wait.ack)?;
        let mut peers =
            self.peers_to_ask(cx, eligible, block.as_ref().map(Missing::block), is_retry);
        // A third whole copy would be wasted on a block that will get shards.
        if self.code.is_some()
            && now < wait.began + ONE_REPLICA_FOR
            && self.will_code(key, &cx.records.record(key)?, wait.size)
        {
            peers.truncate(1);
        }
        for peer in peers {
            cx.effects.push(Effect::Push(peer, key, wait.ack));
            cx.effects.push(Effect::Watch(peer));
        }
        Ok(())
    }

    /// Whether the operator has asked for one copy only.
    pub(crate) fn keeps_one_copy(&self) -> bool {
        self.settings().copies.number() == Some(1)
    }

    /// Returns a node's offer, if it is known. Nodes make no offers while all of them keep
    /// everything, and a newcomer's offer may not have arrived.
    pub(super) fn offer_of(&self, id: NodeId) -> Option<&Offer> {
        self.candidates
            .iter()
            .find(|candidate| candidate.id == id)
            .map(|candidate| &candidate.offer)
    }

    /// Returns whether a node can take `size` more bytes. A node without an offer is assumed to.
    pub(super) fn has_room_at(&self, id: NodeId, size: u64) -> bool {
        self.offer_of(id)
            .is_none_or(|offer| offer.gives() && offer.fits(size))
    }

    /// Returns the peers that could take the second copy of a block of `size` bytes. If there are
    /// none, a write does not wait for a second copy.
    pub(crate) fn eligible_peers(&self, members: &Membership, size: u64) -> Vec<NodeId> {
        if self.keeps_one_copy() {
            return Vec::new();
        }
        members
            .others()
            .map(|(member, _)| member.id)
            .filter(|id| members.is_live(*id) && !members.is_unresponsive(*id))
            .filter(|id| members.trusts(*id) && self.has_room_at(*id, size))
            .collect()
    }

    /// Chooses which of the eligible `peers` to ask for a second copy. These are the replicas of
    /// the block, if it has particular ones.
    ///
    /// Otherwise the block's hash picks a few peers, so that its push and the first request for a
    /// copy go to the same ones. A retry, or a write without a block, picks them at random.
    pub(super) fn peers_to_ask(
        &self,
        cx: &mut Context<'_, impl Store>,
        mut peers: Vec<NodeId>,
        block: Option<Block>,
        is_retry: bool,
    ) -> Vec<NodeId> {
        // Prefer the peers that have not failed a probe of this node.
        if peers.iter().any(|id| cx.members.is_responsive(*id)) {
            peers.retain(|id| cx.members.is_responsive(*id));
        }

        if let Some(block) = block {
            let is_eligible = |candidate: &Candidate| peers.contains(&candidate.id);
            let replicas = self
                .other_replicas(cx.members, block.hash, is_eligible)
                .unwrap_or_default();
            if !replicas.is_empty() {
                return replicas;
            }
        }

        match block {
            Some(block) if !is_retry => {
                let first = usize::from(block.hash.0[0]).checked_rem(peers.len());
                peers.rotate_left(first.unwrap_or(0));
            }
            Some(_) | None => peers.shuffle(cx.rng),
        }
        peers.truncate(PEERS_ASKED);
        peers
    }
}
