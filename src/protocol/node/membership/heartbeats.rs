//! Sends and receives heartbeats on the local network.

use crate::io::{Event, Outbox, Output};
use crate::membership::Membership;
use crate::model::horizon::Horizon;
use crate::model::member::{Member, MemberState};
use crate::model::time::Now;
use crate::node::Node;
use crate::store::Store;
use crate::wire::{Heartbeat, VERSION};

impl<S: Store> Node<S> {
    /// Handles a datagram. If it is no heartbeat of this cluster, it changes nothing.
    pub(in crate::node) fn on_datagram(&mut self, now: Now, datagram: &[u8], out: &mut Outbox) {
        let Some(lan) = self.lan.as_ref().filter(|_| !self.leaving) else {
            return;
        };
        let Ok(heartbeat) = Heartbeat::read(datagram, &self.cluster, Horizon::at(now.wall)) else {
            self.counters.heartbeats_ignored += 1;
            return;
        };
        let claim = heartbeat.claim();
        let id = claim.id;
        // A heartbeat is not signed. In a closed network it shows where to look for a member, and
        // changes no claim.
        if self.is_closed_network() {
            let held = self
                .membership
                .member(id)
                .filter(|held| !held.is_expelled() && id != self.id());
            if held.is_none_or(|held| {
                (held.incarnation, &held.address) != (claim.incarnation, &claim.address)
            }) {
                self.counters.heartbeats_ignored += u64::from(id != self.id());
                if held.is_some_and(|held| held.state != MemberState::Alive) {
                    self.introduce(claim.address, None, out);
                }
                return;
            }
        } else if id == self.id() {
            // Either this is the node's own heartbeat, or another node has the same key.
            self.renounce_if_claims_conflict(now, &[claim]);
            return;
        }
        if self.membership.member(id).is_none() && !lan.has_room() {
            self.counters.heartbeats_ignored += 1;
            return;
        }
        self.counters.heartbeats_heard += 1;
        self.merge_and_spread_claims(now, id, vec![claim], out);
        self.on_heard_from(now, id, heartbeat.incarnation, out);
        // The node does not watch for more heartbeats of an earlier run, or of a member that has
        // left or must first refute its death.
        let is_current = |member: &Member| {
            member.incarnation == heartbeat.incarnation && member.state == MemberState::Alive
        };
        if self.membership.member(id).is_some_and(is_current)
            && let Some(lan) = &mut self.lan
        {
            lan.on_heartbeat(id, now.instant);
        }
    }

    /// Sends this node's heartbeat when it is due, and calls the members whose heartbeats have just
    /// stopped.
    pub(in crate::node) fn run_heartbeats(&mut self, now: Now, out: &mut Outbox) {
        let Some(lan) = &mut self.lan else { return };
        let membership: &Membership = &self.membership;
        let is_alive = |id| {
            membership
                .member(id)
                .is_some_and(|member| member.state == MemberState::Alive)
        };
        let due = lan.on_deadline(now.instant, is_alive);
        if due.beat {
            let Member {
                id,
                address,
                incarnation,
                key,
                ..
            } = self.membership.me().clone();
            self.counters.heartbeats_sent += 1;
            out.push(Output::Heartbeat(Heartbeat {
                version: VERSION,
                cluster: self.cluster.clone(),
                id,
                incarnation,
                address,
                key,
            }));
        }
        for id in due.silent {
            out.push(Output::Event(Event::Silent(id)));
            self.begin_exchange(now, id, out);
        }
    }

    /// A member as users see it: if its heartbeats have stopped, it is suspect here, whatever
    /// others hear of it.
    pub(super) fn with_heartbeat_state(&self, member: &Member) -> Member {
        let doubted = member.state == MemberState::Alive
            && self
                .lan
                .as_ref()
                .is_some_and(|lan| lan.is_doubted(member.id));
        Member {
            state: if doubted {
                MemberState::Suspect
            } else {
                member.state
            },
            ..member.clone()
        }
    }
}
