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
use crate::membership::{Doubt, Heard, Membership, Merged, allowance};
use crate::model::admission::{Credentials, Expulsion};
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberState, Suspicion};
use crate::model::time::Now;
use crate::node::secret::still_admitted;
use crate::node::trust::Informant;
use crate::node::{AfterPersist, Node, Purpose};
use crate::store::Store;
use crate::sync::rumors::MAX_PUSHED_ON;
use crate::wire::{MembersRequest, Request};

/// What a starting node learns from the claims on its disk.
#[derive(Debug, Default)]
pub(super) struct StoredMembers {
    /// The other members that still belong to this node's network.
    pub(super) others: Vec<Member>,
    /// The relays that this node has announced last.
    pub(super) own_relays: Vec<NodeId>,
    /// The proof that this node was expelled, if it was.
    pub(super) own_expulsion: Option<Expulsion>,
    /// Whether this node knows that its closed network has other nodes, even if `others` is empty.
    pub(super) expects_members: bool,
}

impl StoredMembers {
    /// Separates the stored claim of the node `me` from those of other members, and drops the
    /// members that its `credentials` do not admit.
    pub(super) fn new(claims: Vec<Member>, me: NodeId, credentials: Option<&Credentials>) -> Self {
        let (own_claims, mut others): (Vec<_>, Vec<_>) =
            claims.into_iter().partition(|claim| claim.id == me);
        let Some(credentials) = credentials else {
            others.retain(|member| member.proof.is_none());
            return Self {
                others,
                ..Self::default()
            };
        };

        // Members without a proof date from before this node came into a closed network.
        others.retain(|member| member.proof.is_some());
        let stored_count = others.len();
        let admitted: Vec<Member> = others
            .into_iter()
            .filter_map(|member| still_admitted(&credentials.node, member))
            .collect();

        let network = credentials.node.network;
        let own_expulsion = own_claims.iter().find_map(|claim| {
            claim
                .expulsion()
                .filter(|expulsion| expulsion.holds(network, claim))
        });
        let own_relays = own_claims.first().map(|claim| claim.relays().to_vec());
        Self {
            expects_members: admitted.len() < stored_count || !credentials.node.began_alone(),
            others: admitted,
            own_relays: own_relays.unwrap_or_default(),
            own_expulsion,
        }
    }
}

/// Returns the other members that are live, and that this node trusts.
pub(super) fn live_trusted_members(membership: &Membership) -> impl Iterator<Item = NodeId> {
    membership
        .others()
        .map(|(member, _)| member.id)
        .filter(|id| membership.is_live(*id) && membership.trusts(*id))
}

impl<S: Store> Node<S> {
    /// Handles a sign of life, which is any valid message from a member. A member that was believed
    /// suspect or dead is told so, and can then refute that everywhere.
    pub(super) fn on_heard_from(
        &mut self,
        now: Now,
        from: NodeId,
        incarnation: u64,
        out: &mut Outbox,
    ) {
        if let Some(lan) = &mut self.lan {
            lan.on_sign_of_life(from);
        }
        self.notice_end_of_silence(now);
        self.probes.end(from);
        self.incompatible.remove(&from);

        match self.membership.on_heard(from, incarnation, now.instant) {
            Heard::Usual => {}
            Heard::Recovered(suspicion) => {
                self.counters.suspicions_false += 1;
                let event = Event::MemberChanged(from, MemberState::Alive);
                out.push(Output::Event(event));
                if let Some(suspicion) = suspicion {
                    self.sync.rumors().push_suspicion(from, suspicion);
                }
            }
            // The member is believed to be gone. Send it that claim, so that it refutes it.
            Heard::Mistaken => self.sync.rumors().push_member(from, from),
        }
    }

    /// Notes that a member has answered at its address, and persists the member if this is the
    /// first time.
    pub(super) fn mark_as_met(&mut self, now: Now, id: NodeId, out: &mut Outbox) {
        self.uniqueness.on_met(now.instant);
        if let Some(member) = self.membership.on_met(id) {
            self.persist_members(vec![member], None, out);
        }
    }

    /// Merges a peer's member list. If that changes only a few members, gossips the changes to
    /// other nodes.
    pub(super) fn merge_and_spread_claims(
        &mut self,
        now: Now,
        from: NodeId,
        claims: Vec<Member>,
        out: &mut Outbox,
    ) {
        let changed = self.merge_claims(now, Informant::Node(from), claims, out);
        if changed.len() <= MAX_PUSHED_ON {
            for id in changed {
                self.sync.rumors().spread_member(id, Some(from));
            }
        }
    }

    /// Merges the claims and suspicions that a peer has gossiped, and forwards those that are new
    /// to this node.
    pub(super) fn on_member_rumors(
        &mut self,
        now: Now,
        from: NodeId,
        claims: Vec<Member>,
        suspicions: Vec<Suspicion>,
        out: &mut Outbox,
    ) {
        for id in self.merge_claims(now, Informant::Node(from), claims, out) {
            self.sync.rumors().spread_member(id, Some(from));
        }

        // Suspicions are recorded and forwarded, but start no probe here. If every node probed each
        // suspect, there would be a storm of probes.
        for suspicion in suspicions {
            // This node refutes a suspicion of its present run whoever sends it, because the sender
            // needs the refutation to trust it again.
            let me = self.membership.me();
            let is_about_me = suspicion.id == me.id && suspicion.incarnation == me.incarnation;
            if !is_about_me && !self.believes_report(from, suspicion.id) {
                continue;
            }
            let doubt = self.membership.doubt(suspicion, now.instant);
            let needs_refutation = matches!(doubt, Doubt::Mine(Some(_)));
            if needs_refutation {
                self.charge(now, from, allowance::REFUTATION);
            }
            self.act_on_suspicion(suspicion, doubt, Some(from), out);
        }
    }

    /// Returns whether this node believes `reporter` when it says that `member` is alive or
    /// suspect. A guest is believed only about its own nodes.
    pub(super) fn believes_report(&self, reporter: NodeId, member: NodeId) -> bool {
        self.membership
            .owner_of(member)
            .is_some_and(|owner| self.membership.speaks_for(reporter, owner))
    }

    /// Verifies claims, merges them into the member list, and persists the changes. Returns the
    /// members whose claims have changed, or nothing if the claims show that another node has this
    /// node's key.
    fn merge_claims(
        &mut self,
        now: Now,
        from: Informant,
        claims: Vec<Member>,
        out: &mut Outbox,
    ) -> Vec<NodeId> {
        let was_alone = self.membership.live_count() == 0;
        let mut merged = Merged::default();
        // Each claim is merged before the next is verified, because each newcomer uses up some of
        // its invitation.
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

        let changed_ids = merged.changed.iter().map(|member| member.id).collect();
        for member in &merged.changed {
            if member.state.is_live() {
                self.transfers.on_returned(member.id, now.instant);
            }
        }
        self.persist_members(merged.changed, merged.refute, out);
        if was_alone && self.membership.live_count() > 0 {
            self.sync.hurry_exchange(now.instant);
        }
        changed_ids
    }

    /// Sends claims to a peer whose member list differs from this node's. The peer answers with its
    /// own claims.
    pub(super) fn reconcile_members(
        &mut self,
        now: Now,
        peer: NodeId,
        target: Target,
        out: &mut Outbox,
    ) {
        let full = self.membership.on_differed(now.instant);
        let members = self.claims_to_send(now, full);
        let request = Request::Members(MembersRequest { members, full });
        self.call(target, request, Purpose::Members { peer, full }, out);
    }

    /// Returns the whole member list if `full` is set, and otherwise the claims that have changed
    /// recently.
    pub(super) fn claims_to_send(&mut self, now: Now, full: bool) -> Vec<Member> {
        if full {
            self.membership.list()
        } else {
            self.membership.recent_changes(now.instant)
        }
    }

    /// Forgets a member at an operator's command. The reply waits for the disk, so that a crash
    /// cannot undo what the operator was told.
    pub(super) fn on_forget(&mut self, now: Now, call: ClientCall, id: NodeId, out: &mut Outbox) {
        let member = match self.membership.forget(id, now.instant) {
            Ok(member) => member,
            Err(error) => {
                out.push(Output::Reply(call, Reply::Forget(Err(error))));
                return;
            }
        };
        self.announce_forgotten(member, Some(call), out);
    }

    /// Gossips and stores the claim about a member that this node has forgotten, and then replies
    /// to `call`. The claim is stored even if the member has never answered this node, because
    /// otherwise a bootstrap node would bring the member back at the next start.
    pub(super) fn announce_forgotten(
        &mut self,
        member: Member,
        call: Option<ClientCall>,
        out: &mut Outbox,
    ) {
        out.push(Output::Event(Event::MemberChanged(member.id, member.state)));
        self.sync.rumors().spread_member(member.id, None);

        let persist = Persist {
            members: vec![member.clone()],
            ..Persist::default()
        };
        let after = AfterPersist {
            forgotten: call.map(|call| (call, member)),
            ..AfterPersist::default()
        };
        self.persist(persist, after, out);
    }

    /// Returns the members as they are shown to users, with this node first.
    pub fn members(&self, now: Now) -> Vec<MemberView> {
        let own_claim = match self.expelled {
            Some(expulsion) => self.membership.me().expelled(expulsion),
            None => self.membership.me().clone(),
        };
        let mut views = vec![MemberView {
            member: own_claim,
            is_self: true,
            last_heard: Some(Duration::ZERO),
        }];
        for (member, last_heard) in self.membership.others() {
            views.push(MemberView {
                member: self.with_heartbeat_state(member),
                is_self: false,
                last_heard: last_heard.map(|at| now.instant.since(at)),
            });
        }
        views
    }
}
