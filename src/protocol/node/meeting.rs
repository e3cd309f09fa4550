//! Meeting other nodes: signs of life, member lists, introductions.

use crate::io::{CallFault, Event, Outbox, Output, Persist, Reply};
use crate::membership::{Doubt, Heard, Merged, allowance};
use crate::model::calls::{ClientCall, OwnCall, Target};
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberState, Suspicion};
use crate::model::time::Now;
use crate::node::admitting::Informant;
use crate::node::{After, Node, Purpose};
use crate::store::Store;
use crate::sync::spread::{FAN_OUT, MAX_PUSHED_ON};
use crate::wire::{Introduction, MembersRequest, Request};

impl<S: Store> Node<S> {
    pub(super) fn heard(&mut self, now: Now, from: NodeId, incarnation: u64, out: &mut Outbox) {
        self.lan.iter_mut().for_each(|lan| lan.on_sign_of_life(from));
        self.on_heard_of_history(now);
        self.probes.end(from);
        match self.membership.on_heard(from, incarnation, now.instant) {
            Heard::Usual => {}
            Heard::Recovered(suspicion) => {
                self.counters.suspicions_false += 1;
                out.push(Output::Event(Event::MemberChanged(from, MemberState::Alive)));
                if let Some(suspicion) = suspicion {
                    self.spread.push_suspicion(from, suspicion);
                }
            }
            Heard::Mistaken => self.spread.push_member(from, from),
        }
    }

    /// A member answered at its address. From now on this node remembers it.
    pub(super) fn meet(&mut self, now: Now, id: NodeId, out: &mut Outbox) {
        self.uniqueness.on_met(now.instant);
        let met = self.membership.on_met(id);
        self.keep_members(met.into_iter().collect(), None, out);
    }

    /// Merges claims that another node sent for comparison.
    pub(super) fn merge_members(&mut self, now: Now, from: NodeId, claims: Vec<Member>, out: &mut Outbox) {
        let changed = self.take_members(now, Informant::Node(from), claims, out);
        if changed.len() <= MAX_PUSHED_ON {
            changed.into_iter().for_each(|id| self.spread.tell_member(id, Some(from)));
        }
    }

    /// Merges claims and suspicions that another node pushed, and pushes on those that are new here.
    pub(super) fn on_member_rumors(&mut self, now: Now, from: NodeId, members: Vec<Member>, suspicions: Vec<Suspicion>, out: &mut Outbox) {
        for id in self.take_members(now, Informant::Node(from), members, out) {
            self.spread.tell_member(id, Some(from));
        }
        // This node does not probe the suspects because of others' suspicions: if every node did, there would be a storm
        // of probes.
        for suspicion in suspicions {
            // This node refutes every suspicion of its present life, because the suspecter needs that to trust it again.
            let is_mine = (suspicion.id, suspicion.incarnation) == (self.id(), self.membership.me().incarnation);
            if !is_mine && !self.is_witness(from, suspicion.id) {
                continue;
            }
            let doubt = self.membership.doubt(suspicion, now.instant);
            if matches!(doubt, Doubt::Mine(Some(_))) {
                self.charge(now, from, allowance::REFUTATION);
            }
            self.tell_doubt(suspicion, doubt, Some(from), out);
        }
    }

    /// Whether this node believes `witness` when it says that the member `about` answers, or does not.
    pub(super) fn is_witness(&self, witness: NodeId, about: NodeId) -> bool {
        self.membership.owner_of(about).is_some_and(|owner| self.membership.speaks_for(witness, owner))
    }

    /// The node at an address has answered an introduction with its members. `asked`: an operator waits for that.
    pub(super) fn on_introduction(&mut self, now: Now, address: &str, asked: bool, sender: NodeId, members: Vec<Member>, out: &mut Outbox) {
        if self.credentials.is_none() {
            self.merge_members(now, sender, members, out);
            if self.membership.member(sender).is_some_and(|member| member.address == address) {
                self.meet(now, sender, out);
            }
            return self.membership.on_complete();
        }
        // The call expected no key, so the answer may name any sender. The other members come with the exchange that
        // follows, which does expect one.
        let own = members.into_iter().find(|claim| claim.id == sender).into_iter().collect();
        let changed = self.take_members(now, if asked { Informant::Introduced } else { Informant::Unknown }, own, out);
        if changed.contains(&sender) {
            self.begin_exchange(now, sender, out);
        }
    }

    /// Merges claims; returns the members whose claims changed.
    fn take_members(&mut self, now: Now, from: Informant, claims: Vec<Member>, out: &mut Outbox) -> Vec<NodeId> {
        let (lonely, mut merged) = (self.membership.live_count() == 0, Merged::default());
        // One at a time, because each newcomer uses up some of its invitation.
        for claim in claims {
            let Some(claim) = self.credit(now, from, claim) else { continue };
            if claim.id == self.id() && claim.is_expelled() {
                self.on_expelled(claim, out);
            } else if self.is_contradicted(now, std::slice::from_ref(&claim)) {
                return vec![];
            } else {
                self.membership.merge_one(claim, now.instant, &mut merged);
            }
        }
        self.expel_with_owners(now, &mut merged.changed, out);
        self.counters.suspicions_false += merged.cleared as u64;
        let changed = merged.changed.iter().map(|member| member.id).collect();
        for member in merged.changed.iter().filter(|member| member.state.is_live()) {
            self.transfers.on_returned(member.id, now.instant);
        }
        self.keep_members(merged.changed, merged.refute, out);
        if lonely && self.membership.live_count() > 0 {
            self.next_exchange = now.instant;
        }
        changed
    }

    /// Pushes news of members to a few random live peers when it is due.
    pub(super) fn push_news(&mut self, now: Now) {
        let Some(news) = self.spread.due_news(now.instant) else { return };
        for peer in self.membership.pick_some(FAN_OUT, &news.except(), &mut self.rng) {
            self.spread.push_news(peer, &news);
        }
    }

    /// An exchange compared the fingerprints of the member lists.
    pub(super) fn compare_members(&mut self, now: Now, target: &Target, equal: bool, out: &mut Outbox) {
        let Some(peer) = target.id else { return };
        if equal {
            self.membership.on_agreed();
            return;
        }
        let full = self.membership.on_differed(now.instant);
        let members = if full { self.membership.list() } else { self.membership.recent_changes(now.instant) };
        self.call(target.clone(), Request::Members(MembersRequest { members, full }), Purpose::Members(peer, full), out);
    }

    pub(super) fn on_introduced(
        &mut self,
        now: Now,
        address: &str,
        call: Option<ClientCall>,
        result: Result<NodeId, CallFault>,
        out: &mut Outbox,
    ) {
        let again = matches!(result, Err(CallFault::Unreachable | CallFault::Busy));
        let mut changed = self.contacts.on_introduction_ended(address, !again, now.instant, &mut self.rng);
        if call.is_some() && again {
            changed |= self.contacts.introduce(address.to_owned(), now.instant, &mut self.rng);
        }
        if changed {
            let contacts = Some(self.contacts.introduced());
            self.persist(Persist { contacts, ..Persist::default() }, After::default(), out);
        }
        let Some(call) = call else {
            if let Err(CallFault::Refused(why)) = result {
                self.on_refused(address.to_owned(), why, out);
            }
            return;
        };
        let reply = result.and_then(|id| {
            self.membership.member(id).cloned().ok_or_else(|| CallFault::Malformed("it is missing from its own list".into()))
        });
        out.push(Output::Reply(call, Reply::Introduce(reply)));
    }

    /// The node at that address does not exchange members with this one.
    pub(super) fn on_refused(&mut self, address: String, why: String, out: &mut Outbox) {
        self.refused = Some(why.clone());
        out.push(Output::Event(Event::NotTaken(address, why)));
    }

    pub(super) fn on_joined(&mut self, now: Now, call: OwnCall, result: Result<Introduction, CallFault>, out: &mut Outbox) {
        let Some(Purpose::Join(address)) = self.calls.remove(&call) else { return };
        match result {
            Ok(Introduction { members, founder }) => {
                if founder {
                    self.on_named(now.instant);
                }
                self.contacts.on_join_ended(&address, true, now.instant, &mut self.rng);
                // These claims are not pushed on, because the bootstrap node tells other newcomers the same.
                let valid = members.into_iter().filter(|member| member.validate(Horizon::at(now.wall)).is_ok());
                self.take_members(now, Informant::Unknown, valid.collect(), out);
            }
            Err(fault) => self.on_no_answer(now, Purpose::Join(address), fault, out),
        }
    }
}
