//! Connects the member list and the failure detector to the rest of the node.
//!
//! This file merges and spreads claims about members. Its submodules contact new nodes, send
//! SWIM's probes, handle LAN heartbeats, and give up a key that another node has too.

mod contacts;
mod duplicates;
mod heartbeats;
mod probes;

use std::time::Duration;

pub(super) use self::duplicates::key_change_error;
use crate::calls::{ClientCall, Target};
use crate::io::{Event, MemberView, Outbox, Output, Persist, Reply};
use crate::membership::{Doubt, Heard, Merged, allowance};
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberState, Suspicion};
use crate::model::time::Now;
use crate::node::trust::Informant;
use crate::node::{AfterPersist, Node, Purpose};
use crate::store::Store;
use crate::sync::rumors::MAX_PUSHED_ON;
use crate::wire::{MembersRequest, Request};

impl<S: Store> Node<S> {
    pub(super) fn on_heard_from(
        &mut self,
        now: Now,
        from: NodeId,
        incarnation: u64,
        out: &mut Outbox,
    ) {
        self.lan
            .iter_mut()
            .for_each(|lan| lan.on_sign_of_life(from));
        self.notice_end_of_silence(now);
        self.probes.end(from);
        self.incompatible.remove(&from);
        match self.membership.on_heard(from, incarnation, now.instant) {
            Heard::Usual => {}
            Heard::Recovered(suspicion) => {
                self.counters.suspicions_false += 1;
                out.push(Output::Event(Event::MemberChanged(
                    from,
                    MemberState::Alive,
                )));
                if let Some(suspicion) = suspicion {
                    self.sync.rumors().push_suspicion(from, suspicion);
                }
            }
            Heard::Mistaken => self.sync.rumors().push_member(from, from),
        }
    }

    /// A member answered at its address. From now on this node remembers it.
    pub(super) fn mark_as_met(&mut self, now: Now, id: NodeId, out: &mut Outbox) {
        self.uniqueness.on_met(now.instant);
        let met = self.membership.on_met(id);
        self.persist_members(met.into_iter().collect(), None, out);
    }

    /// Merges claims that another node sent for comparison.
    pub(super) fn merge_and_spread_claims(
        &mut self,
        now: Now,
        from: NodeId,
        claims: Vec<Member>,
        out: &mut Outbox,
    ) {
        let changed = self.merge_claims(now, Informant::Node(from), claims, out);
        if changed.len() <= MAX_PUSHED_ON {
            changed
                .into_iter()
                .for_each(|id| self.sync.rumors().spread_member(id, Some(from)));
        }
    }

    /// Merges claims and suspicions that another node pushed, and pushes on those that are new
    /// here.
    pub(super) fn on_member_rumors(
        &mut self,
        now: Now,
        from: NodeId,
        members: Vec<Member>,
        suspicions: Vec<Suspicion>,
        out: &mut Outbox,
    ) {
        for id in self.merge_claims(now, Informant::Node(from), members, out) {
            self.sync.rumors().spread_member(id, Some(from));
        }
        // This node does not probe the suspects because of others' suspicions: if every node did,
        // there would be a storm of probes.
        for suspicion in suspicions {
            // This node refutes every suspicion of its present run, because the suspecter needs
            // that to trust it again.
            let is_mine = (suspicion.id, suspicion.incarnation)
                == (self.id(), self.membership.me().incarnation);
            if !is_mine && !self.believes_report(from, suspicion.id) {
                continue;
            }
            let doubt = self.membership.doubt(suspicion, now.instant);
            if matches!(doubt, Doubt::Mine(Some(_))) {
                self.charge(now, from, allowance::REFUTATION);
            }
            self.act_on_suspicion(suspicion, doubt, Some(from), out);
        }
    }

    /// Whether this node believes `witness` when it says that the member `about` answers, or does
    /// not.
    pub(super) fn believes_report(&self, witness: NodeId, about: NodeId) -> bool {
        self.membership
            .owner_of(about)
            .is_some_and(|owner| self.membership.speaks_for(witness, owner))
    }

    /// Merges claims; returns the members whose claims changed.
    fn merge_claims(
        &mut self,
        now: Now,
        from: Informant,
        claims: Vec<Member>,
        out: &mut Outbox,
    ) -> Vec<NodeId> {
        let lonely = self.membership.live_count() == 0;
        let mut merged = Merged::default();
        // One at a time, because each newcomer uses up some of its invitation.
        for claim in claims {
            let Some(claim) = self.verify_claim(now, from, claim) else {
                continue;
            };
            if claim.id == self.id() && claim.is_expelled() {
                self.on_expelled(claim, out);
            } else if self.renounce_if_claims_conflict(now, std::slice::from_ref(&claim)) {
                return vec![];
            } else {
                self.membership.merge_one(claim, now.instant, &mut merged);
            }
        }
        self.expel_with_owners(now, &mut merged.changed, out);
        self.counters.suspicions_false += merged.cleared as u64;
        let changed = merged.changed.iter().map(|member| member.id).collect();
        for member in merged
            .changed
            .iter()
            .filter(|member| member.state.is_live())
        {
            self.transfers.on_returned(member.id, now.instant);
        }
        self.persist_members(merged.changed, merged.refute, out);
        if lonely && self.membership.live_count() > 0 {
            self.sync.hurry_exchange(now.instant);
        }
        changed
    }

    /// An exchange compared the fingerprints of the member lists.
    pub(super) fn compare_members(
        &mut self,
        now: Now,
        target: &Target,
        equal: bool,
        out: &mut Outbox,
    ) {
        let Some(peer) = target.id else { return };
        if equal {
            self.membership.on_agreed();
            return;
        }
        let full = self.membership.on_differed(now.instant);
        let members = if full {
            self.membership.list()
        } else {
            self.membership.recent_changes(now.instant)
        };
        self.call(
            target.clone(),
            Request::Members(MembersRequest { members, full }),
            Purpose::Members(peer, full),
            out,
        );
    }

    /// The reply waits for the disk, so that the node cannot forget what it told the operator.
    pub(super) fn on_forget(&mut self, now: Now, call: ClientCall, id: NodeId, out: &mut Outbox) {
        match self.membership.forget(id, now.instant) {
            Err(error) => out.push(Output::Reply(call, Reply::Forget(Err(error)))),
            Ok(member) => {
                out.push(Output::Event(Event::MemberChanged(id, member.state)));
                self.sync.rumors().spread_member(id, None);
                let after = AfterPersist {
                    forgotten: Some((call, member.clone())),
                    ..AfterPersist::default()
                };
                self.persist(
                    Persist {
                        members: vec![member],
                        ..Persist::default()
                    },
                    after,
                    out,
                );
            }
        }
    }

    /// The members that this node knows, itself first.
    pub fn members(&self, now: Now) -> Vec<MemberView> {
        let me = self.membership.me();
        let member = self
            .expelled
            .map_or_else(|| me.clone(), |expulsion| me.expelled(expulsion));
        let me = MemberView {
            member,
            is_self: true,
            last_heard: Some(Duration::ZERO),
        };
        let others = self.membership.others().map(|(member, heard)| MemberView {
            member: self.with_heartbeat_state(member),
            is_self: false,
            last_heard: heard.map(|at| now.instant.since(at)),
        });
        std::iter::once(me).chain(others).collect()
    }
}
