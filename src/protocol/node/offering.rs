//! How the layout changes, and how it reaches the other nodes.
//!
//! 1. The node that founds the message history gives a new network its settings.
//! 2. Only the founder's nodes change the settings, and a node takes them only from a node that it trusts.
//! 3. A node takes an offer from a node that speaks for the offer's owner. It never takes its own from another.
//! 4. A node sends its own changes to a few peers at once. Exchanges find every other difference.

use std::time::Duration;

use crate::io::{Outbox, Output, Persist, Reply};
use crate::membership::allowance;
use crate::model::calls::ClientCall;
use crate::model::error::StoreFault;
use crate::model::horizon::MODEST;
use crate::model::ids::NodeId;
use crate::model::layout::{CopyCount, Layout, LayoutChange, LayoutFault, NetworkSettings, Offer};
use crate::model::member::MemberState;
use crate::model::owner::OwnerId;
use crate::model::rendezvous::Site;
use crate::model::time::Now;
use crate::node::{After, Node, Purpose};
use crate::store::Store;
use crate::wire::{MAX_COUNTED, Request};

/// How many peers hear of a change at once.
const TOLD: usize = 8;
/// How often a node looks at its space, its damaged copies and the absent nodes.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);

impl<S: Store> Node<S> {
    /// An operator changes the layout. The reply waits for the disk.
    pub(super) fn on_layout_change(&mut self, now: Now, call: ClientCall, change: LayoutChange, out: &mut Outbox) {
        let (held, mut refuse) = (self.settings(), |fault| out.push(Output::Reply(call, Reply::Layout(Err(fault)))));
        match change {
            LayoutChange::Settings(..) if self.membership.me().owner() != OwnerId::FOUNDER => return refuse(LayoutFault::Guest),
            LayoutChange::Drain(true) if held.copies == CopyCount::All => return refuse(LayoutFault::AllCopies),
            LayoutChange::Settings(copies, away) => {
                let (copies, away) = (copies.unwrap_or(held.copies), away.unwrap_or(held.away));
                self.placing.layout.settings = Some(NetworkSettings { serial: now.wall.0.max(held.serial + 1), copies, away });
            }
            LayoutChange::Drain(draining) => self.next_offer().draining = draining,
        }
        self.renew_offer();
        self.announce_layout(now, Some(call), out);
    }

    /// Brings the layout up to date with this node's disk and with the members.
    pub(super) fn survey(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        if let (None, Some(copies)) = (self.placing.layout.settings, self.placing.config.copies)
            && self.history.founding().is_some_and(|founding| founding.founder == self.id())
            && self.membership.me().owner() == OwnerId::FOUNDER
        {
            self.placing.layout.settings = Some(NetworkSettings { copies, ..NetworkSettings::default() });
            self.renew_offer();
            self.announce_layout(now, None, out);
        }
        if now.instant < self.placing.next_survey {
            return Ok(());
        }
        self.placing.next_survey = now.instant + SURVEY_INTERVAL;
        let overdrawn = self.overdrawn_guests();
        if overdrawn != self.placing.overdrawn {
            self.placing.overdrawn = overdrawn;
            self.placing.agenda.sweep(now.instant);
            self.list_sites(now);
        }
        if self.renew_offer() | self.pass_over_absent(now) {
            self.announce_layout(now, None, out);
        } else if self.placing.members != Some(self.membership.fingerprint()) {
            self.list_sites(now);
        }
        if self.placing.copies.is_some() {
            for hash in self.records.store().damaged(MAX_COUNTED)? {
                self.placing.agenda.include(hash, now.instant);
            }
        }
        Ok(())
    }

    /// This node's offer, with the next serial.
    fn next_offer(&mut self) -> &mut Offer {
        let offer = self.placing.layout.offers.entry(self.membership.me().id).or_default();
        offer.serial += 1;
        offer
    }

    /// Makes a new offer if the last one no longer holds. Returns whether it did.
    fn renew_offer(&mut self) -> bool {
        if self.settings().copies == CopyCount::All {
            return false;
        }
        let (space, held) = (self.records.store().space(), self.placing.layout.offers.get(&self.id()).cloned().unwrap_or_default());
        let offer =
            Offer { space: space.given, room: held.next_room(space.room), zone: self.placing.config.zone.clone(), away: false, ..held };
        let is_new = std::mem::take(&mut self.placing.needs_relief) || offer != held || held.serial == 0;
        if is_new {
            *self.next_offer() = Offer { serial: held.serial + 1, ..offer };
        }
        is_new
    }

    /// Marks the offers of the nodes that have been away for too long. Returns whether there were any.
    fn pass_over_absent(&mut self, now: Now) -> bool {
        let (away, mut any) = (Duration::from_secs(self.settings().away.into()), false);
        // A restored node, or one with a new disk, has another id at the same address. The earlier one will not return.
        let is_replaced = |id: NodeId| self.membership.member(id).is_some_and(|member| member.address == self.membership.me().address);
        for (id, _) in self.placing.absent.iter().filter(|(id, since)| now.instant.since(**since) >= away || is_replaced(**id)) {
            if let Some(offer) = self.placing.layout.offers.get_mut(id).filter(|_| !self.membership.is_live(*id)) {
                (offer.away, any) = (true, true);
            }
        }
        any
    }

    /// Derives the sites from layout and members. If they have changed, all payloads are reviewed.
    fn list_sites(&mut self, now: Now) {
        let (me, mine, copies) = (self.id(), self.membership.me().owner(), self.settings().copies.number());
        let site = |(id, offer): (&NodeId, &Offer)| {
            let member = self.membership.member(*id).filter(|member| member.state != MemberState::Forgotten)?;
            Some(Site { id: *id, owner: member.owner(), is_live: member.state.is_live(), offer: offer.clone() })
        };
        let mut sites: Vec<Site> = self.placing.layout.offers.iter().filter(|_| copies.is_some()).filter_map(site).collect();
        // A newcomer may hear of the members before their offers. It must not begin to fetch everything.
        let nodes = sites.len().max(self.membership.live_count() + 1);
        let declines_some = !self.placing.overdrawn.is_empty() || sites.iter().any(|site| site.id == me && !site.offer.gives());
        let copies = copies.filter(|copies| nodes > *copies || declines_some);
        sites.retain(|site| site.is_live || !site.offer.away);

        let placing = &mut self.placing;
        let absent = sites.iter().filter(|site| !site.is_live && [OwnerId::FOUNDER, site.owner].contains(&mine));
        placing.absent = absent.map(|site| (site.id, placing.absent.get(&site.id).copied().unwrap_or(now.instant))).collect();
        let is_first = placing.members.replace(self.membership.fingerprint()).is_none();
        let has_changed = is_first || (copies, &sites) != (placing.copies, &placing.sites);
        if has_changed && (copies.or(placing.copies).is_some() || self.records.store().space().has_cache) {
            placing.agenda.sweep(now.instant);
        }
        (placing.copies, placing.sites) = (copies, sites);
    }

    fn keep_layout(&mut self, now: Now, arranged: Option<ClientCall>, out: &mut Outbox) {
        self.placing.fingerprint = self.placing.layout.fingerprint();
        self.list_sites(now);
        let layout = Some(Box::new(self.placing.layout.clone()));
        self.persist(Persist { layout, ..Persist::default() }, After { arranged, ..After::default() }, out);
    }

    fn announce_layout(&mut self, now: Now, arranged: Option<ClientCall>, out: &mut Outbox) {
        self.keep_layout(now, arranged, out);
        self.membership.pick_some(TOLD, &[], &mut self.rng).into_iter().for_each(|peer| self.send_layout(peer, out));
    }

    /// Sends the layout to a peer, which answers with its own.
    pub(super) fn send_layout(&mut self, peer: NodeId, out: &mut Outbox) {
        if let Some(target) = self.membership.target(peer) {
            self.call(target, Request::Layout(self.placing.layout.clone()), Purpose::Layout(peer), out);
        }
    }

    /// Takes from a peer's layout what the peer may say.
    pub(super) fn merge_layout(&mut self, now: Now, peer: NodeId, theirs: Layout, out: &mut Outbox) {
        let (me, is_trusted, layout) = (self.id(), self.membership.trusts(peer), &mut self.placing.layout);
        let mut has_changed = is_trusted && theirs.settings > layout.settings;
        if has_changed {
            layout.settings = theirs.settings;
        }
        for (id, offer) in theirs.offers {
            let is_believed = self.membership.member(id).is_some_and(|member| self.membership.speaks_for(peer, member.owner()));
            if is_believed && (is_trusted || offer.serial < MODEST) && layout.offers.get(&id) < Some(&offer) {
                let held = layout.offers.entry(id).or_default();
                *held = if id == me { Offer { serial: offer.serial + 1, ..held.clone() } } else { offer };
                has_changed = true;
            }
        }
        if has_changed {
            self.charge(now, peer, allowance::CLAIM);
            if self.renew_offer() { self.announce_layout(now, None, out) } else { self.keep_layout(now, None, out) }
        }
    }
}
