//! Maintains and gossips the layout, from which nodes compute where blocks are stored. The layout
//! consists of the network's settings and each node's offer, which states its capacity and its zone
//! (failure domain).
//!
//! A periodic capacity check updates this node's offer, and marks nodes that have been down for too
//! long so that repair replaces their copies.
//!
//! 1. The node that creates the log also chooses the initial settings of a new network.
//! 2. Every node has an owner, and the founder is the owner who created the network. Only the
//!    founder's nodes change the settings. A node accepts settings only from nodes of the founder
//!    or of its own owner.
//! 3. A node accepts an offer only from a peer that belongs to the founder, to this node's owner,
//!    or to the owner of the offering node. A node never lets a peer overwrite its own offer.
//! 4. A node pushes its own changes to `PUSH_FAN_OUT` random peers immediately. Anti-entropy
//!    repairs any other difference.

use std::time::Duration;

use super::{Context, Effect, Pending, Placement, PlacementPurpose};
use crate::calls::ClientCall;
use crate::io::{Output, Persist, Reply};
use crate::membership::allowance;
use crate::model::error::StoreError;
use crate::model::horizon::MODEST;
use crate::model::ids::NodeId;
use crate::model::layout::capacity::{self, Misfit};
use crate::model::layout::rendezvous::Candidate;
use crate::model::layout::retention::Space;
use crate::model::layout::{CopyCount, Layout, LayoutChange, LayoutError, NetworkSettings, Offer};
use crate::model::member::MemberState;
use crate::model::owner::OwnerId;
use crate::store::Store;
use crate::wire::{MAX_COUNTED, Request};

/// How many peers hear of a change at once.
const PUSH_FAN_OUT: usize = 8;
/// How often a node looks at its space, its damaged copies and the absent nodes.
const CAPACITY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Placement {
    /// An operator changes the layout. The reply waits for the disk.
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

    fn change_layout(
        &mut self,
        cx: &Context<'_, impl Store>,
        change: LayoutChange,
    ) -> Result<(), LayoutError> {
        let held = self.settings();
        let is_founder = cx.members.me().owner() == OwnerId::FOUNDER;
        match change {
            LayoutChange::Settings(_) if !is_founder => return Err(LayoutError::Guest),
            LayoutChange::Drain(true) if held.copies == CopyCount::All => {
                return Err(LayoutError::AllCopies);
            }
            LayoutChange::Settings(change) => {
                let settings = NetworkSettings {
                    serial: cx.now.wall.0.max(held.serial + 1),
                    copies: change.copies.unwrap_or(held.copies),
                    away: change.away.unwrap_or(held.away),
                    code: change.code.unwrap_or(held.code),
                };
                self.check_code(settings).map_err(LayoutError::Code)?;
                self.layout.settings = Some(settings);
            }
            LayoutChange::Drain(draining) => {
                if let Some(code) = held.code.filter(|_| draining && is_founder) {
                    let others = Vec::from_iter(
                        self.candidates
                            .iter()
                            .filter(|candidate| candidate.id != cx.me())
                            .cloned(),
                    );
                    capacity::check_nodes(code, &others).map_err(LayoutError::Needed)?;
                }
                self.next_offer(cx.me()).draining = draining;
            }
        }
        Ok(())
    }

    /// Checks the code of new settings. The other settings can still change when the nodes have
    /// become too few for it.
    fn check_code(&self, new: NetworkSettings) -> Result<(), Misfit> {
        let Some(code) = new.code else { return Ok(()) };
        capacity::check_copies(code, new.copies)?;
        match self.settings() {
            // The nodes have made no offers yet.
            NetworkSettings {
                copies: CopyCount::All,
                ..
            } => Err(Misfit::AllCopies),
            held if held.code == new.code => Ok(()),
            _ => capacity::check_nodes(code, &self.candidates),
        }
    }

    /// Brings the layout up to date with this node's disk and with the members.
    pub(crate) fn check_capacity(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        founded_log: bool,
    ) -> Result<(), StoreError> {
        if let (None, Some(copies)) = (self.layout.settings, self.config.copies)
            && founded_log
            && cx.members.me().owner() == OwnerId::FOUNDER
        {
            self.layout.settings = Some(NetworkSettings {
                copies,
                ..NetworkSettings::default()
            });
            self.renew_offer(cx);
            self.announce_layout(cx, None);
        }
        if cx.now.instant < self.next_capacity_check {
            return Ok(());
        }
        self.next_capacity_check = cx.now.instant + CAPACITY_CHECK_INTERVAL;
        self.has_shards = self.layout.settings.is_some() && cx.records.store().space().has_shards;
        let overdrawn = self.overdrawn_guests(cx.members, cx.records.store());
        if overdrawn != self.overdrawn {
            self.overdrawn = overdrawn;
            self.repair_queue.sweep(cx.now.instant);
            self.list_candidates(cx);
        }
        if self.renew_offer(cx) | self.pass_over_absent(cx) {
            self.announce_layout(cx, None);
        } else if self.members != Some(cx.members.fingerprint()) {
            self.list_candidates(cx);
        }
        if self.needs_repair() {
            let late_returns = cx.records.store().space().late_returns;
            if std::mem::replace(&mut self.late_returns, late_returns) != late_returns {
                self.repair_queue.sweep(cx.now.instant);
            }
            for hash in cx.records.store().damaged(MAX_COUNTED)? {
                self.repair_queue.include(hash, cx.now.instant);
            }
        }
        Ok(())
    }

    /// This node's offer, with the next serial.
    fn next_offer(&mut self, me: NodeId) -> &mut Offer {
        let offer = self.layout.offers.entry(me).or_default();
        offer.serial += 1;
        offer
    }

    /// Makes a new offer if the last one no longer holds. Returns whether it did.
    fn renew_offer(&mut self, cx: &Context<'_, impl Store>) -> bool {
        if self.settings().copies == CopyCount::All {
            return false;
        }
        let space = cx.records.store().space();
        let held = self
            .layout
            .offers
            .get(&cx.me())
            .cloned()
            .unwrap_or_default();
        let offer = Offer {
            space: space.given,
            room: held.next_room(space.room),
            zone: self.config.zone.clone(),
            away: false,
            ..held
        };
        let is_new = std::mem::take(&mut self.needs_relief) || offer != held || held.serial == 0;
        if is_new {
            *self.next_offer(cx.me()) = Offer {
                serial: held.serial + 1,
                ..offer
            };
        }
        is_new
    }

    /// Marks the offers of the nodes that have been away for too long. Returns whether there were
    /// any.
    fn pass_over_absent(&mut self, cx: &mut Context<'_, impl Store>) -> bool {
        let away = Duration::from_secs(self.settings().away.into());
        let mut any = false;
        // A restored node, or one with a new disk, has another id at the same address. The earlier
        // one will not return. Hidden members of different homes may have the same address, though.
        let is_replaced = |id: NodeId| {
            cx.members.member(id).is_some_and(|member| {
                member.address == cx.members.me().address && member.relays().is_empty()
            })
        };
        for (id, _) in self
            .absent
            .iter()
            .filter(|(id, since)| cx.now.instant.since(**since) >= away || is_replaced(**id))
        {
            if let Some(offer) = self
                .layout
                .offers
                .get_mut(id)
                .filter(|_| !cx.members.is_live(*id))
            {
                (offer.away, any) = (true, true);
            }
        }
        any
    }

    /// Derives the candidates from layout and members. If they have changed, all blocks are
    /// checked for repair.
    fn list_candidates(&mut self, cx: &mut Context<'_, impl Store>) {
        let me = cx.me();
        let mine = cx.members.me().owner();
        let copies = self.settings().copies.number();
        let code = self.settings().code;
        let candidate = |(id, offer): (&NodeId, &Offer)| {
            let member = cx
                .members
                .member(*id)
                .filter(|member| member.state != MemberState::Forgotten)?;
            Some(Candidate {
                id: *id,
                owner: member.owner(),
                is_live: member.state.is_live(),
                offer: offer.clone(),
            })
        };
        let mut candidates: Vec<Candidate> = self
            .layout
            .offers
            .iter()
            .filter(|_| copies.is_some())
            .filter_map(candidate)
            .collect();
        // A newcomer may hear of the members before their offers. It must not begin to fetch
        // everything.
        let nodes = candidates.len().max(cx.members.live_count() + 1);
        let declines_some = !self.overdrawn.is_empty()
            || candidates
                .iter()
                .any(|candidate| candidate.id == me && !candidate.offer.gives());
        let copies = copies.filter(|copies| nodes > *copies || declines_some || code.is_some());
        candidates.retain(|candidate| candidate.is_live || !candidate.offer.away);

        let absent = candidates.iter().filter(|candidate| {
            !candidate.is_live && [OwnerId::FOUNDER, candidate.owner].contains(&mine)
        });
        self.absent = absent
            .map(|candidate| {
                (
                    candidate.id,
                    self.absent
                        .get(&candidate.id)
                        .copied()
                        .unwrap_or(cx.now.instant),
                )
            })
            .collect();
        let is_first = self.members.replace(cx.members.fingerprint()).is_none();
        let has_changed =
            is_first || (copies, code, &candidates) != (self.copies, self.code, &self.candidates);
        let has_surplus = |space: Space| space.has_cache || space.has_shards;
        if has_changed
            && (copies.or(self.copies).is_some() || has_surplus(cx.records.store().space()))
        {
            self.repair_queue.sweep(cx.now.instant);
        }
        self.copies = copies;
        self.code = code;
        self.candidates = candidates;
    }

    fn keep_layout(&mut self, cx: &mut Context<'_, impl Store>, arranged: Option<ClientCall>) {
        self.fingerprint = self.layout.fingerprint();
        self.list_candidates(cx);
        let layout = Some(Box::new(self.layout.clone()));
        self.persist(
            cx,
            Persist {
                layout,
                ..Persist::default()
            },
            Pending {
                arranged,
                ..Pending::default()
            },
        );
    }

    fn announce_layout(&mut self, cx: &mut Context<'_, impl Store>, arranged: Option<ClientCall>) {
        self.keep_layout(cx, arranged);
        cx.members
            .pick_some(PUSH_FAN_OUT, &[], cx.rng)
            .into_iter()
            .for_each(|peer| self.send_layout(cx, peer));
    }

    /// Sends the layout to a peer, which answers with its own.
    pub(crate) fn send_layout(&self, cx: &mut Context<'_, impl Store>, peer: NodeId) {
        cx.call(
            peer,
            Request::Layout(self.layout.clone()),
            PlacementPurpose::Layout,
        );
    }

    /// Takes from a peer's layout what the peer may say.
    pub(crate) fn merge_layout(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        peer: NodeId,
        theirs: Layout,
    ) {
        let me = cx.me();
        let is_trusted = cx.members.trusts(peer);
        let layout = &mut self.layout;
        let mut has_changed = is_trusted && theirs.settings > layout.settings;
        if has_changed {
            layout.settings = theirs.settings;
        }
        for (id, offer) in theirs.offers {
            let is_believed = cx
                .members
                .member(id)
                .is_some_and(|member| cx.members.speaks_for(peer, member.owner()));
            if is_believed
                && (is_trusted || offer.serial < MODEST)
                && layout.offers.get(&id) < Some(&offer)
            {
                let held = layout.offers.entry(id).or_default();
                *held = if id == me {
                    Offer {
                        serial: offer.serial + 1,
                        ..held.clone()
                    }
                } else {
                    offer
                };
                has_changed = true;
            }
        }
        if has_changed {
            cx.effects.push(Effect::Charge(peer, allowance::CLAIM));
            if self.renew_offer(cx) {
                self.announce_layout(cx, None)
            } else {
                self.keep_layout(cx, None)
            }
        }
    }
}
