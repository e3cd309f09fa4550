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
use crate::model::error::StoreError;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::layout::Offer;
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
const ASKED: usize = 2;
/// For so long only one replica is asked for a block that will get shards, because a third whole
/// copy would be wasted.
const ONE_REPLICA_FOR: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy)]
struct Wait {
    ack: Ack,
    size: u64,
    began: Instant,
    ask_at: Instant,
    until: Instant,
}

/// The clients that wait for a second copy, at most [`MAX_WAITING`].
#[derive(Debug, Default)]
pub(super) struct SecondCopies(BTreeMap<ClientCall, Wait>);

impl SecondCopies {
    /// When peers must be asked again. Timeouts are checked then too.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0.values().map(|wait| wait.ask_at).min()
    }
}

/// A live node that could hold the second copy of an ordered write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SecondNode {
    pub(crate) id: NodeId,
    pub(crate) has_room: bool,
    pub(crate) is_replica: bool,
    pub(crate) shares_zone: bool,
}

fn reply(call: ClientCall, copies: Option<usize>) -> Output {
    Output::Reply(call, Reply::Replicated(copies))
}

impl Placement {
    /// A trusted peer has sent an ack.
    pub(crate) fn on_ack(&mut self, ack: Ack, out: &mut Outbox) {
        out.extend(
            self.second_copies
                .0
                .extract_if(.., |_, wait| wait.ack == ack)
                .map(|(call, _)| reply(call, Some(2))),
        );
    }

    /// A peer is no longer eligible, so every wait turns to the others at once, or ends.
    pub(crate) fn on_peer_unresponsive(&mut self, now: Instant) {
        for wait in self.second_copies.0.values_mut() {
            wait.ask_at = now;
        }
    }

    /// Fails all waits, because the node stops.
    pub(crate) fn fail_second_copies(&mut self, out: &mut Outbox) {
        out.extend(
            std::mem::take(&mut self.second_copies.0)
                .into_keys()
                .map(|call| reply(call, None)),
        );
    }

    pub(crate) fn on_replicate(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        ack: Ack,
        is_stopping: bool,
    ) -> Result<(), StoreError> {
        let block = cx
            .records
            .promised_block(ack)
            .inspect_err(|_| cx.output(reply(call, None)))?;
        let size = block.map_or(0, |block| block.size);
        if is_stopping || self.second_copies.0.len() >= MAX_WAITING {
            cx.output(reply(
                call,
                self.eligible_peers(cx.members, size)
                    .is_empty()
                    .then_some(1),
            ));
            return Ok(());
        }
        // The blocks of the clients that wait already share the link with this one.
        let backlog = self
            .second_copies
            .0
            .values()
            .map(|wait| wait.size)
            .fold(size, u64::saturating_add);
        let until = cx.now.instant + BASE_TIMEOUT + Duration::from_secs(backlog / BYTES_PER_SECOND);
        self.second_copies.0.insert(
            call,
            Wait {
                ack,
                size,
                began: cx.now.instant,
                ask_at: cx.now.instant,
                until,
            },
        );
        Ok(())
    }

    /// Asks peers for the acks that are still missing, and ends the waits that are over.
    pub(crate) fn seek_second_copies(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Result<(), StoreError> {
        let due = self
            .second_copies
            .0
            .iter_mut()
            .filter(|(_, wait)| wait.ask_at <= cx.now.instant)
            .map(|(call, wait)| {
                wait.ask_at = cx.now.instant + ACK_TIMEOUT;
                (*call, *wait)
            });
        for (
            call,
            Wait {
                ack,
                size,
                began,
                until,
                ..
            },
        ) in due.collect::<Vec<_>>()
        {
            let eligible = self.eligible_peers(cx.members, size);
            if eligible.is_empty() || until <= cx.now.instant {
                self.second_copies.0.remove(&call);
                // A node with hundreds of peers may not have pinged them all by the timeout.
                let is_alone = !eligible.iter().any(|peer| cx.members.is_probed(*peer));
                cx.output(reply(call, is_alone.then_some(1)));
                continue;
            }
            // If nobody answers, this node may be cut off. Watching one peer after another would
            // then take too long.
            let hears_nobody = !eligible.iter().any(|peer| {
                cx.members
                    .was_heard_within(*peer, ACK_TIMEOUT, cx.now.instant)
            });
            if hears_nobody && began < cx.now.instant {
                cx.effects.extend(
                    eligible
                        .iter()
                        .take(MAX_WATCHED)
                        .map(|peer| Effect::Watch(*peer)),
                );
            }
            let key = cx.records.key(ack.id);
            let block = cx.records.promised_block(ack)?;
            let mut peers = self.peers_to_ask(cx, eligible, block);
            if self.code.is_some()
                && cx.now.instant < began + ONE_REPLICA_FOR
                && self.will_code(key, &cx.records.record(key)?, size)
            {
                peers.truncate(1);
            }
            for peer in peers {
                cx.effects.push(Effect::Push(peer, key, ack));
                cx.effects.push(Effect::Watch(peer));
            }
        }
        Ok(())
    }

    /// Whether the operator has asked for one copy only.
    pub(crate) fn keeps_one_copy(&self) -> bool {
        self.settings().copies.number() == Some(1)
    }

    /// Nodes make no offers while the network keeps all copies, and a newcomer's offer may not have
    /// arrived.
    fn offer_of(&self, id: NodeId) -> Option<&Offer> {
        self.candidates
            .iter()
            .find(|candidate| candidate.id == id)
            .map(|candidate| &candidate.offer)
    }

    fn has_room_at(&self, id: NodeId, size: u64) -> bool {
        self.offer_of(id)
            .is_none_or(|offer| offer.gives() && offer.fits(size))
    }

    /// The live trusted nodes, which could hold the second copy of an ordered write.
    pub(crate) fn second_nodes(
        &self,
        members: &Membership,
        hash: ContentHash,
        size: u64,
    ) -> Vec<SecondNode> {
        let me = members.me().id;
        let replicas = self.other_replicas(members, hash, |candidate| {
            members.is_live(candidate.id) && candidate.offer.fits(size)
        });
        let zone = |id| self.offer_of(id).and_then(|offer| offer.zone.as_ref());
        let describe = |id| SecondNode {
            id,
            has_room: self.has_room_at(id, size),
            is_replica: replicas
                .as_ref()
                .is_none_or(|replicas| replicas.contains(&id)),
            shares_zone: zone(id).is_some() && zone(id) == zone(me),
        };
        let others = members.others().map(|(member, _)| member.id);
        others
            .filter(|id| members.is_live(*id) && members.trusts(*id))
            .map(describe)
            .collect()
    }

    /// The peers for whose copy of so many bytes a write waits. Without any, one copy is enough.
    pub(crate) fn eligible_peers(&self, members: &Membership, size: u64) -> Vec<NodeId> {
        let others = members
            .others()
            .map(|(member, _)| member.id)
            .filter(|_| !self.keeps_one_copy());
        let answering = others.filter(|id| members.is_live(*id) && !members.is_unresponsive(*id));
        answering
            .filter(|id| members.trusts(*id) && self.has_room_at(*id, size))
            .collect()
    }

    /// The replicas among the eligible peers. Peers that this node suspects are asked only if there
    /// are no others.
    fn peers_to_ask(
        &self,
        cx: &mut Context<'_, impl Store>,
        mut peers: Vec<NodeId>,
        missing: Option<Missing>,
    ) -> Vec<NodeId> {
        if peers.iter().any(|id| cx.members.is_probed(*id)) {
            peers.retain(|id| cx.members.is_probed(*id));
        }
        if let Some(Missing { hash, .. }) = missing
            && let Some(replicas) =
                self.other_replicas(cx.members, hash, |candidate| peers.contains(&candidate.id))
            && !replicas.is_empty()
        {
            return replicas;
        }
        peers.shuffle(cx.rng);
        peers.truncate(ASKED);
        peers
    }
}
