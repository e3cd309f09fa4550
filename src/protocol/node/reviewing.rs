//! Reviews: a node compares what it keeps with what it should keep.
//!
//! A review takes payloads from the agenda, and holds a census of those that concern this node. Then the node fetches
//! what it has to keep, and begins to let go of what its keepers have. Uploads, repairs and drains all go this way.
//!
//! Fetches take turns by the repair rate, unless no trusted node keeps the payload.

use std::num::NonZeroU64;
use std::time::Duration;

use rand::seq::SliceRandom;

use crate::io::{Outbox, Persist};
use crate::model::error::StoreFault;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::keeping::KeepingChange;
use crate::model::rendezvous::{Ranking, Site};
use crate::model::time::Now;
use crate::node::counting::Census;
use crate::node::{After, Node};
use crate::placement::transfer::MAX_WANTS;
use crate::store::{Missing, Store};
use crate::wire::MAX_COUNTED;

/// The least time between two reviews. A guess: they take at most a quarter of the core's time.
const REVIEW_INTERVAL: Duration = Duration::from_millis(25);
/// At this review of a payload that lacks copies, a node without room for it makes the others look.
const RELIEF_AT: u32 = 3;
/// One payload delays the next fetch at most so long, because a guest may name it with a false size. A payload
/// that takes longer shares the rate with the next ones.
const LONGEST_TURN: Duration = Duration::from_secs(30);

/// What a node does about a payload.
enum Verdict {
    Nothing,
    Fetch,
    Change(KeepingChange),
    /// Ask these keepers, and let go.
    Leave(Vec<NodeId>),
    /// Look again later.
    Wait,
    /// Forget it until its owner gives enough, so that a guest cannot fill the agenda.
    Decline,
}

impl<S: Store> Node<S> {
    /// Begins a review if one is due.
    pub(super) fn begin_review(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        if self.placing.review_due().is_none_or(|due| due > now.instant) {
            return Ok(());
        }
        self.placing.next_review = now.instant + REVIEW_INTERVAL;
        let (agenda, store) = (&mut self.placing.agenda, self.records.store());
        let mut hashes = agenda.take_due(now.instant, if agenda.is_sweeping() { MAX_COUNTED / 2 } else { MAX_COUNTED });
        // A sweep does not run ahead of the transfers that it causes.
        if self.transfers.count() < MAX_WANTS / 2 || self.placing.copies.is_none() {
            let most = MAX_COUNTED - hashes.len();
            hashes.extend(agenda.take_page(now.instant, most, |after| store.claimed(after, most))?);
        }
        let mut payloads = Vec::new();
        for hash in hashes {
            match self.as_named(hash)? {
                Some(payload) if self.is_concerned(&payload)? => payloads.push(payload),
                // One record is about to drop the payload. Another one may still name it.
                None if self.records.store().names(hash)?.is_some() => self.placing.agenda.note(hash, now.instant),
                Some(_) | None => self.settle_payload(hash, now),
            }
        }
        self.begin_census(None, payloads, out);
        Ok(())
    }

    /// A payload that a live version names, with its true size if it is here.
    fn as_named(&mut self, hash: ContentHash) -> Result<Option<Missing>, StoreFault> {
        let copy = self.records.store().copy(hash)?;
        Ok(self.as_any_owner_names(hash)?.map(|named| Missing { size: copy.map_or(named.size, |copy| copy.size), ..named }))
    }

    fn is_concerned(&self, &Missing { hash, size, .. }: &Missing) -> Result<bool, StoreFault> {
        let Some(copies) = self.placing.copies else { return self.records.holds(hash) };
        let is_candidate = Ranking::new(hash, &self.placing.sites).candidates(copies, size).contains(&self.id());
        Ok(is_candidate || self.keeps(hash)? || self.records.store().awaits(hash)?)
    }

    fn settle_payload(&mut self, hash: ContentHash, now: Now) {
        self.placing.agenda.settle(hash);
        if self.placing.copies.is_some() {
            self.transfers.drop_planned(hash, now.instant);
        }
    }

    /// Acts on the census of a review.
    pub(super) fn end_review(&mut self, now: Now, census: &Census, out: &mut Outbox) -> Result<(), StoreFault> {
        let (mut keeping, mut leaving) = (Vec::new(), Vec::new());
        for payload in &census.payloads {
            let (hash, others, is_kept) = (payload.hash, census.keeping(payload.hash), self.keeps(payload.hash)?);
            let is_short = self.placing.copies.is_some_and(|copies| others.len() + usize::from(is_kept) < copies);
            match self.judge(payload, census, &others)? {
                Verdict::Nothing if is_short => {
                    self.placing.needs_relief |= !is_kept && self.placing.agenda.reviews(hash) == Some(RELIEF_AT)
                }
                Verdict::Nothing | Verdict::Decline => {
                    self.settle_payload(hash, now);
                    continue;
                }
                Verdict::Wait => {}
                Verdict::Fetch => self.plan_fetch(now, payload, others)?,
                Verdict::Change(change) => keeping.push((hash, change)),
                Verdict::Leave(keepers) => leaving.push((payload, keepers)),
            }
            self.placing.agenda.put_off(hash, is_short, now.instant, &mut self.rng);
        }
        if !keeping.is_empty() {
            self.persist(Persist { keeping, ..Persist::default() }, After::default(), out);
        }
        self.begin_leaving(now, leaving, out)
    }

    /// `others` are the peers that keep the payload.
    fn judge(&self, &Missing { hash, size, key }: &Missing, census: &Census, others: &[NodeId]) -> Result<Verdict, StoreFault> {
        let (me, is_kept) = (self.id(), self.records.store().copy(hash)?.map(|copy| copy.is_kept));
        let mut keepers = vec![me];
        if let Some(copies) = self.placing.copies {
            let ranking = Ranking::new(hash, &self.placing.sites);
            let candidates = ranking.candidates(copies, size);
            // A silent node keeps its place until it has been away for too long.
            let may_keep = |id| if id == me { is_kept == Some(true) } else { others.contains(&id) || !census.answers.contains_key(&id) };
            keepers = ranking.keepers(copies, |site: &Site| candidates.contains(&site.id) && (site.offer.fits(size) || may_keep(site.id)));
        }
        let is_keeper = keepers.contains(&me);
        keepers.retain(|id| others.contains(id));
        let has_trusted_copy = others.iter().any(|id| self.membership.trusts(*id));
        Ok(match (is_keeper, is_kept) {
            (true, None | Some(false)) if !has_trusted_copy && self.is_beyond_share(key, 0) => {
                let will_sweep = key.blob.owner().is_some_and(|owner| self.placing.overdrawn.contains(&owner));
                if will_sweep && !census.has_gaps { Verdict::Decline } else { Verdict::Wait }
            }
            (true, None) => Verdict::Fetch,
            (true, Some(false)) => Verdict::Change(KeepingChange::Keep),
            (false, Some(true)) if self.suffice(&keepers) => Verdict::Leave(keepers),
            (false, Some(true)) => Verdict::Wait,
            (false, None) if self.records.store().awaits(hash)? => {
                if !self.transfers.is_coming(hash) && has_trusted_copy {
                    Verdict::Change(KeepingChange::Waive)
                } else {
                    Verdict::Wait
                }
            }
            (true, Some(true)) | (false, Some(false) | None) => Verdict::Nothing,
        })
    }

    /// Wants a payload, as soon as the repair rate allows it.
    fn plan_fetch(&mut self, now: Now, payload: &Missing, mut holders: Vec<NodeId>) -> Result<(), StoreFault> {
        if self.transfers.wants(payload.hash) {
            return Ok(());
        }
        // A payload that no trusted node keeps is in danger, or its size is a lie. It neither waits nor delays others.
        let rate = NonZeroU64::new(self.placing.config.repair_rate).filter(|_| holders.iter().any(|id| self.membership.trusts(*id)));
        // If no transfer is planned, the turns taken so far were those of repairs that were called off.
        if self.transfers.count() == 0 {
            self.placing.next_repair = self.placing.next_repair.min(now.instant + LONGEST_TURN);
        }
        holders.shuffle(&mut self.rng);
        let candidates: Vec<NodeId> = self.names(payload)?.into_iter().chain(holders).collect();
        let Some(rate) = rate else {
            self.transfers.want(payload.clone(), &candidates, None, now.instant);
            return Ok(());
        };
        let at = self.placing.next_repair.max(now.instant);
        if self.transfers.want_as_repair(payload.clone(), &candidates, rate, at) {
            self.placing.next_repair = at + Duration::from_micros(payload.size.saturating_mul(1_000_000) / rate).min(LONGEST_TURN);
        }
        Ok(())
    }
}
