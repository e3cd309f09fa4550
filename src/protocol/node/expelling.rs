//! Expelling nodes and guests from a closed network.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::io::{Event, ForgetFault, Outbox, Output, Persist, Reply};
use crate::model::admission::{Expulsion, Scope};
use crate::model::calls::ClientCall;
use crate::model::ids::NodeId;
use crate::model::member::Member;
use crate::model::time::Now;
use crate::node::{After, Node};
use crate::store::Store;

/// How long a member that is to be expelled may take to give up its vote. With few nodes this takes some seconds.
const VACATING: Duration = Duration::from_secs(10);
/// How often nodes that were expelled and still call are sent the proof of it.
const PROOF_INTERVAL: Duration = Duration::from_secs(1);

impl<S: Store> Node<S> {
    /// Expels a member, or all nodes of its owner. Those that vote on messages have a moment to give up their votes:
    /// of two voters, the other one could decide nothing alone afterwards.
    pub(super) fn on_expel(&mut self, now: Now, call: ClientCall, id: NodeId, expulsion: Expulsion, out: &mut Outbox) {
        let fault = match self.membership.member(id) {
            None => ForgetFault::Unknown,
            Some(_) if id == self.id() => ForgetFault::Myself,
            Some(held) if self.network().is_some_and(|network| expulsion.holds(network, held)) => {
                self.expelling.push((call, held.expelled(expulsion), now.instant + VACATING));
                return self.end_expelling(now, out);
            }
            Some(_) => ForgetFault::OtherOwner,
        };
        out.push(Output::Reply(call, Reply::Forget(Err(fault))));
    }

    /// Expels the members that have given up their votes, or whose time for that is over.
    pub(super) fn end_expelling(&mut self, now: Now, out: &mut Outbox) {
        self.membership.vacating.clear();
        for (call, member, until) in std::mem::take(&mut self.expelling) {
            let is_meant = |id: NodeId| match member.expulsion() {
                Some(Expulsion { scope: Scope::Owner, .. }) => self.membership.owner_of(id) == Some(member.owner()),
                _ => id == member.id,
            };
            let voters = self.history.epoch().voters.iter().copied();
            let voting: Vec<NodeId> = voters.filter(|id| is_meant(*id) && self.membership.is_live(*id)).collect();
            if voting.is_empty() || now.instant >= until {
                self.expel(now, call, member, out);
            } else {
                self.membership.vacating.extend(voting);
                self.expelling.push((call, member, until));
            }
        }
    }

    /// The reply waits for the disk, as when a member is forgotten.
    fn expel(&mut self, now: Now, call: ClientCall, member: Member, out: &mut Outbox) {
        let mut members = self.membership.merge(vec![member.clone()], now.instant).changed;
        self.expel_with_owners(now, &mut members, out);
        for member in &members {
            out.push(Output::Event(Event::MemberChanged(member.id, member.state)));
            self.spread.tell_member(member.id, None);
        }
        self.persist(Persist { members, ..Persist::default() }, After { forgotten: Some((call, member)), ..After::default() }, out);
    }

    /// If a changed member belongs to a guest that is expelled, so are all nodes of that guest. Adds them to `changed`.
    pub(super) fn expel_with_owners(&mut self, now: Now, changed: &mut Vec<Member>, out: &mut Outbox) {
        let guests: BTreeSet<_> = changed.iter().filter_map(Member::charter).map(|charter| charter.guest.id).collect();
        for guest in guests {
            let nodes = || self.membership.nodes_of(guest);
            let Some(expulsion) = nodes().filter_map(Member::expulsion).find(|expulsion| expulsion.scope == Scope::Owner) else { continue };
            let (own, others): (Vec<_>, _) = nodes().map(|member| member.expelled(expulsion)).partition(|member| member.id == self.id());
            changed.extend(self.membership.merge(others, now.instant).changed);
            own.into_iter().for_each(|own| self.on_expelled(own, out));
        }
    }

    /// This node itself is expelled, as that claim shows.
    pub(super) fn on_expelled(&mut self, own: Member, out: &mut Outbox) {
        if std::mem::replace(&mut self.expelled, own.expulsion()).is_none() {
            out.push(Output::Event(Event::Expelled));
            self.persist(Persist { members: vec![own], ..Persist::default() }, After::default(), out);
        }
    }

    /// Sends the expelled node with that key the proof of it, now and then, so that it stops calling.
    pub(super) fn tell_expelled(&mut self, now: Now, key: NodeId) {
        if let Some(member) = self.membership.caller(key).filter(|_| now.instant >= self.next_proof) {
            self.next_proof = now.instant + PROOF_INTERVAL;
            self.spread.push_member(member.id, member.id);
        }
    }
}
