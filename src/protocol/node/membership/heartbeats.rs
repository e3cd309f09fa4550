//! Sends and receives heartbeats on the local network.

use crate::io::{Event, Outbox, Output};
use crate::model::horizon::Horizon;
use crate::model::member::{Member, MemberState};
use crate::model::time::Now;
use crate::node::Node;
use crate::store::Store;
use crate::wire::{Heartbeat, VERSION};

impl<S: Store> Node<S> {
    /// Handles a datagram from the local network. A valid heartbeat counts as a claim of its
    /// sender, and as a sign of life.
    pub(in crate::node) fn on_datagram(&mut self, now: Now, datagram: &[u8], out: &mut Outbox) {
        let Some(lan) = &self.lan else {
            return;
        };
        if self.leaving {
            return;
        }
        let Ok(heartbeat) = Heartbeat::read(datagram, &self.cluster, Horizon::at(now.wall)) else {
            self.counters.heartbeats_ignored += 1;
            return;
        };
        let claim = heartbeat.claim();
        let sender = claim.id;

        if sender == self.id() {
            // Either this is the node's own heartbeat, or another node has the same key. A closed
            // network does not accept an unsigned heartbeat as evidence of that.
            if !self.is_closed_network() {
                self.renounce_if_claims_conflict(now, &[claim]);
            }
            return;
        }
        if self.is_closed_network() && !self.matches_signed_claim(&claim) {
            self.on_unverified_heartbeat(claim, out);
            return;
        }
        let is_unknown = self.membership.member(sender).is_none();
        if is_unknown && !lan.has_room() {
            self.counters.heartbeats_ignored += 1;
            return;
        }
        // A heartbeat does not say which network its sender belongs to.
        if self.has_network()
            && (is_unknown || self.networks.outsiders.contains(sender, now.instant))
        {
            self.counters.heartbeats_ignored += 1;
            self.visit(now, claim.target(), None, out);
            return;
        }

        self.counters.heartbeats_heard += 1;
        self.merge_and_spread_claims(now, sender, vec![claim], out);
        self.on_heard_from(now, sender, heartbeat.incarnation, out);

        // The node does not expect more heartbeats from an earlier run, or from a member that has
        // left or must first refute its death.
        if let Some(member) = self.membership.member(sender)
            && member.incarnation == heartbeat.incarnation
            && member.state == MemberState::Alive
            && let Some(lan) = &mut self.lan
        {
            lan.on_heartbeat(sender, now.instant);
        }
    }

    /// Returns whether the unsigned claim of a heartbeat only repeats what its member has signed.
    fn matches_signed_claim(&self, claim: &Member) -> bool {
        let Some(member) = self.membership.member(claim.id) else {
            return false;
        };
        !member.is_expelled()
            && member.incarnation == claim.incarnation
            && member.address == claim.address
    }

    /// Handles a heartbeat that would change a claim in a closed network. It is not signed, so it
    /// only shows where to look for a member that seems to be down.
    fn on_unverified_heartbeat(&mut self, claim: Member, out: &mut Outbox) {
        self.counters.heartbeats_ignored += 1;
        if let Some(member) = self.membership.member(claim.id)
            && !member.is_expelled()
            && member.state != MemberState::Alive
        {
            self.introduce(claim.address, None, out);
        }
    }

    /// Sends this node's heartbeat when it is due, and calls the members whose heartbeats have just
    /// stopped.
    pub(in crate::node) fn run_heartbeats(&mut self, now: Now, out: &mut Outbox) {
        let Some(lan) = &mut self.lan else {
            return;
        };
        let due = lan.on_deadline(now.instant, |id| {
            let member = self.membership.member(id);
            member.is_some_and(|member| member.state == MemberState::Alive)
        });

        if due.beat {
            let me = self.membership.me();
            out.push(Output::Heartbeat(Heartbeat {
                version: VERSION,
                cluster: self.cluster.clone(),
                id: me.id,
                incarnation: me.incarnation,
                address: me.address.clone(),
                key: me.key,
            }));
            self.counters.heartbeats_sent += 1;
        }
        for id in due.silent {
            out.push(Output::Event(Event::Silent(id)));
            self.begin_exchange(now, id, out);
        }
    }

    /// Returns a member as it is shown to users: a live member whose heartbeats have stopped
    /// appears as suspect, whatever other nodes hear of it.
    pub(super) fn with_heartbeat_state(&self, member: &Member) -> Member {
        let mut shown = member.clone();
        if member.state == MemberState::Alive
            && let Some(lan) = &self.lan
            && lan.is_doubted(member.id)
        {
            shown.state = MemberState::Suspect;
        }
        shown
    }
}
