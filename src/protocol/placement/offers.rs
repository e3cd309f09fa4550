//! Maintains and gossips the layout, from which nodes compute where blocks are stored. The layout
//! consists of the network's settings and each node's offer, which states its capacity and its zone
//! (failure domain).
//!
//! A periodic capacity check updates this node's offer, and marks nodes that have been down for too
//! long so that repair replaces their copies.
//!
//! 1. The node that creates the log also chooses the initial settings of a new network. A node that
//!    moves to another network brings no settings.
//! 2. Every node has an owner, and the founder is the owner who created the network. Only the
//!    founder's nodes change the settings. A node accepts settings only from nodes of the founder
//!    or of its own owner.
//! 3. A node accepts an offer only from a peer that belongs to the founder, to this node's owner,
//!    or to the owner of the offering node. A node never lets a peer overwrite its own offer.
//! 4. A node pushes its own changes to `PUSH_FAN_OUT` random peers immediately. Anti-entropy
//!    repairs any other difference.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Context, Effect, PendingPersist, Placement, PlacementPurpose};
use crate::calls::ClientCall;
use crate::io::{Output, Persist, Reply};
use crate::membership::{Membership, allowance};
use crate::model::error::StoreError;
use crate::model::horizon::MAX_UNTRUSTED_COUNT;
use crate::model::ids::NodeId;
use crate::model::layout::capacity::{self, Misfit};
use crate::model::layout::rendezvous::Candidate;
use crate::model::layout::{CopyCount, Layout, LayoutChange, LayoutError, NetworkSettings, Offer};
use crate::model::member::MemberState;
use crate::model::owner::OwnerId;
use crate::store::Store;
use crate::wire::{MAX_COUNTED, Request};

/// To how many peers a node pushes a change of the layout.
const PUSH_FAN_OUT: usize = 8;
/// How often a node looks at its space, its damaged copies and the absent nodes.
const CAPACITY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Placement {
    /// Handles an operator's change of the layout. The reply waits until the change is on disk.
    pub(crate) fn on_layout_change(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        change: LayoutChange,
    ) {
        if let Err(error) = self.change_layout(cx, change) {
            return cx.output(Output::Reply(call, Reply::Layout(Err(error))));
        }
        self.renew_offer(cx);
        self.announce_layout(cx, Some(call));
    }

    /// Checks an operator's change, and applies it to the layout in memory.
    fn change_layout(
        &mut self,
        cx: &Context<'_, impl Store>,
        change: LayoutChange,
    ) -> Result<(), LayoutError> {
        let current = self.settings();
        let is_founder = cx.members.me().owner() == OwnerId::FOUNDER;
        match change {
            LayoutChange::Settings(change) => {
                if !is_founder {
                    return Err(LayoutError::Guest);
                }
                let settings = NetworkSettings {
                    serial: cx.now.wall.0.max(current.serial + 1),
                    copies: change.copies.unwrap_or(current.copies),
                    away: change.away.unwrap_or(current.away),
                    code: change.code.unwrap_or(current.code),
                };
                self.check_code(settings).map_err(LayoutError::Code)?;
                self.layout.settings = Some(settings);
            }
            LayoutChange::Drain(draining) => {
                if draining && current.copies == CopyCount::All {
                    return Err(LayoutError::AllCopies);
                }
                // The remaining nodes must be able to hold all shards. A guest's node has none.
                if draining
                    && is_founder
                    && let Some(code) = current.code
                {
                    let mut remaining = self.candidates.clone();
                    remaining.retain(|candidate| candidate.id != cx.me());
                    capacity::check_nodes(code, &remaining).map_err(LayoutError::Needed)?;
                }
                self.next_offer(cx.me()).draining = draining;
            }
        }
        Ok(())
    }

    /// Checks that the erasure code of the `new` settings fits their replication factor and the
    /// nodes.
    fn check_code(&self, new: NetworkSettings) -> Result<(), Misfit> {
        let Some(code) = new.code else { return Ok(()) };
        capacity::check_copies(code, new.copies)?;

        let current = self.settings();
        if current.copies == CopyCount::All {
            // The nodes have made no offers yet.
            return Err(Misfit::AllCopies);
        }
        if current.code == new.code {
            // The other settings can still change when the nodes have become too few for the code.
            return Ok(());
        }
        capacity::check_nodes(code, &self.candidates)
    }

    /// Periodically brings the layout up to date with this node's disk and with the members.
    /// `founded_log` says whether this node has created the network's log.
    pub(crate) fn check_capacity(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        founded_log: bool,
    ) -> Result<(), StoreError> {
        if founded_log {
            self.choose_initial_settings(cx);
        }
        if cx.now.instant < self.next_capacity_check {
            return Ok(());
        }
        self.next_capacity_check = cx.now.instant + CAPACITY_CHECK_INTERVAL;
        self.has_shards = cx.records.store().space().has_shards;

        let overdrawn = self.overdrawn_guests(cx.members, cx.records.store());
        if overdrawn != self.overdrawn {
            self.overdrawn = overdrawn;
            self.repair_queue.request_sweep(cx.now.instant);
            self.update_candidates(cx);
        }

        let has_new_offer = self.renew_offer(cx);
        let has_marked_nodes = self.mark_absent_nodes_away(cx);
        if has_new_offer || has_marked_nodes {
            self.announce_layout(cx, None);
        } else if self.members_fingerprint != Some(cx.members.fingerprint()) {
            self.update_candidates(cx);
        }

        if self.needs_repair() {
            self.queue_damaged_blocks(cx)?;
        }
        Ok(())
    }

    /// Gives a network without settings the replication factor from this node's configuration, if
    /// this node belongs to the founder.
    fn choose_initial_settings(&mut self, cx: &mut Context<'_, impl Store>) {
        if self.layout.settings.is_none()
            && let Some(copies) = self.config.copies
            && cx.members.me().owner() == OwnerId::FOUNDER
        {
            self.layout.settings = Some(NetworkSettings {
                copies,
                ..NetworkSettings::default()
            });
            self.renew_offer(cx);
            self.announce_layout(cx, None);
        }
    }

    /// Drops the settings of the network that this node leaves. They would otherwise replace those
    /// of the network that it joins, if they are later or greater.
    pub(crate) fn forget_settings(&mut self, cx: &mut Context<'_, impl Store>) {
        self.layout.settings = None;
        self.save_layout(cx, None);
    }

    /// Queues the blocks whose pieces were damaged here. Requests a sweep if a suspect piece has
    /// come back late, because it may be surplus by now.
    fn queue_damaged_blocks(&mut self, cx: &Context<'_, impl Store>) -> Result<(), StoreError> {
        let late_returns = cx.records.store().space().late_returns;
        if late_returns != self.late_returns {
            self.late_returns = late_returns;
            self.repair_queue.request_sweep(cx.now.instant);
        }
        for hash in cx.records.store().damaged(MAX_COUNTED)? {
            self.repair_queue.ensure_queued(hash, cx.now.instant);
        }
        Ok(())
    }

    /// Raises the serial of this node's offer, and returns the offer so that the caller can change
    /// it.
    fn next_offer(&mut self, me: NodeId) -> &mut Offer {
        let offer = self.layout.offers.entry(me).or_default();
        offer.serial += 1;
        offer
    }

    /// Makes a new offer if the last one is out of date, or if other nodes should check their
    /// blocks. Returns whether it did.
    fn renew_offer(&mut self, cx: &Context<'_, impl Store>) -> bool {
        if self.settings().copies == CopyCount::All {
            return false;
        }
        let space = cx.records.store().space();
        let last = self
            .layout
            .offers
            .get(&cx.me())
            .cloned()
            .unwrap_or_default();
        let mut offer = Offer {
            space: space.given,
            room: last.next_room(space.room),
            zone: self.config.zone.clone(),
            away: false,
            ..last
        };

        let is_first = last.serial == 0;
        // Repair sets this flag when only other nodes can mend a block. Any new offer makes them
        // check their blocks.
        let needs_relief = std::mem::take(&mut self.needs_relief);
        let is_needed = is_first || needs_relief || offer != last;
        if is_needed {
            offer.serial = last.serial + 1;
            self.layout.offers.insert(cx.me(), offer);
        }
        is_needed
    }

    /// Marks the offers of the nodes that have been absent for too long or were replaced, so that
    /// placement skips these nodes. Returns whether there were any.
    fn mark_absent_nodes_away(&mut self, cx: &Context<'_, impl Store>) -> bool {
        let max_absence = Duration::from_secs(self.settings().away.into());
        let mut has_marked = false;
        for (&id, &absent_since) in &self.absent {
            let is_overdue = cx.now.instant.since(absent_since) >= max_absence;
            if (is_overdue || is_replaced_by_me(cx.members, id))
                && !cx.members.is_live(id)
                && let Some(offer) = self.layout.offers.get_mut(&id)
            {
                offer.away = true;
                has_marked = true;
            }
        }
        has_marked
    }

    /// Derives the candidates, the replication factor and the code from the layout and the members.
    /// If any of them has changed, all blocks are checked for repair.
    fn update_candidates(&mut self, cx: &Context<'_, impl Store>) {
        let mut candidates = self.offering_members(cx.members);
        let copies = self.effective_copies(cx.members, &candidates);
        let code = self.settings().code;
        candidates.retain(|candidate| candidate.is_live || !candidate.offer.away);
        self.update_absent(cx, &candidates);

        let is_first_update = self.members_fingerprint.is_none();
        self.members_fingerprint = Some(cx.members.fingerprint());
        let has_changed = is_first_update
            || copies != self.copies
            || code != self.code
            || candidates != self.candidates;

        // A change needs a sweep, which checks all blocks for repair. A node that keeps everything
        // both before and after it needs one only if it has cached copies or shards.
        let always_keeps_everything = copies.is_none() && self.copies.is_none();
        if has_changed && (!always_keeps_everything || has_cache_or_shards(cx.records.store())) {
            self.repair_queue.request_sweep(cx.now.instant);
        }

        self.copies = copies;
        self.code = code;
        self.candidates = candidates;
    }

    /// Returns the members that have an offer and are not forgotten. Offers do not count while the
    /// settings make all nodes keep everything.
    fn offering_members(&self, members: &Membership) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        if self.settings().copies.number().is_none() {
            return candidates;
        }
        for (&id, offer) in &self.layout.offers {
            if let Some(member) = members.member(id)
                && member.state != MemberState::Forgotten
            {
                candidates.push(Candidate {
                    id,
                    owner: member.owner(),
                    is_live: member.state.is_live(),
                    offer: offer.clone(),
                });
            }
        }
        candidates
    }

    /// Returns the replication factor, or `None` if this node can simply keep every block.
    fn effective_copies(&self, members: &Membership, candidates: &[Candidate]) -> Option<usize> {
        let settings = self.settings();
        let copies = settings.copies.number()?;

        // Count the members too, because a newcomer may hear of them before their offers. It would
        // otherwise take the network for small, and begin to fetch everything.
        let nodes = candidates.len().max(members.live_count() + 1);
        let is_draining = candidates
            .iter()
            .any(|candidate| candidate.id == members.me().id && !candidate.offer.gives());
        let declines_some_blocks = is_draining || !self.overdrawn.is_empty();
        let needs_placement = nodes > copies || declines_some_blocks || settings.code.is_some();
        needs_placement.then_some(copies)
    }

    /// Notes since when each candidate has been absent, if this node may change that candidate's
    /// offer.
    fn update_absent(&mut self, cx: &Context<'_, impl Store>, candidates: &[Candidate]) {
        let my_owner = cx.members.me().owner();
        let mut absent = BTreeMap::new();
        for candidate in candidates {
            let may_change_offer = my_owner == OwnerId::FOUNDER || my_owner == candidate.owner;
            if !candidate.is_live && may_change_offer {
                let since = self.absent.get(&candidate.id).unwrap_or(&cx.now.instant);
                absent.insert(candidate.id, *since);
            }
        }
        self.absent = absent;
    }

    /// Puts a changed layout into effect, and persists it. `client` gets its reply when that is
    /// done.
    fn save_layout(&mut self, cx: &mut Context<'_, impl Store>, client: Option<ClientCall>) {
        self.fingerprint = self.layout.fingerprint();
        self.update_candidates(cx);

        let persist = Persist {
            layout: Some(Box::new(self.layout.clone())),
            ..Persist::default()
        };
        let pending = PendingPersist {
            client,
            ..PendingPersist::default()
        };
        self.persist(cx, persist, pending);
    }

    /// Saves a layout that this node has changed, and pushes it to some random peers.
    fn announce_layout(&mut self, cx: &mut Context<'_, impl Store>, client: Option<ClientCall>) {
        self.save_layout(cx, client);
        for peer in cx.members.pick_some(PUSH_FAN_OUT, &[], cx.rng) {
            self.send_layout(cx, peer);
        }
    }

    /// Sends the layout to a peer, which answers with its own.
    pub(crate) fn send_layout(&self, cx: &mut Context<'_, impl Store>, peer: NodeId) {
        cx.call(
            peer,
            Request::Layout(self.layout.clone()),
            PlacementPurpose::Layout,
        );
    }

    /// Merges a peer's newer settings and offers into the layout, as far as the peer has the right
    /// to change them.
    pub(crate) fn merge_layout(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        theirs: Layout,
    ) {
        let mut has_changed = false;
        // Any settings are newer than `None`.
        if cx.members.trusts(peer) && theirs.settings > self.layout.settings {
            self.layout.settings = theirs.settings;
            has_changed = true;
        }
        for (id, offer) in theirs.offers {
            if may_report_offer(cx.members, peer, id, &offer) {
                has_changed |= self.merge_offer(cx.me(), id, offer);
            }
        }
        if !has_changed {
            return;
        }

        cx.effects.push(Effect::Charge(peer, allowance::CLAIM));
        if self.renew_offer(cx) {
            self.announce_layout(cx, None);
        } else {
            self.save_layout(cx, None);
        }
    }

    /// Merges an offer of the node `id` into the layout. Returns whether it was newer than the
    /// known one.
    fn merge_offer(&mut self, me: NodeId, id: NodeId, offer: Offer) -> bool {
        let is_newer = self
            .layout
            .offers
            .get(&id)
            .is_none_or(|known| *known < offer);
        if !is_newer {
            return false;
        }
        let known = self.layout.offers.entry(id).or_default();
        if id == me {
            // No peer overwrites this node's offer. The greater serial refutes the peer's version.
            known.serial = offer.serial + 1;
        } else {
            *known = offer;
        }
        true
    }
}

/// Returns whether this node accepts from `peer` an offer of the node `id`.
fn may_report_offer(members: &Membership, peer: NodeId, id: NodeId, offer: &Offer) -> bool {
    let Some(member) = members.member(id) else {
        return false;
    };
    let is_serial_acceptable = members.trusts(peer) || offer.serial < MAX_UNTRUSTED_COUNT;
    members.speaks_for(peer, member.owner()) && is_serial_acceptable
}

/// Returns whether this node has taken over the address of the member `id`, which will then not
/// return. A restored node, or one with a new disk, has another id at the same address.
fn is_replaced_by_me(members: &Membership, id: NodeId) -> bool {
    let Some(member) = members.member(id) else {
        return false;
    };
    // Hidden members in different private networks may have the same address.
    let is_hidden = !member.relays().is_empty();
    member.address == members.me().address && !is_hidden
}

fn has_cache_or_shards(store: &impl Store) -> bool {
    let space = store.space();
    space.has_cache || space.has_shards
}
