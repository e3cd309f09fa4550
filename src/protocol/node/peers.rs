//! Dispatches the requests of peers, and the answers to this node's calls.
//!
//! Every message is validated before it changes any state: protocol version, cluster name, size
//! limits, and the sender's network or, in a closed one, its membership.

use crate::calls::{OwnCall, PeerCall};
use crate::io::{CallError, Event, Misbehaviour, Outbox, Output, Refusal, Scan, ScanPurpose};
use crate::membership::allowance;
use crate::model::admission::NotAdmitted;
use crate::model::error::StoreError;
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::item::sketch::Cell;
use crate::model::owner::OwnerId;
use crate::model::time::Now;
use crate::node::{Node, Purpose};
use crate::placement::Placement;
use crate::store::Store;
use crate::sync::SyncPurpose;
use crate::sync::reconciliation::{BUSY, items_of};
use crate::sync::snapshot::page_of;
use crate::wire::{
    Answer, Digest, Envelope, HoldsAnswer, ItemsAnswer, ItemsRequest, MemberList, MembersRequest,
    PartitionsAnswer, Probed, Request, SketchesAnswer, SketchesRequest, SnapshotAnswer,
    SnapshotRequest, Taken, check_version,
};

/// What this node sends back for a peer's request.
type Response = Result<Answer, Refusal>;

impl<S: Store> Node<S> {
    /// Handles a peer's request. The response goes out now, or when the work that it waits for is
    /// done.
    pub(super) fn on_request(
        &mut self,
        now: Now,
        call: PeerCall,
        request: Envelope<Request>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let response = if let Request::Exchange(digest) = &request.body
            && let Some(visit) = &digest.visit
            && !self.is_closed_network()
        {
            let checked = self.check_request(now, &request, out);
            Some(checked.map(|_| self.on_visit(now, &request, visit, out)))
        } else {
            match self.admit_request(now, &request, out) {
                Ok(from) => self.serve_request(now, from, call, request.body, out)?,
                Err(refusal) => Some(Err(refusal)),
            }
        };

        if self.has_renounced_key() {
            // The request has shown that another node has this node's key.
            self.refuse_as_stopped(call, out);
        } else if let Some(response) = response {
            let response = response.map(|answer| self.envelope(answer));
            out.push(Output::Answer(call, response));
        }
        Ok(())
    }

    /// Refuses a peer's call because this core has stopped, or is about to.
    pub(super) fn refuse_as_stopped(&self, call: PeerCall, out: &mut Outbox) {
        let cluster = self.cluster.clone();
        out.push(Output::Answer(call, Err(Refusal::Stopped { cluster })));
    }

    /// Decides whether to serve a request, and returns the id of its sender. A valid request counts
    /// as a sign of life even if this node is too busy for it.
    fn admit_request(
        &mut self,
        now: Now,
        request: &Envelope<Request>,
        out: &mut Outbox,
    ) -> Result<NodeId, Refusal> {
        let from = self.check_request(now, request, out)?;
        self.check_network(now, request, out)?;
        self.on_heard_from(now, from, request.incarnation, out);
        self.callbacks.on_called(from, now.instant);
        self.reserve_capacity(now, from, &request.body)?;
        self.ask_for_log(now, from, &request.body, out);
        Ok(from)
    }

    /// Passes an admitted request to its handler. Returns the response, or `None` if the handler
    /// sends the response itself.
    fn serve_request(
        &mut self,
        now: Now,
        from: NodeId,
        call: PeerCall,
        request: Request,
        out: &mut Outbox,
    ) -> Result<Option<Response>, StoreError> {
        let answer = match request {
            Request::Handoff(_) | Request::Garbage(_) if self.leaving => {
                return Ok(Some(Err(BUSY)));
            }
            Request::Pin(_) if self.is_stopping() => return Ok(Some(Err(BUSY))),
            // Only a node of the network's founder may stop the voting for a recovery.
            Request::Freeze(_) if self.membership.owner_of(from) != Some(OwnerId::FOUNDER) => {
                return Ok(Some(Err(BUSY)));
            }
            Request::Probe(probe) => match self.on_probe(now, call, probe, out) {
                Some(alive) => Answer::Probe(Probed { alive }),
                None => return Ok(None),
            },
            Request::Callback(probe) => match self.on_callback(now, from, call, probe, out) {
                Ok(Some(alive)) => Answer::Probe(Probed { alive }),
                Ok(None) => return Ok(None),
                Err(refusal) => return Ok(Some(Err(refusal))),
            },
            Request::Log(request) => {
                self.on_log_call(now, from, call, *request, out)?;
                return Ok(None);
            }
            Request::Show(show) => {
                self.on_show(now, from, call, show, out)?;
                return Ok(None);
            }
            Request::Handoff(request) => {
                self.with_placement(now, out, |placement, cx| {
                    placement.on_handoff(cx, from, call, request)
                })?;
                return Ok(None);
            }
            Request::Pin(request) => {
                self.with_writes(now, out, |writes, cx| {
                    writes.on_pin_request(cx, from, call, request)
                });
                return Ok(None);
            }
            Request::Push(request) => {
                self.on_push(from, &request, out)?;
                Answer::Taken(Taken {})
            }
            Request::Garbage(request) => {
                self.with_writes(now, out, |writes, cx| {
                    writes.on_garbage(cx, from, call, request)
                });
                return Ok(None);
            }
            Request::Cells(request) => {
                let cells = self
                    .sync
                    .on_cells(&self.membership, from, &request, now.instant);
                return Ok(Some(cells.map(Answer::Cells)));
            }
            Request::Keeps(request) => Answer::Keeps(Placement::on_keeps(&self.records, request)?),
            Request::Layout(theirs) => {
                self.with_placement(now, out, |placement, cx| {
                    placement.merge_layout(cx, from, theirs)
                });
                Answer::Layout(self.placement.layout().clone())
            }
            Request::Exchange(digest) => {
                Answer::Exchange(self.on_exchange(now, from, &digest, out))
            }
            Request::Partitions(_) => Answer::Partitions(self.partitions()),
            Request::Submit(batch) => Answer::Submitted(self.on_submission(now, from, batch, out)),
            Request::Barrier(request) => Answer::Barrier(self.on_last_vote(request)),
            Request::Freeze(freeze) => Answer::Frozen(Box::new(self.on_freeze(now, freeze, out)?)),
            Request::Sketches(request) => return Ok(self.on_sketches(call, request, out)),
            Request::Items(request) => Answer::Items(self.on_items(&request)?),
            Request::Records(request) => Answer::Records(self.on_records(now, from, request, out)?),
            Request::Snapshot(range) => Answer::Snapshot(self.on_snapshot(&range)?),
            Request::Members(request) => Answer::Members(self.on_members(now, from, request, out)),
            Request::Rumors(rumors) => {
                self.on_rumors(now, from, rumors, out)?;
                Answer::Taken(Taken {})
            }
            Request::Acks(acks) => {
                self.on_acks(from, acks, out);
                Answer::Taken(Taken {})
            }
            Request::Grants(grants) => Answer::Grants(self.on_grants(from, grants, out)),
            Request::Holds(question) => Answer::Holds(HoldsAnswer {
                holds: self.holds(&question)?,
            }),
        };
        Ok(Some(Ok(answer)))
    }

    /// Merges a peer's claims, and answers with this node's.
    fn on_members(
        &mut self,
        now: Now,
        from: NodeId,
        request: MembersRequest,
        out: &mut Outbox,
    ) -> MemberList {
        self.merge_and_spread_claims(now, from, request.members, out);
        MemberList {
            members: self.claims_to_send(now, request.full),
            fingerprint: Some(self.membership.fingerprint()),
        }
    }

    /// Starts the scan for a peer's request for sketches of partitions, and returns `None`;
    /// [`Self::on_scanned`] sends the answer later. Returns a refusal if too many scans are under
    /// way.
    fn on_sketches(
        &mut self,
        call: PeerCall,
        request: SketchesRequest,
        out: &mut Outbox,
    ) -> Option<Response> {
        let summary = self.records.summary();
        match self.sync.served().begin_scan(call, request, summary) {
            Ok(scan) => {
                out.push(Output::Scan(Box::new(scan)));
                None
            }
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// Passes the `cells` of a scan to the peer that has asked for them, or to this node's own
    /// reconciliation.
    pub(super) fn on_scanned(&mut self, scan: &Scan, cells: Vec<Cell>, out: &mut Outbox) {
        match &scan.purpose {
            ScanPurpose::Answer(call) => {
                self.sync.served().on_scan_ended();
                let answer = self.envelope(Answer::Sketches(SketchesAnswer { cells }));
                out.push(Output::Answer(*call, Ok(answer)));
            }
            ScanPurpose::Compare(theirs) => {
                self.sync
                    .on_scanned(scan, theirs, &cells, &mut self.counters)
            }
        }
    }

    /// Answers a request for a page of the digests of this node's records.
    fn on_items(&self, request: &ItemsRequest) -> Result<ItemsAnswer, StoreError> {
        Ok(ItemsAnswer {
            complete: self.completeness(),
            ..items_of(request, &self.records)?
        })
    }

    /// Answers a request for a page of a snapshot of this node's records.
    fn on_snapshot(&mut self, range: &SnapshotRequest) -> Result<SnapshotAnswer, StoreError> {
        self.counters.snapshot_pages_served += 1;
        Ok(SnapshotAnswer {
            complete: self.completeness(),
            ..page_of(range, &self.records)?
        })
    }

    /// Answers a request for the roots of all partitions of this node's records.
    fn partitions(&self) -> PartitionsAnswer {
        PartitionsAnswer {
            roots: self.records.summary().partitions().to_vec(),
            complete: self.completeness(),
        }
    }

    /// Begins an exchange with the sender of `request` if that peer has a log which this node may
    /// have to join. The exchange brings the head of that log.
    fn ask_for_log(&mut self, now: Now, peer: NodeId, request: &Request, out: &mut Outbox) {
        let may_join = match self.log.founding() {
            None => matches!(
                request,
                Request::Log(_) | Request::Exchange(Digest { log: Some(_), .. })
            ),
            // A node that does not vote may be waiting for the new log of a recovery.
            Some(ours) => {
                matches!(request, Request::Log(call) if call.log != ours.id) && self.log.abstains()
            }
        };
        if may_join && !self.log.is_joining() && !self.is_exchanging_with(peer) {
            self.begin_exchange(now, peer, out);
        }
    }

    fn is_exchanging_with(&self, peer: NodeId) -> bool {
        self.calls
            .values()
            .any(|purpose| matches!(purpose, Purpose::Exchange(id) if *id == peer))
    }

    /// Applies the limits on a peer's requests, and refuses the request as busy if it exceeds one.
    ///
    /// A guest's request is charged to its allowance. A request that reads many records needs one
    /// of a limited number of sessions.
    fn reserve_capacity(
        &mut self,
        now: Now,
        peer: NodeId,
        request: &Request,
    ) -> Result<(), Refusal> {
        if self.is_over_allowance(now, peer) {
            return Err(BUSY);
        }
        self.charge(now, peer, allowance::of_request(request));

        match request {
            // While this node takes a snapshot, it gets all records from that and reconciles with
            // no peer.
            Request::Cells(_) | Request::Sketches(_) | Request::Items(_) | Request::Records(_)
                if self.sync.is_taking_snapshot() =>
            {
                Err(BUSY)
            }
            Request::Partitions(_)
            | Request::Sketches(_)
            | Request::Items(_)
            | Request::Records(_)
            | Request::Snapshot(_) => self.sync.enter_session(&self.membership, peer, now.instant),
            Request::Exchange(_)
            | Request::Cells(_)
            | Request::Members(_)
            | Request::Rumors(_)
            | Request::Show(_)
            | Request::Acks(_)
            | Request::Keeps(_)
            | Request::Handoff(_)
            | Request::Layout(_)
            | Request::Holds(_)
            | Request::Grants(_)
            | Request::Probe(_)
            | Request::Callback(_)
            | Request::Push(_)
            | Request::Pin(_)
            | Request::Submit(_)
            | Request::Barrier(_)
            | Request::Garbage(_)
            | Request::Freeze(_)
            | Request::Log(_) => Ok(()),
        }
    }

    /// Checks a request's version, cluster, size limits and sender, before it can change any state.
    /// Returns the id of the sender.
    fn check_request(
        &mut self,
        now: Now,
        request: &Envelope<Request>,
        out: &mut Outbox,
    ) -> Result<NodeId, Refusal> {
        let sender = request.sender;
        if let Err(error) = check_version(request.version) {
            let refusal = Refusal::Incompatible(error);
            self.report_misbehaviour(sender, Misbehaviour::Foreign, refusal.to_string(), out);
            return Err(refusal);
        }
        if request.cluster != self.cluster {
            let refusal = Refusal::OtherCluster {
                ours: self.cluster.clone(),
                theirs: request.cluster.clone(),
            };
            self.report_misbehaviour(sender, Misbehaviour::Foreign, refusal.to_string(), out);
            return Err(refusal);
        }
        if sender == self.membership.me().key_id() {
            self.on_request_from_self(now, &request.body);
            return Err(Refusal::FromSelf);
        }
        if let Err(error) = request.validate(Horizon::at(now.wall)) {
            let refusal = Refusal::Malformed(error.to_string());
            self.report_misbehaviour(sender, Misbehaviour::Malformed, refusal.to_string(), out);
            return Err(refusal);
        }

        // An unknown sender is no misbehaviour, because news of a new member may be on its way.
        let result = self.authenticate(now, request);
        if result == Err(NotAdmitted::Expelled) {
            self.notify_expelled(now, sender);
        } else if result == Err(NotAdmitted::Uninvited) {
            self.on_uninvited(now, &request.body, out);
        }
        result.map_err(Refusal::NotAdmitted)
    }

    /// Handles the result of a call that this node has made. A valid answer also tells the failure
    /// detector that the peer is alive.
    pub(super) fn on_answered(
        &mut self,
        now: Now,
        call: OwnCall,
        result: Result<Envelope<Answer>, CallError>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Some(purpose) = self.calls.remove(&call) else {
            return Ok(());
        };
        let envelope = match self.check_answer(now, call, &purpose, result, out) {
            Ok(envelope) => envelope,
            Err(CallError::OtherNetwork) if !matches!(purpose, Purpose::Visit(..)) => {
                if let Some(error) = self.on_outside_answer(now, &purpose, out) {
                    self.on_no_answer(now, purpose, error, out);
                }
                return Ok(());
            }
            Err(error) => {
                self.on_no_answer(now, purpose, error, out);
                return Ok(());
            }
        };
        if let Purpose::Visit(address, operator) = purpose {
            self.on_visit_answered(now, address, operator, &envelope, out);
            return Ok(());
        }

        self.clear_incidents(envelope.sender);
        self.membership.on_call_ended(envelope.sender, true);
        self.readiness.refusers.remove(&envelope.sender);
        self.on_heard_from(now, envelope.sender, envelope.incarnation, out);

        // These calls may have gone to an address that a request named, so they do not prove the
        // address in the member list.
        let is_on_request = matches!(purpose, Purpose::ProbeForPeer(..) | Purpose::Callback(..));
        if !is_on_request && let Some(peer) = purpose.peer() {
            self.mark_as_met(now, peer, out);
        }
        if purpose.is_direct_probe() {
            self.membership.health.on_success();
        }
        self.on_answer(now, purpose, envelope, out)
    }

    /// Checks an answer's version, cluster, network and size limits, and that it comes from the
    /// member that was called. Reports misbehaviour, and an address that another node has taken
    /// over.
    fn check_answer(
        &mut self,
        now: Now,
        call: OwnCall,
        purpose: &Purpose,
        result: Result<Envelope<Answer>, CallError>,
        out: &mut Outbox,
    ) -> Result<Envelope<Answer>, CallError> {
        let envelope = match (result, purpose.peer()) {
            (Ok(envelope), _) => envelope,
            (Err(CallError::AnotherNode(actual)), Some(expected)) => {
                self.on_wrong_node(now, purpose, expected, actual, out);
                return Err(CallError::Unreachable);
            }
            (Err(CallError::Malformed(details)), Some(peer)) => {
                self.report_misbehaviour(peer, Misbehaviour::Malformed, details.clone(), out);
                return Err(CallError::Malformed(details));
            }
            (Err(error), _) => return Err(error),
        };

        let sender = envelope.sender;
        check_version(envelope.version).map_err(CallError::Incompatible)?;
        if envelope.cluster != self.cluster {
            let details = "wrong cluster name".into();
            self.report_misbehaviour(sender, Misbehaviour::Foreign, details, out);
            let reason = format!("the peer belongs to the cluster {:?}", envelope.cluster);
            return Err(CallError::Refused(reason));
        }
        if let Some(expected) = purpose.peer()
            && expected != sender
        {
            self.on_wrong_node(now, purpose, expected, sender, out);
            return Err(CallError::Unreachable);
        }
        if let Err(error) = envelope.validate(Horizon::at(now.wall)) {
            self.report_misbehaviour(sender, Misbehaviour::Malformed, error.to_string(), out);
            return Err(CallError::Malformed(error.to_string()));
        }
        if !self.is_from_member(&envelope) {
            let reason = "the peer is not a member of this closed network".into();
            return Err(CallError::Refused(reason));
        }
        if !matches!(purpose, Purpose::Visit(..)) && !self.is_answer_from_inside(call, &envelope) {
            return Err(CallError::OtherNetwork);
        }
        Ok(envelope)
    }

    /// Handles a call that has reached the node `actual` at the address of the member `expected`.
    /// Declares that member dead, unless there may be another explanation.
    fn on_wrong_node(
        &mut self,
        now: Now,
        purpose: &Purpose,
        expected: NodeId,
        actual: NodeId,
        out: &mut Outbox,
    ) {
        // Two networks behind NAT may use the same private address. So if either end needs relays,
        // a wrong node only shows that there is no direct route.
        if matches!(purpose, Purpose::Callback(..)) || self.has_relays(expected) {
            return;
        }

        // In a closed network, the member may have a new key, which it shows when it is asked for
        // its members. A node with relays asks too, because no member can call it to tell it so.
        let may_be_new_key = match self.member_with(actual) {
            Ok(member) => member == expected,
            Err(_) => true,
        };
        if may_be_new_key && let Some(target) = self.membership.target(expected) {
            self.introduce(target.address, None, out);
            return;
        }
        // This node may be behind NAT itself, as explained above.
        if self.has_relays(self.id()) {
            return;
        }

        if let Some(dead) = self.membership.on_address_taken(expected, now.instant) {
            self.persist_members(vec![dead], None, out);
        }
        out.push(Output::Event(Event::AddressTaken(expected, actual)));
    }

    fn has_relays(&self, id: NodeId) -> bool {
        self.membership
            .member(id)
            .is_some_and(|member| !member.relays().is_empty())
    }

    /// Passes a valid answer to the part of the node that has made the call. An answer of the wrong
    /// kind counts as a failed call.
    fn on_answer(
        &mut self,
        now: Now,
        purpose: Purpose,
        envelope: Envelope<Answer>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if let Purpose::CatchUp(_, number) = purpose {
            return self.on_catch_up_answer(now, number, envelope, out);
        }
        let sender = envelope.sender;
        match (purpose, envelope.body) {
            (Purpose::Write(peer, purpose), answer) => self.with_writes(now, out, |writes, cx| {
                writes.on_answer(cx, peer, purpose, Some(answer))
            }),
            (Purpose::Freeze(peer), Answer::Frozen(frozen)) => self.on_frozen(peer, Some(*frozen)),
            (Purpose::Time(peer), Answer::Barrier(vote)) => self.clocks.on_reading(peer, vote.time),
            (Purpose::Exchange(peer), Answer::Exchange(theirs)) => {
                self.on_exchange_answer(now, peer, theirs, out)
            }
            (Purpose::Sync(peer, SyncPurpose::Reconcile(step)), answer) => {
                self.on_reconciliation_answer(now, peer, &step, answer, out)?
            }
            (Purpose::Sync(peer, SyncPurpose::Snapshot(question)), answer) => {
                self.on_snapshot_answer(now, peer, question, answer, out)?
            }
            (Purpose::IndirectProbe { helper, member }, Answer::Probe(probed)) => {
                let is_alive = probed.alive && self.believes_report(helper, member);
                self.on_probe_result(now, member, Some(is_alive), out);
            }
            (Purpose::ProbeForPeer(_, call) | Purpose::Callback(_, call), Answer::Probe(_)) => {
                self.answer_probe_request(call, Probed { alive: true }, out)
            }
            (Purpose::CallbackRequest(peer), Answer::Probe(probed)) => {
                self.on_callback_result(now, peer, Ok(probed.alive), out)
            }
            (
                Purpose::Members { full: true, .. } | Purpose::Admission(_),
                Answer::Members(list),
            ) => {
                self.merge_and_spread_claims(now, sender, list.members, out);
                self.membership.on_complete();
            }
            (Purpose::Members { full: false, .. }, Answer::Members(list)) => {
                self.merge_and_spread_claims(now, sender, list.members, out);
                if let Some(fingerprint) = list.fingerprint {
                    self.membership.on_changes_exchanged(fingerprint);
                }
            }
            (Purpose::Introduction(address, operator), Answer::Members(list)) => {
                self.merge_introduced_members(now, &address, operator, sender, list.members, out);
                self.on_introduction_ended(now, &address, operator, Ok(sender), out);
            }
            (Purpose::Log(peer, purpose), Answer::Log(answer)) => {
                self.on_log_answer(now, peer, purpose, *answer, out)
            }
            (Purpose::Placement(peer, purpose), answer) if purpose.expects(&answer) => {
                self.with_placement(now, out, |placement, cx| {
                    placement.on_answer(cx, peer, purpose, Some(answer))
                });
            }
            (Purpose::Sync(peer, SyncPurpose::Rumors), Answer::Taken(_)) => {
                self.sync.rumors().on_ended(peer, true)
            }
            (Purpose::Sync(peer, SyncPurpose::Show), Answer::Taken(_)) => {
                self.with_sync(now, out, |sync, cx| sync.on_push_ended(cx, peer, true))
            }
            (Purpose::Grants(peer), Answer::Grants(grants)) => {
                self.merge_ledger(peer, grants.ledger, out)
            }
            (Purpose::Holds(peer, call), Answer::Holds(answer)) => {
                self.on_search_answer(call, answer.holds.then_some(peer), out)
            }
            // These answers are only signs of life.
            (Purpose::Probe(_) | Purpose::Ping(_), Answer::Probe(_))
            | (Purpose::Warning(_) | Purpose::Acks(_), Answer::Taken(_))
            | (Purpose::Farewell, Answer::Members(_)) => {}
            (purpose, _) => {
                let details = String::from("the response does not match the request");
                self.report_misbehaviour(sender, Misbehaviour::Malformed, details.clone(), out);
                self.on_no_answer(now, purpose, CallError::Malformed(details), out);
            }
        }
        Ok(())
    }

    /// Handles a failed call: informs the failure detector, and then the part of the node that has
    /// made the call.
    pub(super) fn on_no_answer(
        &mut self,
        now: Now,
        purpose: Purpose,
        error: CallError,
        out: &mut Outbox,
    ) {
        self.counters.calls_failed += 1;
        if let Some(peer) = purpose.peer() {
            self.on_call_to_member_failed(now, peer, &purpose, &error, out);
        }

        match purpose {
            Purpose::Sync(peer, purpose) => self.with_sync(now, out, |sync, cx| {
                sync.on_failed(cx, peer, purpose, &error)
            }),
            Purpose::Log(peer, purpose) => self.unanswered.push((peer, purpose)),
            Purpose::Write(peer, purpose) => self.with_writes(now, out, |writes, cx| {
                writes.on_answer(cx, peer, purpose, None)
            }),
            Purpose::CatchUp(_, number) => self.on_catch_up_failed(now, number, &error),
            Purpose::Freeze(peer) => self.on_frozen(peer, None),
            Purpose::Placement(peer, purpose) => self.with_placement(now, out, |placement, cx| {
                placement.on_answer(cx, peer, purpose, None)
            }),
            Purpose::Holds(_, call) => self.on_search_answer(call, None, out),
            Purpose::Introduction(address, operator) => {
                self.on_introduction_ended(now, &address, operator, Err(error), out)
            }
            Purpose::Visit(address, operator @ Some(_)) => {
                self.on_introduction_ended(now, &address, operator, Err(error), out)
            }
            Purpose::Join(address) => {
                self.contacts
                    .on_join_ended(&address, false, now.instant, &mut self.rng)
            }
            Purpose::IndirectProbe { member, .. } | Purpose::Probe(member) => {
                self.on_probe_result(now, member, None, out)
            }
            Purpose::Ping(ping) if is_silence(&error) => {
                self.membership.pings.on_failed(ping, now.instant)
            }
            // Any other error shows that the member is alive.
            Purpose::Ping(ping) => self.membership.pings.end(ping.to),
            Purpose::ProbeForPeer(_, call) => {
                self.answer_probe_request(call, Probed { alive: false }, out)
            }
            Purpose::Callback(peer, call) => self.on_callback_failed(now, peer, call, &error, out),
            Purpose::CallbackRequest(peer) => self.on_callback_result(now, peer, Err(error), out),
            Purpose::Exchange(peer) => {
                // A member of a closed network that refuses an exchange has forgotten this node,
                // for example because its disk was restored.
                if self.is_closed_network()
                    && matches!(error, CallError::Refused(_))
                    && let Some(target) = self.membership.target(peer)
                {
                    self.send_admission(target, peer, out);
                }
            }
            Purpose::Admission(peer) => {
                if let CallError::Refused(reason) = error {
                    self.on_admission_refused(now, peer, reason, out);
                }
            }
            // Nothing waits for the results of these calls.
            Purpose::Members { .. }
            | Purpose::Visit(_, None)
            | Purpose::Time(_)
            | Purpose::Acks(_)
            | Purpose::Grants(_)
            | Purpose::Warning(_)
            | Purpose::Farewell => {}
        }
    }

    /// Tells the failure detector what a failed call says about the member that was called.
    fn on_call_to_member_failed(
        &mut self,
        now: Now,
        peer: NodeId,
        purpose: &Purpose,
        error: &CallError,
        out: &mut Outbox,
    ) {
        if let CallError::Incompatible(error) = error {
            self.on_incompatible(peer, *error, out);
        }
        // An error that the peer has sent, such as a refusal, shows that it is alive.
        if !is_silence(error) {
            if let Some(lan) = &mut self.lan {
                lan.on_sign_of_life(peer);
            }
            return;
        }

        // Callbacks use no relay, so they can fail although the member is reachable.
        if !matches!(purpose, Purpose::CallbackRequest(_) | Purpose::Callback(..)) {
            self.membership.on_call_ended(peer, false);
        }
        if self.detects_failure(purpose, peer) {
            self.on_unreached(now, peer, out);
        }
    }

    /// Records that a member has refused this node's admission.
    fn on_admission_refused(&mut self, now: Now, peer: NodeId, reason: String, out: &mut Outbox) {
        let Some(target) = self.membership.target(peer) else {
            return;
        };
        // Only a trusted member's refusal affects readiness. A guest must not be able to stop this
        // node's writes.
        if self.membership.trusts(peer) {
            self.readiness.refusers.insert(peer);
            self.refused = Some(reason.clone());
        }
        self.on_refused(now, target.address, reason, out);
    }

    /// Returns whether the silence of `peer` in a call with this purpose should lead to an indirect
    /// probe.
    fn detects_failure(&self, purpose: &Purpose, peer: NodeId) -> bool {
        match purpose {
            // If the probe is over, it has taken this silence into account already, or another node
            // has reached the member since.
            Purpose::Exchange(_) | Purpose::Admission(_) | Purpose::Probe(_) => {
                self.probes.contains(peer)
            }
            // When probing for a peer, that peer judges the silence. When a helper is silent, the
            // cause may be the member that it was asked about, or a lossy path. If either silence
            // counted, each probe could cause further ones. The regular exchanges find out whether
            // the helper is alive.
            Purpose::ProbeForPeer(..) | Purpose::IndirectProbe { .. } => false,
            // These calls use no relay, so they can fail although the member is reachable.
            Purpose::CallbackRequest(_) | Purpose::Callback(..) => false,
            // These calls spread news about a member. If their failures counted, one suspicion that
            // is told to all would cause the next ones.
            Purpose::Sync(_, SyncPurpose::Rumors) | Purpose::Members { .. } => false,
            // All nodes ask the same few voters.
            Purpose::Time(_) => false,
            // Pings only decide whom this node's clients wait for.
            Purpose::Ping(_) => false,
            Purpose::Placement(_, purpose) => purpose.detects_failures(),
            Purpose::Sync(
                _,
                SyncPurpose::Reconcile(_) | SyncPurpose::Snapshot(_) | SyncPurpose::Show,
            )
            | Purpose::Log(..)
            | Purpose::Write(..)
            | Purpose::CatchUp(..)
            | Purpose::Freeze(_)
            | Purpose::Acks(_)
            | Purpose::Holds(..)
            | Purpose::Grants(_)
            | Purpose::Warning(_)
            | Purpose::Introduction(..)
            | Purpose::Visit(..)
            | Purpose::Farewell
            | Purpose::Join(_) => true,
        }
    }
}

/// Returns whether an error gives no sign of life of the called member. A refusal and `Busy` are
/// signs of life, but a malformed answer may come from any program at that address.
fn is_silence(error: &CallError) -> bool {
    matches!(error, CallError::Unreachable | CallError::Malformed(_))
}

impl Purpose {
    /// Returns whether the call is one of SWIM's direct probes.
    fn is_direct_probe(&self) -> bool {
        matches!(
            self,
            Self::Exchange(_) | Self::Admission(_) | Self::Probe(_)
        )
    }

    /// Returns the member that was called, or `None` if the purpose names no member.
    pub(super) fn peer(&self) -> Option<NodeId> {
        match self {
            Self::Exchange(peer)
            | Self::Sync(peer, _)
            | Self::Admission(peer)
            | Self::Members { peer, .. }
            | Self::Probe(peer)
            | Self::IndirectProbe { helper: peer, .. }
            | Self::Log(peer, _)
            | Self::Write(peer, _)
            | Self::CatchUp(peer, _)
            | Self::Freeze(peer)
            | Self::Time(peer)
            | Self::ProbeForPeer(peer, _)
            | Self::CallbackRequest(peer)
            | Self::Callback(peer, _)
            | Self::Warning(peer)
            | Self::Placement(peer, _)
            | Self::Acks(peer)
            | Self::Grants(peer)
            | Self::Holds(peer, _) => Some(*peer),
            Self::Ping(ping) => Some(ping.to),
            Self::Introduction(..) | Self::Visit(..) | Self::Farewell | Self::Join(_) => None,
        }
    }
}
