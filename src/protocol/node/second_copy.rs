//! The second copy: a client waits until a version is durable on one more node, if there is a node for it.
//!
//! 1. A peer is **eligible** if it is alive or suspect, this node trusts it, and it has not said that it is draining or
//!    has no room for the payload. If the network keeps one copy of each payload, no peer is eligible.
//! 2. The wait succeeds with the receipt of a trusted peer, or as soon as no peer is eligible. So a suspect peer keeps
//!    the client waiting until it answers or is declared dead, and a guest can neither delay nor fake a second copy.
//! 3. Otherwise the wait fails: at its timeout, when the node stops, or when too many clients wait. The version stays.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::seq::SliceRandom;

use crate::io::{Outbox, Output, Reply};
use crate::model::calls::ClientCall;
use crate::model::error::StoreFault;
use crate::model::ids::{BlobId, NodeId};
use crate::model::rendezvous::Ranking;
use crate::model::time::{Instant, Now};
use crate::model::version::VersionId;
use crate::node::Node;
use crate::placement::receipts::{MAX_WAITING, PATIENCE};
use crate::store::{Missing, Store};
use crate::wire::Receipt;

/// The timeout for an empty payload. It is longer than it usually takes to declare a silent peer dead.
const BASE_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout grows by a second for this many bytes. A guess: a slow link between two offices.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// How many peers are asked at a time if every node keeps everything. With two, one slow peer delays no client.
const ASKED: usize = 2;

#[derive(Debug)]
struct Wait {
    receipt: Receipt,
    size: u64,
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

    /// A trusted peer has sent a receipt.
    pub(super) fn on_receipt(&mut self, receipt: Receipt, out: &mut Outbox) {
        out.extend(self.0.extract_if(.., |_, wait| wait.receipt == receipt).map(|(call, _)| reply(call, true)));
    }

    /// Fails all waits, because the node stops.
    pub(super) fn stop(&mut self, out: &mut Outbox) {
        out.extend(std::mem::take(&mut self.0).into_keys().map(|call| reply(call, false)));
    }
}

fn reply(call: ClientCall, is_replicated: bool) -> Output {
    Output::Reply(call, Reply::Replicated(is_replicated))
}

impl<S: Store> Node<S> {
    pub(super) fn on_replicate(
        &mut self,
        now: Now,
        call: ClientCall,
        id: BlobId,
        version: VersionId,
        out: &mut Outbox,
    ) -> Result<(), StoreFault> {
        let payload = self.payload_of(self.records.key(id), version).inspect_err(|_| out.push(reply(call, false)))?;
        let size = payload.map_or(0, |payload| payload.size);
        if self.concluding || self.leaving || self.second_copies.0.len() >= MAX_WAITING {
            out.push(reply(call, self.eligible_peers(size).is_empty()));
            return Ok(());
        }
        // The payloads of the clients that wait already share the link with this one.
        let backlog = self.second_copies.0.values().map(|wait| wait.size).fold(size, u64::saturating_add);
        let until = now.instant + BASE_TIMEOUT + Duration::from_secs(backlog / BYTES_PER_SECOND);
        self.second_copies.0.insert(call, Wait { receipt: Receipt { id, version }, size, ask_at: now.instant, until });
        Ok(())
    }

    /// Asks peers for the receipts that are still missing, and ends the waits that are over.
    pub(super) fn seek_second_copies(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        let due = self.second_copies.0.iter_mut().filter(|(_, wait)| wait.ask_at <= now.instant).map(|(call, wait)| {
            wait.ask_at = now.instant + PATIENCE;
            (*call, wait.receipt, wait.size, wait.until)
        });
        for (call, receipt, size, until) in due.collect::<Vec<_>>() {
            let eligible = self.eligible_peers(size);
            if eligible.is_empty() || until <= now.instant {
                self.second_copies.0.remove(&call);
                out.push(reply(call, eligible.is_empty()));
                continue;
            }
            let key = self.records.key(receipt.id);
            let payload = self.payload_of(key, receipt.version)?;
            for peer in self.peers_to_ask(eligible, payload) {
                self.spread.push(peer, key, Some(receipt));
            }
        }
        Ok(())
    }

    fn eligible_peers(&self, size: u64) -> Vec<NodeId> {
        if self.settings().copies.number() == Some(1) {
            return vec![];
        }
        // Nodes make no offers while the network keeps all copies, and a newcomer's offer may not have arrived.
        let offer = |id| self.placing.sites.iter().find(|site| site.id == id).map(|site| &site.offer);
        let has_room = |id| offer(id).is_none_or(|offer| offer.gives() && offer.fits(size));
        let others = self.membership.others().map(|(member, _)| member.id);
        others.filter(|id| self.membership.is_live(*id) && self.membership.trusts(*id) && has_room(*id)).collect()
    }

    /// The keepers among the eligible peers. Peers that have stopped answering are asked only if there are no others.
    fn peers_to_ask(&mut self, mut peers: Vec<NodeId>, payload: Option<Missing>) -> Vec<NodeId> {
        if peers.iter().any(|id| self.membership.is_probed(*id)) {
            peers.retain(|id| self.membership.is_probed(*id));
        }
        if let (Some(copies), Some(Missing { hash, .. })) = (self.placing.copies, payload) {
            let mut keepers =
                Ranking::new(hash, &self.placing.sites).keepers(copies, |site| site.id == self.id() || peers.contains(&site.id));
            keepers.retain(|id| *id != self.id());
            if !keepers.is_empty() {
                return keepers;
            }
        }
        peers.shuffle(&mut self.rng);
        peers.truncate(ASKED);
        peers
    }
}
