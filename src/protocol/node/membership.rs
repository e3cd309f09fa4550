//! Connects the failure detector to the rest of the node.
//!
//! This file sends SWIM's direct and indirect probes, spreads suspicions and member lists, handles
//! LAN heartbeats, joins and leaves the network, and gives up the node's key when another node
//! turns out to have it too.

use std::time::Duration;

use crate::calls::{ClientCall, OwnCall, PeerCall, Target};
use crate::io::{CallError, Event, Input, MemberView, Outbox, Output, Persist, Reply};
use crate::log::conflict::Conflict;
use crate::membership::health::LATE;
use crate::membership::probing::{Due, HELPERS, PROBE_TIMEOUT};
use crate::membership::{Doubt, Heard, Membership, Merged, allowance};
use crate::model::error::StoreError;
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::member::{Member, MemberState, Suspicion, is_base_url};
use crate::model::record::Record;
use crate::model::time::{Instant, Now};
use crate::node::trust::Informant;
use crate::node::{Acceptance, AfterPersist, Node, Purpose, refuse};
use crate::store::Store;
use crate::sync::rumors::MAX_PUSHED_ON;
use crate::wire::{
    Answer, Heartbeat, Introduction, Join, MembersRequest, Probe, Probed, Request, Rumors, VERSION,
};

/// Most probes under way on behalf of other nodes. Beyond that, this node answers at once that it
/// does not reach the member.
pub(super) const MAX_PROBE_REQUESTS: usize = 256;
/// How many live members are told of a graceful stop.
const FAREWELLS: usize = 8;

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

    /// The node at an address has answered an introduction with its members. `asked`: an operator
    /// waits for that.
    pub(super) fn merge_introduced_members(
        &mut self,
        now: Now,
        address: &str,
        asked: bool,
        sender: NodeId,
        members: Vec<Member>,
        out: &mut Outbox,
    ) {
        if !self.is_closed_network() {
            self.merge_and_spread_claims(now, sender, members, out);
            if self
                .membership
                .member(sender)
                .is_some_and(|member| member.address == address)
            {
                self.mark_as_met(now, sender, out);
            }
            return self.membership.on_complete();
        }
        // The call expected no key, so the answer may name any sender. The other members come with
        // the exchange that follows, which does expect one.
        let own = members
            .into_iter()
            .find(|claim| claim.id == sender)
            .into_iter()
            .collect();
        let changed = self.merge_claims(
            now,
            if asked {
                Informant::Introduced
            } else {
                Informant::Unknown
            },
            own,
            out,
        );
        if changed.contains(&sender) {
            self.begin_exchange(now, sender, out);
        }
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

    pub(super) fn on_introduction_ended(
        &mut self,
        now: Now,
        address: &str,
        call: Option<ClientCall>,
        result: Result<NodeId, CallError>,
        out: &mut Outbox,
    ) {
        // An incompatible node may be upgraded later. An operator who waits gets the error instead.
        let is_incompatible = matches!(result, Err(CallError::Incompatible(_)));
        let again = matches!(result, Err(CallError::Unreachable | CallError::Busy))
            || is_incompatible && call.is_none();
        let mut changed =
            self.contacts
                .on_introduction_ended(address, !again, now.instant, &mut self.rng);
        if call.is_some() && again {
            changed |= self
                .contacts
                .introduce(address.to_owned(), now.instant, &mut self.rng);
        }
        if changed {
            let contacts = Some(self.contacts.introduced());
            self.persist(
                Persist {
                    contacts,
                    ..Persist::default()
                },
                AfterPersist::default(),
                out,
            );
        }
        let Some(call) = call else {
            if result == Err(CallError::Unreachable) && self.acceptance() == Acceptance::Pending {
                out.push(Output::Event(Event::EntranceSilent(address.to_owned())));
            }
            let why = match result {
                Err(CallError::Refused(why)) => why,
                Err(CallError::Incompatible(error)) => error.to_string(),
                Ok(_) | Err(_) => return,
            };
            // Any node may have answered. If the address is a member's, only a call that expects
            // the member's key shows whether the network refuses this node.
            if self
                .membership
                .others()
                .all(|(member, _)| member.address != address)
            {
                self.refused = Some(why.clone());
            }
            return self.on_refused(now, address.to_owned(), why, out);
        };
        let reply = result.and_then(|id| {
            self.membership.member(id).cloned().ok_or_else(|| {
                CallError::Malformed("the peer is missing from its own member list".into())
            })
        });
        out.push(Output::Reply(call, Reply::Introduce(reply)));
    }

    /// The node at that address does not exchange members with this one.
    pub(super) fn on_refused(&mut self, now: Now, address: String, why: String, out: &mut Outbox) {
        self.refusals.note(&address, why.clone(), now.instant);
        out.push(Output::Event(Event::NotTaken(address, why)));
    }

    /// A member has answered, so it can be called, and neither it nor the network refuses this
    /// node.
    pub(super) fn clear_incidents(&mut self, by: NodeId) {
        self.refused = None;
        if !(self.refusals.is_empty() && self.uncallable.is_empty())
            && let Some(member) = self.membership.member(by)
        {
            self.refusals.clear(&member.address);
            self.uncallable.clear(&member.address);
        }
    }

    pub(super) fn on_joined(
        &mut self,
        now: Now,
        call: OwnCall,
        result: Result<Introduction, CallError>,
        out: &mut Outbox,
    ) {
        let Some(Purpose::Join(address)) = self.calls.remove(&call) else {
            return;
        };
        match result {
            Ok(Introduction { members, founder }) => {
                if founder {
                    self.on_named_founder(now.instant);
                }
                self.contacts
                    .on_join_ended(&address, true, now.instant, &mut self.rng);
                // These claims are not pushed on, because the bootstrap node tells other newcomers
                // the same.
                let valid = members
                    .into_iter()
                    .filter(|member| member.validate(Horizon::at(now.wall)).is_ok());
                self.merge_claims(now, Informant::Unknown, valid.collect(), out);
            }
            Err(error) => self.on_no_answer(now, Purpose::Join(address), error, out),
        }
    }

    /// An exchange with that member begins. It is a probe too, unless this node already knows that
    /// the member does not answer.
    pub(super) fn on_probe_begun(&mut self, now: Now, peer: NodeId) {
        if self.membership.is_probed(peer)
            && self
                .probes
                .begin(peer, self.membership.timeout_multiplier(), now.instant)
        {
            self.counters.probes += 1;
        }
        // A node that calls a suspect tells it of the suspicion, so that it can refute it sooner
        // (Lifeguard's buddy system, section IV-C).
        if let Some(suspicion) = self.membership.suspicion(peer) {
            self.sync.rumors().push_suspicion(peer, suspicion);
        }
    }

    /// A call to that member failed.
    pub(super) fn on_unreached(&mut self, now: Now, peer: NodeId, out: &mut Outbox) {
        if self.membership.is_probed(peer) && self.probes.on_failed(peer, now.instant) {
            self.probe_indirectly(now, peer, out);
        }
    }

    /// Handles the probes whose time is up: asks others, or suspects the member.
    pub(super) fn advance_probes(&mut self, now: Now, out: &mut Outbox) {
        while let Some(due) = self.probes.due(now.instant) {
            match due {
                Due::Ask(id) => self.probe_indirectly(now, id, out),
                Due::Missed { id, alone } => self.on_probe_failed(now, id, alone, out),
            }
        }
    }

    /// Sends the pings that are due, and lets the clients go on that wait for a member that has
    /// become unresponsive.
    pub(super) fn send_pings(&mut self, now: Now, out: &mut Outbox) {
        while let Some(ping) = self.membership.pings.due(now.instant) {
            if ping.ends_waits() {
                self.placement.on_peer_unresponsive(now.instant);
            }
            let Some(target) = self.membership.target(ping.to) else {
                continue;
            };
            let probe = Probe {
                id: ping.to,
                address: target.address.clone(),
            };
            self.call(target, Request::Probe(probe), Purpose::Ping(ping), out);
        }
    }

    fn probe_indirectly(&mut self, now: Now, about: NodeId, out: &mut Outbox) {
        let Some(target) = self
            .membership
            .target(about)
            .filter(|_| self.membership.is_probed(about) && !self.leaving)
        else {
            self.probes.end(about);
            return;
        };
        let helpers = self.membership.pick_some(HELPERS, &[about], &mut self.rng);
        self.probes.on_asked(
            about,
            helpers.len(),
            self.membership.timeout_multiplier(),
            now.instant,
        );
        self.counters.probes_indirect += helpers.len() as u64;
        let probe = Probe {
            id: about,
            address: target.address.clone(),
        };
        for id in helpers {
            let Some(helper) = self.membership.target(id) else {
                continue;
            };
            self.call(
                helper,
                Request::Probe(probe.clone()),
                Purpose::IndirectProbe(id, about),
                out,
            );
        }
        self.call(target, Request::Probe(probe), Purpose::Probe(about), out);
    }

    /// A helper answered whether it reaches that member. `alive` is `None` if the helper gave no
    /// answer, or if the second direct call failed.
    pub(super) fn on_probe_result(
        &mut self,
        now: Now,
        about: NodeId,
        alive: Option<bool>,
        out: &mut Outbox,
    ) {
        if alive == Some(true) {
            self.probes.end(about);
        } else if let Some(Due::Missed { id, alone }) =
            self.probes.on_unreached(about, alive.is_some())
        {
            self.on_probe_failed(now, id, alone, out);
        }
    }

    fn on_probe_failed(&mut self, now: Now, id: NodeId, alone: bool, out: &mut Outbox) {
        if alone {
            self.membership.health.on_strain();
        }
        let Some((suspicion, doubt)) = self.membership.suspect(id, now.instant) else {
            return;
        };
        if doubt == Doubt::Raised {
            self.counters.suspicions += 1;
        }
        self.act_on_suspicion(suspicion, doubt, None, out);
    }

    /// Passes on what a suspicion changed. `from` is the other node that has it.
    fn act_on_suspicion(
        &mut self,
        suspicion: Suspicion,
        doubt: Doubt,
        from: Option<NodeId>,
        out: &mut Outbox,
    ) {
        match doubt {
            Doubt::Known => return,
            Doubt::Mine(incarnation) => {
                self.persist_members(vec![], incarnation, out);
                return;
            }
            Doubt::Raised => out.push(Output::Event(Event::MemberChanged(
                suspicion.id,
                MemberState::Suspect,
            ))),
            Doubt::Confirmed => self.counters.confirmations += 1,
        }
        self.sync.rumors().spread_suspicion(suspicion, from);
    }

    /// Calls the members that this node itself suspects, and tells them of the suspicion.
    fn warn_suspects(&mut self, now: Now, out: &mut Outbox) {
        for (target, suspicion) in self.membership.due_suspects(now.instant) {
            let rumors = Rumors {
                suspicions: vec![suspicion],
                ..Rumors::default()
            };
            self.call(
                target,
                Request::Rumors(rumors),
                Purpose::Warning(suspicion.id),
                out,
            );
        }
    }

    /// Declares those suspects dead whose time to refute is over.
    pub(super) fn declare_suspects_dead(&mut self, now: Now, out: &mut Outbox) {
        let dead = self.membership.on_deadline(now.instant);
        self.counters.deaths += dead.len() as u64;
        let ids: Vec<NodeId> = dead.iter().map(|member| member.id).collect();
        self.persist_members(dead, None, out);
        ids.into_iter()
            .for_each(|id| self.sync.rumors().spread_member(id, None));
    }

    /// A peer asks whether this node reaches another one. Returns the answer, or `None` if it has
    /// to wait for that node's.
    pub(super) fn on_probe(
        &mut self,
        now: Now,
        call: PeerCall,
        probe: Probe,
        out: &mut Outbox,
    ) -> Option<bool> {
        if probe.id == self.id() {
            return Some(true);
        }
        // In a closed network a node calls only addresses that members have signed.
        let named = || Some(Target::new(Some(probe.id), probe.address.clone()));
        let target = if self.is_closed_network() {
            self.membership.target(probe.id)
        } else {
            named()
        };
        let Some(target) =
            target.filter(|_| self.probe_requests.len() < MAX_PROBE_REQUESTS && !self.leaving)
        else {
            return Some(false);
        };
        // The peer must learn in time that the probe failed.
        self.probe_requests.set(call, now.instant + PROBE_TIMEOUT);
        let id = probe.id;
        self.call(
            target,
            Request::Probe(probe),
            Purpose::ProbeForPeer(id, call),
            out,
        );
        None
    }

    /// Answers the peer that asked for a probe, if it still waits.
    pub(super) fn answer_probe_request(&mut self, call: PeerCall, alive: bool, out: &mut Outbox) {
        if self.probe_requests.remove(call).is_some() {
            out.push(Output::Answer(
                call,
                Ok(self.envelope(Answer::Probe(Probed { alive }))),
            ));
        }
    }

    /// Tells the peers whose time is up that the probe failed.
    pub(super) fn expire_probe_requests(&mut self, now: Instant, out: &mut Outbox) {
        while let Some(call) = self.probe_requests.pop_due(now) {
            out.push(Output::Answer(
                call,
                Ok(self.envelope(Answer::Probe(Probed { alive: false }))),
            ));
        }
    }

    /// Notices when this node is late. An exchange is due each second, so its delay shows how late
    /// the node is with everything.
    pub(super) fn notice_lateness(&mut self, now: Now) {
        if now.instant.since(self.sync.next_exchange()) > LATE {
            self.membership.on_late(now.instant);
        }
    }

    /// Handles a datagram. If it is no heartbeat of this cluster, it changes nothing.
    pub(super) fn on_datagram(&mut self, now: Now, datagram: &[u8], out: &mut Outbox) {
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
    pub(super) fn run_heartbeats(&mut self, now: Now, out: &mut Outbox) {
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
    fn with_heartbeat_state(&self, member: &Member) -> Member {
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

    /// Whether claims of others end this identity.
    fn renounce_if_claims_conflict(&mut self, now: Now, claims: &[Member]) -> bool {
        let conflict = self
            .uniqueness
            .of_claims(self.membership.me(), claims, now.instant);
        self.renounce(conflict)
    }

    /// Whether a record of others ends this identity.
    pub(super) fn renounce_if_record_conflicts(
        &mut self,
        now: Now,
        ours: &Record,
        theirs: &Record,
    ) -> bool {
        let conflict = self
            .uniqueness
            .of_record(self.id(), ours, theirs, now.instant);
        self.renounce(conflict)
    }

    /// Whether a conflict that the log shows ends this identity.
    pub(super) fn renounce_if_log_conflicts(
        &mut self,
        now: Now,
        conflict: Option<Conflict>,
    ) -> bool {
        let believed = conflict.filter(|_| self.uniqueness.doubts(now.instant));
        self.renounce(believed)
    }

    /// Handles a message with this node's own id. If an address leads to this node itself, its own
    /// messages come back to it. If another node has the same key, the member list in its message
    /// says where that node is.
    pub(super) fn on_request_from_self(&mut self, now: Now, request: &Request) {
        let Request::Members(list) = request else {
            return;
        };
        let valid: Vec<Member> = list
            .members
            .iter()
            .filter(|claim| claim.validate(Horizon::at(now.wall)).is_ok())
            .cloned()
            .collect();
        self.renounce_if_claims_conflict(now, &valid);
    }

    /// Gives up the identity: from now on nothing leaves under it. The core still waits for earlier
    /// writes, so that their clients learn that they are durable. Other nodes hear of those writes
    /// under the next identity.
    fn renounce(&mut self, conflict: Option<Conflict>) -> bool {
        // A node that is about to stop finds the conflict in its next run.
        if !self.leaving && !self.has_renounced_key() {
            self.renounced = conflict;
        }
        self.has_renounced_key()
    }

    /// Handles an input after the identity was given up. Only reports of the disk still count;
    /// everything else is refused.
    pub(super) fn dispatch_after_renouncing(
        &mut self,
        now: Now,
        input: Input,
        error: &StoreError,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if let Input::Persisted(persist_id, result) = input {
            return self.on_persisted(now, persist_id, result, out);
        }
        refuse(error, true, input, &self.cluster, out);
        Ok(())
    }

    /// Ends an identity that was given up, once the disk has everything.
    pub(super) fn stop_if_renounced(&mut self, out: &mut Outbox) {
        if self.stopped.is_none()
            && self.pending_persists.is_empty()
            && let Some(conflict) = &self.renounced
        {
            self.counters.keys_taken += 1;
            self.terminate(
                key_change_error(conflict),
                Output::IdentityTaken(conflict.clone()),
                out,
            );
        }
    }

    pub(super) fn make_due_contacts(&mut self, now: Now, out: &mut Outbox) {
        for address in self.contacts.due_bootstraps(now.instant) {
            self.register_at(address, out);
        }
        for address in self.contacts.due_introduced(now.instant) {
            self.introduce(address, None, out);
        }
        self.warn_suspects(now, out);
        if let Some(peer) = self.membership.due_dead(now.instant, &mut self.rng) {
            self.begin_exchange(now, peer, out);
        }
    }

    fn register_at(&mut self, address: String, out: &mut Outbox) {
        let root = self.records.summary().root();
        let member = self.membership.me().clone();
        let block_bytes = self.records.store().block_bytes().unwrap_or_default();
        let exchanged = self.sync.take_exchanged();
        let log = self.log.founding().map(|founding| founding.id);
        let may_found = log.is_none()
            && member.may_vote()
            && self.contacts.bootstraps().first() == Some(&address);
        let wanted = self.transfers.count() as u64;
        let messages = self.log.delivered();
        let records = root.count;
        let program = None;
        let join = Join {
            member,
            records,
            block_bytes,
            root,
            wanted,
            messages,
            program,
            exchanged,
            log,
            may_found,
        };
        let join = self.envelope(join);
        let call = OwnCall(self.ids.next());
        self.calls.insert(call, Purpose::Join(address.clone()));
        out.push(Output::Join(call, address, join));
    }

    /// Sends this node's state to every bootstrap node at once.
    fn join_all(&mut self, out: &mut Outbox) {
        for address in self.contacts.bootstraps() {
            self.register_at(address, out);
        }
    }

    pub(super) fn on_introduce(&mut self, call: ClientCall, address: String, out: &mut Outbox) {
        let address = address.trim_end_matches('/').to_owned();
        if !is_base_url(&address) {
            let error = CallError::Malformed(
                "the address is not a base URL such as http://127.0.0.1:7701".into(),
            );
            out.push(Output::Reply(call, Reply::Introduce(Err(error))));
            return;
        }
        self.introduce(address, Some(call), out);
    }

    /// A listed peer has shown its claim. It counts like that of any stranger.
    pub(super) fn on_meet(&mut self, now: Now, call: ClientCall, claim: Member, out: &mut Outbox) {
        let id = claim.id;
        if id != self.id() && claim.validate(Horizon::at(now.wall)).is_ok() {
            let is_news = !self
                .merge_claims(now, Informant::Unknown, vec![claim], out)
                .is_empty();
            if self.membership.owner_of(id).is_some()
                && (is_news || !self.membership.is_live(id) || !self.membership.has_heard(id))
            {
                self.begin_exchange(now, id, out);
            }
        }
        let stranger =
            || CallError::Refused("the peer is not a member of this closed network".into());
        out.push(Output::Reply(
            call,
            Reply::Introduce(self.membership.member(id).cloned().ok_or_else(stranger)),
        ));
    }

    /// Exchanges member lists with the node at that address.
    pub(super) fn introduce(
        &mut self,
        address: String,
        call: Option<ClientCall>,
        out: &mut Outbox,
    ) {
        // Whoever answers there may be a stranger. A closed network tells it nothing about others.
        let members = if self.is_closed_network() {
            vec![self.membership.me().clone()]
        } else {
            self.membership.list()
        };
        let request = Request::Members(MembersRequest {
            members,
            full: true,
        });
        let target = Target::new(None, address.clone());
        self.call(target, request, Purpose::Introduction(address, call), out);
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

    pub(super) fn on_leave(&mut self, call: ClientCall, out: &mut Outbox) {
        self.leaving = true;
        self.membership.leave();
        for id in self.membership.pick_some(FAREWELLS, &[], &mut self.rng) {
            let Some(target) = self.membership.target(id) else {
                continue;
            };
            let request = Request::Members(MembersRequest {
                members: vec![self.membership.me().clone()],
                full: false,
            });
            self.call(target, request, Purpose::Farewell, out);
        }
        self.join_all(out);
        self.end_waits(out);
        out.push(Output::Reply(call, Reply::Left));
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

/// The error for requests that come after the identity was given up.
pub(super) fn key_change_error(conflict: &Conflict) -> StoreError {
    StoreError(format!("this node is switching to a new key: {conflict}"))
}
