//! The state of placement at a node, and what the other parts of the node ask it.
//!
//! While every node keeps everything, [`Placing::copies`] is `None`, and nothing here reads the store or calls a peer.

use std::collections::{BTreeMap, BTreeSet};

use crate::io::{Outbox, Persist};
use crate::model::error::StoreFault;
use crate::model::ids::{ContentHash, NodeId};
use crate::model::item::RecordKey;
use crate::model::keeping::KeepingChange;
use crate::model::layout::{Contribution, Layout, NetworkSettings, NoPlace, PlacementConfig, PlacementStatus};
use crate::model::owner::OwnerId;
use crate::model::rendezvous::{Ranking, Site};
use crate::model::time::{Instant, Now};
use crate::model::version::VersionId;
use crate::node::counting::Census;
use crate::node::letting_go::LettingGo;
use crate::node::{After, Node};
use crate::placement::agenda::Agenda;
use crate::store::{Missing, Store};

/// So many nodes behind the keepers are likely holders too: they were keepers before others joined.
const FORMER: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Placing {
    pub(super) config: PlacementConfig,
    pub(super) layout: Layout,
    /// The fingerprint of the layout.
    pub(super) fingerprint: Option<u32>,
    /// How many nodes keep a payload; `None` if this node keeps everything.
    pub(super) copies: Option<usize>,
    pub(super) sites: Vec<Site>,
    /// The fingerprint of the members from which the sites were derived.
    pub(super) members: Option<u64>,
    /// The guests that were overdrawn at the last survey. A sweep follows each change.
    pub(super) overdrawn: BTreeSet<OwnerId>,
    /// Since when this node has missed each site that is not live.
    pub(super) absent: BTreeMap<NodeId, Instant>,
    /// This node has no room for a payload that lacks copies. Its next offer makes the others look.
    pub(super) needs_relief: bool,
    pub(super) agenda: Agenda,
    /// One for each client that waits, and under `None` that of the review under way.
    pub(super) censuses: BTreeMap<Option<crate::model::calls::ClientCall>, Census>,
    pub(super) letting_go: LettingGo,
    pub(super) next_survey: Instant,
    pub(super) next_review: Instant,
    /// When the repair rate allows the next fetch.
    pub(super) next_repair: Instant,
}

impl Placing {
    pub(super) fn new(config: PlacementConfig, layout: Layout) -> Self {
        Self { config, fingerprint: layout.fingerprint(), layout, ..Self::default() }
    }

    /// When the next review may begin. One review runs at a time, with the letting go that follows from it.
    pub(super) fn review_due(&self) -> Option<Instant> {
        let is_free = !self.censuses.contains_key(&None) && !self.letting_go.is_under_way();
        self.agenda.deadline().filter(|_| is_free).map(|at| at.max(self.next_review))
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.review_due().or(self.letting_go.deadline())
    }
}

impl<S: Store> Node<S> {
    /// The settings of the network, as far as this node knows.
    pub fn settings(&self) -> NetworkSettings {
        self.placing.layout.settings.unwrap_or_default()
    }

    /// How far placement is.
    pub fn placement(&self) -> PlacementStatus {
        let Placing { agenda, sites, .. } = &self.placing;
        let (open, short) = agenda.counts();
        PlacementStatus { settings: self.settings(), sites: sites.clone(), short, open, is_sweeping: agenda.is_sweeping() }
    }

    /// The other live nodes at which placement may have put a payload, the likeliest first; `None` if this node is to
    /// keep everything.
    pub fn likely_holders(&self, hash: ContentHash, size: u64) -> Option<Vec<NodeId>> {
        let (copies, ranking) = (self.placing.copies?, Ranking::new(hash, &self.placing.sites));
        let mut holders = ranking.candidates(copies, size);
        let former = ranking.keepers(FORMER, |site| !holders.contains(&site.id));
        holders.extend(self.placing.sites.iter().filter(|site| !site.offer.gives()).map(|site| site.id).chain(former));
        holders.retain(|id| self.membership.is_live(*id));
        Some(holders)
    }

    /// Whether this node has to keep a payload that no full node keeps already. If one does, a review ends the
    /// extra copy.
    pub(super) fn is_keeper(&self, hash: ContentHash, size: u64) -> bool {
        let is_able = |site: &Site| site.offer.fits(size);
        self.placing.copies.is_none_or(|copies| Ranking::new(hash, &self.placing.sites).keepers(copies, is_able).contains(&self.id()))
    }

    /// Whether the payload is here durably, and is not cache.
    pub(super) fn keeps(&self, hash: ContentHash) -> Result<bool, StoreFault> {
        Ok(self.records.store().copy(hash)?.is_some_and(|copy| copy.is_kept))
    }

    /// Why the network does not take an upload of `size` bytes at this node; `None` if it does.
    pub fn lack_of_place(&self, size: u64) -> Option<NoPlace> {
        if let Some(copies) = self.placing.copies {
            let giving = || self.placing.sites.iter().filter(|site| site.offer.gives());
            if !giving().any(|site| site.id == self.id()) {
                return Some(NoPlace::Draining);
            }
            // A guest that says that it is full must not stop the uploads of others.
            let needed = copies.min(giving().filter(|site| self.membership.trusts(site.id)).count());
            if giving().filter(|site| site.id == self.id() || site.offer.fits(size)).count() < needed {
                return Some(NoPlace::NetworkFull(needed));
            }
        }
        self.contribution(self.membership.me().owner(), size).filter(Contribution::is_overdrawn).map(NoPlace::BeyondShare)
    }

    /// The payload that a receipt for this version stands for.
    pub(super) fn payload_of(&self, key: RecordKey, version: VersionId) -> Result<Option<Missing>, StoreFault> {
        let record = self.records.record(key)?;
        let payload = record.version_or_successor(version).and_then(|version| version.content.payload());
        Ok(payload.map(|payload| Missing { hash: payload.hash, size: payload.size, key }))
    }

    /// The peers to ask for receipts of a version: its keepers, if only the nodes that answer count. `None` if any peer
    /// will do.
    pub(super) fn receivers(&self, key: RecordKey, version: VersionId) -> Result<Option<Vec<NodeId>>, StoreFault> {
        let Some(copies) = self.placing.copies else { return Ok(None) };
        let Some(Missing { hash, size, .. }) = self.payload_of(key, version)? else { return Ok(None) };
        let is_able = |site: &Site| site.id == self.id() || site.offer.fits(size) && self.membership.is_probed(site.id);
        Ok(Some(Ranking::new(hash, &self.placing.sites).keepers(copies, is_able).into_iter().filter(|id| *id != self.id()).collect()))
    }

    /// A peer wants a receipt. This node keeps the payload even if it is no keeper, until the keepers have it.
    pub(super) fn keep_for_receipt(
        &mut self,
        now: Now,
        from: NodeId,
        key: RecordKey,
        version: VersionId,
        out: &mut Outbox,
    ) -> Result<(), StoreFault> {
        if self.placing.copies.is_none() {
            return Ok(());
        }
        let Some(missing) = self.payload_of(key, version)? else { return Ok(()) };
        if self.is_beyond_share(key, 0) {
            return Ok(());
        }
        match self.records.store().copy(missing.hash)? {
            None => _ = self.transfers.want(missing, &[from], None, now.instant),
            Some(copy) if copy.is_kept => {}
            Some(_) => {
                let persist = Persist { keeping: vec![(missing.hash, KeepingChange::Keep)], ..Persist::default() };
                self.persist(persist, After { keys: vec![key], ..After::default() }, out);
            }
        }
        Ok(())
    }

    /// These records are on disk, so their payloads go on the agenda.
    pub(super) fn note_records(&mut self, now: Now, keys: &[RecordKey]) -> Result<(), StoreFault> {
        for key in keys.iter().filter(|_| self.placing.copies.is_some()) {
            for payload in self.records.record(*key)?.versions().iter().filter_map(|version| version.content.payload()) {
                self.placing.agenda.note(payload.hash, now.instant);
            }
        }
        Ok(())
    }
}
