//! Joins and leaves the network: registers at bootstrap nodes, and introduces this node at the
//! addresses that operators name.

use crate::calls::{ClientCall, OwnCall, Target};
use crate::io::{CallError, Event, Outbox, Output, Persist, Reply};
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::member::{Member, is_base_url};
use crate::model::time::Now;
use crate::node::trust::Informant;
use crate::node::{Acceptance, AfterPersist, Node, Purpose};
use crate::store::Store;
use crate::wire::{Introduction, Join, MembersRequest, Request};

/// How many live members are told of a graceful stop.
const FAREWELLS: usize = 8;

impl<S: Store> Node<S> {
    /// Calls the bootstrap nodes, the introduced addresses, the suspects and the dead members whose
    /// turn has come.
    pub(in crate::node) fn make_due_contacts(&mut self, now: Now, out: &mut Outbox) {
        for address in self.contacts.due_bootstraps(now.instant) {
            self.register_at(address, out);
        }
        for address in self.contacts.due_introduced(now.instant) {
            self.introduce(address, None, out);
        }
        self.warn_suspects(now, out);
        if let Some(peer) = self.membership.due_absent(now.instant, &mut self.rng) {
            self.begin_exchange(now, peer, out);
        }
    }

    /// Registers this node, with its current figures, at the bootstrap node at `address`.
    fn register_at(&mut self, address: String, out: &mut Outbox) {
        let root = self.records.summary().root();
        let member = self.membership.me().clone();
        let log = self.log.founding().map(|founding| founding.id);
        // Only the first bootstrap node of the list may name this node the founder of a log.
        let may_found = log.is_none()
            && member.may_vote()
            && self.contacts.bootstraps().first() == Some(&address);
        let join = Join {
            member,
            records: root.count,
            block_bytes: self.records.store().block_bytes().unwrap_or_default(),
            root,
            wanted: self.transfers.count() as u64,
            messages: self.log.delivered(),
            program: None,
            exchanged: self.sync.take_exchanged(),
            log,
            may_found,
            network: self.network_tag(),
            is_unasked: self.networks.is_bootstrap_default,
        };

        let call = OwnCall(self.ids.next());
        self.calls.insert(call, Purpose::Join(address.clone()));
        out.push(Output::Join(call, address, self.envelope(join)));
    }

    /// Handles the result of a registration at a bootstrap node, and merges the members that it
    /// lists.
    pub(in crate::node) fn on_joined(
        &mut self,
        now: Now,
        call: OwnCall,
        result: Result<Introduction, CallError>,
        out: &mut Outbox,
    ) {
        let Some(Purpose::Join(address)) = self.calls.remove(&call) else {
            return;
        };
        let introduction = match result {
            Ok(introduction) => introduction,
            Err(error) => {
                self.on_no_answer(now, Purpose::Join(address), error, out);
                return;
            }
        };

        if introduction.founder {
            self.on_named_founder(now.instant);
        }
        self.contacts
            .on_join_ended(&address, true, now.instant, &mut self.rng);
        // These claims are not gossiped, because the bootstrap node tells other newcomers the same.
        let mut claims = introduction.members;
        claims.retain(|claim| claim.validate(Horizon::at(now.wall)).is_ok());
        let claims = self.visit_unknown(now, claims, out);
        self.merge_claims(now, Informant::Unknown, claims, out);
    }

    /// Contacts the node at an address that an operator has named. The reply follows when that call
    /// ends.
    pub(in crate::node) fn on_introduce(
        &mut self,
        call: ClientCall,
        address: String,
        out: &mut Outbox,
    ) {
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

    /// Merges the claim that a peer from the configuration has shown, and contacts that peer. The
    /// claim is verified like that of any stranger. Replies with the member, if the peer is one.
    pub(in crate::node) fn on_meet(
        &mut self,
        now: Now,
        call: ClientCall,
        claim: Member,
        out: &mut Outbox,
    ) {
        let peer = claim.id;
        if peer != self.id() && claim.validate(Horizon::at(now.wall)).is_ok() {
            let changed = self.merge_claims(now, Informant::Unknown, vec![claim], out);
            let is_member = self.membership.owner_of(peer).is_some();
            let is_in_contact = changed.is_empty()
                && self.membership.is_live(peer)
                && self.membership.has_heard(peer);
            if is_member && !is_in_contact {
                self.begin_exchange(now, peer, out);
            }
        }

        let result = match self.membership.member(peer) {
            Some(member) => Ok(member.clone()),
            None => Err(CallError::Refused(
                "the peer is not a member of this closed network".into(),
            )),
        };
        out.push(Output::Reply(call, Reply::Introduce(result)));
    }

    /// Exchanges member lists with whichever node is at `address`. `operator` is the client that
    /// waits for the result, if any.
    pub(in crate::node) fn introduce(
        &mut self,
        address: String,
        operator: Option<ClientCall>,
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
        let purpose = Purpose::Introduction(address, operator);
        self.call(target, request, purpose, out);
    }

    /// Merges the member list with which the node at `address` has answered an introduction.
    /// `operator` is the client that has asked for the introduction, if any.
    pub(in crate::node) fn merge_introduced_members(
        &mut self,
        now: Now,
        address: &str,
        operator: Option<ClientCall>,
        sender: NodeId,
        members: Vec<Member>,
        out: &mut Outbox,
    ) {
        if !self.is_closed_network() {
            self.merge_and_spread_claims(now, sender, members, out);
            if let Some(member) = self.membership.member(sender)
                && member.address == address
            {
                self.mark_as_met(now, sender, out);
            }
            self.membership.on_complete();
            return;
        }

        // The call expected no particular key, so the answer may name any sender. Only the sender's
        // own claim is merged. The other members come with the exchange that follows, which does
        // expect a key.
        let senders_claim = members.into_iter().find(|claim| claim.id == sender);
        let informant = if operator.is_some() {
            Informant::Introduced
        } else {
            Informant::Unknown
        };
        let changed = self.merge_claims(now, informant, Vec::from_iter(senders_claim), out);
        if changed.contains(&sender) {
            self.begin_exchange(now, sender, out);
        }
    }

    /// Handles the end of an introduction at `address`: decides whether to try again, and reports
    /// the result to the `operator` if one waits. `result` has the id of the node that has
    /// answered.
    pub(in crate::node) fn on_introduction_ended(
        &mut self,
        now: Now,
        address: &str,
        operator: Option<ClientCall>,
        result: Result<NodeId, CallError>,
        out: &mut Outbox,
    ) {
        let should_retry = match &result {
            Err(CallError::Unreachable | CallError::Busy) => true,
            // An incompatible node may be upgraded later. An operator who waits gets the error
            // instead.
            Err(CallError::Incompatible(_)) => operator.is_none(),
            Ok(_) | Err(_) => false,
        };
        let mut have_contacts_changed =
            self.contacts
                .on_introduction_ended(address, !should_retry, now.instant, &mut self.rng);
        // Remember an address that an operator has named, so that it is called again later.
        if operator.is_some() && should_retry {
            have_contacts_changed |=
                self.contacts
                    .introduce(address.to_owned(), now.instant, &mut self.rng);
        }
        if have_contacts_changed {
            let persist = Persist {
                contacts: Some(self.contacts.introduced()),
                ..Persist::default()
            };
            self.persist(persist, AfterPersist::default(), out);
        }

        if let Some(call) = operator {
            let member = result.and_then(|id| self.introduced_member(id));
            out.push(Output::Reply(call, Reply::Introduce(member)));
        } else if let Err(error) = result {
            self.report_failed_introduction(now, address, error, out);
        }
    }

    /// Returns the claim of the node that has answered an introduction.
    fn introduced_member(&self, id: NodeId) -> Result<Member, CallError> {
        self.membership.member(id).cloned().ok_or_else(|| {
            CallError::Malformed("the peer is missing from its own member list".into())
        })
    }

    /// Reports a failed introduction for which no operator waits, in the events and in the status.
    fn report_failed_introduction(
        &mut self,
        now: Now,
        address: &str,
        error: CallError,
        out: &mut Outbox,
    ) {
        if error == CallError::Unreachable && self.acceptance() == Acceptance::Pending {
            out.push(Output::Event(Event::EntranceSilent(address.to_owned())));
        }
        let reason = match error {
            CallError::Refused(reason) => reason,
            CallError::Incompatible(error) => error.to_string(),
            CallError::Unreachable
            | CallError::AnotherNode(_)
            | CallError::OtherNetwork
            | CallError::Busy
            | CallError::Malformed(_) => return,
        };

        // Any node may have answered. If the address is a member's, only a call that expects the
        // member's key shows whether the network refuses this node.
        let is_members_address = self
            .membership
            .others()
            .any(|(member, _)| member.address == address);
        if !is_members_address {
            self.refused = Some(reason.clone());
        }
        self.on_refused(now, address.to_owned(), reason, out);
    }

    /// Records and reports that the node at `address` refuses to exchange members with this node.
    pub(in crate::node) fn on_refused(
        &mut self,
        now: Now,
        address: String,
        reason: String,
        out: &mut Outbox,
    ) {
        self.refusals.note(&address, reason.clone(), now.instant);
        out.push(Output::Event(Event::NotTaken(address, reason)));
    }

    /// Clears the refusals and failed callbacks that an answer from `peer` has made obsolete.
    pub(in crate::node) fn clear_incidents(&mut self, peer: NodeId) {
        self.refused = None;
        if self.refusals.is_empty() && self.uncallable.is_empty() {
            return;
        }
        if let Some(member) = self.membership.member(peer) {
            self.refusals.clear(&member.address);
            self.uncallable.clear(&member.address);
        }
    }

    /// Leaves the network: sends this node's claim, which now says that it has left, to some
    /// members and to all bootstrap nodes. Clients that still wait get their replies.
    pub(in crate::node) fn on_leave(&mut self, call: ClientCall, out: &mut Outbox) {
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
        for address in self.contacts.bootstraps() {
            self.register_at(address, out);
        }

        self.end_waits(out);
        out.push(Output::Reply(call, Reply::Left));
    }
}
