//! Keeps open networks apart. A closed network needs none of this, because it admits no strangers.
//!
//! The id of an open network is that of its first log, which recoveries keep as the ancestor. Every
//! request has a tag of that id. Two nodes whose tags differ exchange only a **visit**, in which
//! each says what it belongs to.
//!
//! 1. A node serves no other request with another tag, and drops the answers to calls that it has
//!    made under another tag. So nothing passes between two networks, not even through a node that
//!    belongs to neither.
//! 2. A node without a log joins the first network that it meets, and brings its records. One that
//!    is to merge into a network joins no other.
//! 3. A node with a log changes its network only as [`Node::should_join`] says.
//! 4. A node with a log visits an unknown node that a bootstrap node or a heartbeat names, and
//!    lists it only afterwards. So the member lists of two networks do not mix either.
//! 5. Release 0.1.0 sends no tag. Such a node is accepted if it has answered this node before, or
//!    once it has shown that it has no other log.

mod outsiders;

use std::collections::BTreeSet;

use self::outsiders::Outsiders;
use crate::calls::{ClientCall, OwnCall, Target};
use crate::io::{CallError, Event, OtherNetwork, Outbox, Output, Refusal};
use crate::log::disk::Founding;
use crate::log::rpc::Head;
use crate::model::admission::NotAdmitted;
use crate::model::ids::{NetworkId, NodeId};
use crate::model::member::{Member, MemberState};
use crate::model::time::{Instant, Now};
use crate::node::{Config, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::BUSY;
use crate::wire::{
    Answer, Compared, Digest, Envelope, MAX_MEMBERS, MembersRequest, NetworkTag, Request, Visit,
};

/// Most unknown nodes that are visited after one answer of a bootstrap node. A node of the same
/// network then tells of all others.
const MAX_VISITS: usize = 8;

/// The first protocol version in which a node checks the tags of requests.
const FIRST_TAGGED: u32 = 17;

/// What a node knows of networks other than its own.
#[derive(Debug)]
pub(super) struct Networks {
    /// See [`Config::merge_into`].
    merge_into: Option<NetworkId>,
    /// Whether the operator has named no bootstrap node.
    pub(super) is_bootstrap_default: bool,
    pub(super) outsiders: Outsiders,
    /// The nodes without a tag that have shown that they have no other log; at most
    /// [`MAX_MEMBERS`].
    untagged: BTreeSet<NodeId>,
    /// The tag of this node's last call, and its first call with that tag.
    calls_since: (Option<NetworkTag>, OwnCall),
}

impl Networks {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            merge_into: config.merge_into,
            is_bootstrap_default: config.standalone,
            outsiders: Outsiders::default(),
            untagged: BTreeSet::new(),
            calls_since: (None, OwnCall(0)),
        }
    }

    /// Notes that this node makes a call with that tag.
    pub(super) fn on_call(&mut self, call: OwnCall, tag: Option<NetworkTag>) {
        if tag != self.calls_since.0 {
            self.calls_since = (tag, call);
        }
    }

    fn accept_untagged(&mut self, node: NodeId) {
        if self.untagged.len() >= MAX_MEMBERS {
            self.untagged.pop_first();
        }
        self.untagged.insert(node);
    }
}

/// A node that has a log, as far as a visit shows it.
struct Host {
    id: NodeId,
    address: String,
    head: Head,
    has_data: bool,
    nodes: usize,
}

impl Host {
    fn of(id: NodeId, visit: &Visit) -> Option<Self> {
        Some(Self {
            id,
            address: visit.member.address.clone(),
            head: visit.head?,
            has_data: visit.has_data,
            nodes: visit.nodes,
        })
    }
}

fn tag_of(log: Option<Founding>) -> NetworkTag {
    log.map_or(NetworkTag::NONE, |log| NetworkTag::of(log.ancestor()))
}

impl<S: Store> Node<S> {
    /// Returns the tag for this node's requests, or `None` in a closed network.
    ///
    /// It changes as soon as the node begins to join a log. That is safe, because whatever the node
    /// takes from the new network reaches its disk after the switch.
    pub fn network_tag(&self) -> Option<NetworkTag> {
        (!self.is_closed_network()).then(|| tag_of(self.log.destination()))
    }

    /// Returns whether this node belongs to an open network that has an id.
    pub(super) fn has_network(&self) -> bool {
        self.network_tag()
            .is_some_and(|tag| tag != NetworkTag::NONE)
    }

    /// Returns whether this node may exchange data with `peer`, which has that tag.
    fn is_same_network(&mut self, peer: NodeId, tag: Option<NetworkTag>) -> bool {
        let Some(ours) = self.network_tag() else {
            return true;
        };
        let is_same = match tag {
            Some(theirs) => theirs == ours,
            None => {
                ours == NetworkTag::NONE
                    || self.membership.has_met(peer)
                    || self.networks.untagged.contains(&peer)
            }
        };
        if is_same {
            self.networks.outsiders.remove(peer);
        }
        is_same || is_planted(Bug::NetworksMerged)
    }

    /// Returns whether the `answer` to a `call` comes from this node's present network. An answer
    /// needs no tag, because its sender has accepted that of the call.
    pub(super) fn is_answer_from_inside(
        &mut self,
        call: OwnCall,
        answer: &Envelope<Answer>,
    ) -> bool {
        let (tag, first_call) = self.networks.calls_since;
        let has_checked_tag = answer.version >= FIRST_TAGGED;
        call >= first_call
            && tag == self.network_tag()
            && self.is_same_network(answer.sender, tag.filter(|_| has_checked_tag))
    }

    /// Refuses a request from outside this node's network. The caller then makes a visit.
    pub(super) fn check_network(
        &mut self,
        now: Now,
        request: &Envelope<Request>,
        out: &mut Outbox,
    ) -> Result<(), Refusal> {
        if self.is_same_network(request.sender, request.network) {
            return Ok(());
        }
        if request.network.is_some() {
            return Err(Refusal::OtherNetwork);
        }

        // A node without a tag makes no visits, so its ordinary requests must tell.
        if self.shows_no_other_log(&request.body) {
            self.networks.accept_untagged(request.sender);
            return Ok(());
        }
        // It takes this refusal for silence, and so stops waiting for copies from this node.
        if self.networks.outsiders.is_untagged(request.sender) {
            return Err(Refusal::OtherNetwork);
        }
        if let Request::Members(list) = &request.body
            && let Some(claim) = list.members.iter().find(|claim| claim.id == request.sender)
        {
            // Only the nodes of closed networks have proofs.
            if claim.proof.is_some() {
                return Err(NotAdmitted::Uninvited.into());
            }
            self.visit(now, claim.target(), None, out);
        }
        Err(BUSY)
    }

    /// Returns whether a request shows that its sender has this node's log, or none.
    fn shows_no_other_log(&self, request: &Request) -> bool {
        if let Request::Exchange(theirs) = request {
            return theirs.log.is_none() || theirs.log == self.log.fingerprint();
        }
        matches!(request, Request::Log(call) if self.belongs_to_log(call.log))
    }

    /// Visits the node that has refused a call, or has answered it from outside this network.
    /// Returns the error with which the call ends, or `None` if its visit takes its place.
    pub(super) fn on_outside_answer(
        &mut self,
        now: Now,
        purpose: &Purpose,
        out: &mut Outbox,
    ) -> Option<CallError> {
        if self.is_closed_network() {
            return Some(CallError::Refused(Refusal::OtherNetwork.to_string()));
        }
        if let Purpose::Introduction(address, operator) = purpose {
            self.visit(now, Target::new(None, address.clone()), *operator, out);
            return operator.is_none().then_some(CallError::Busy);
        }
        let Some(target) = purpose.peer().and_then(|peer| self.membership.target(peer)) else {
            return Some(CallError::Busy);
        };
        // A member that has gone to another network is lost to this one, as if it were down. Any
        // other may be about to join.
        let has_gone = target
            .id
            .is_some_and(|id| self.networks.outsiders.contains(id, now.instant));
        self.visit(now, target, None, out);
        Some(if has_gone {
            CallError::Unreachable
        } else {
            CallError::Busy
        })
    }

    /// Returns those of a bootstrap node's `claims` that may be merged, and visits some of the
    /// other nodes.
    pub(super) fn visit_unknown(
        &mut self,
        now: Now,
        claims: Vec<Member>,
        out: &mut Outbox,
    ) -> Vec<Member> {
        if !self.has_network() {
            return claims;
        }
        let (known, mut unknown): (Vec<_>, Vec<_>) = claims
            .into_iter()
            .partition(|claim| self.membership.member(claim.id).is_some());
        unknown.retain(|claim| claim.state == MemberState::Alive && claim.proof.is_none());
        for claim in unknown.iter().take(MAX_VISITS) {
            self.visit(now, claim.target(), None, out);
        }
        known
    }

    /// Asks a node which network it belongs to. Unless an `operator` waits for the result, does
    /// nothing if that node has just been asked.
    pub(super) fn visit(
        &mut self,
        now: Now,
        target: Target,
        operator: Option<ClientCall>,
        out: &mut Outbox,
    ) {
        let address = target.address.clone();
        let is_under_way = self
            .calls
            .values()
            .any(|purpose| matches!(purpose, Purpose::Visit(other, _) if *other == address));
        let is_needless = is_under_way || self.networks.outsiders.is_fresh(&address, now.instant);
        if operator.is_none() && (is_needless || self.leaving) {
            return;
        }
        // A node of release 0.1.0 would take each visit for the return of a member, and its writes
        // would wait for copies from this node.
        if operator.is_none()
            && let Some(id) = target.id
            && self.networks.outsiders.is_untagged(id)
        {
            return self.networks.outsiders.renew(id, now.instant);
        }
        // The digest is for a node of release 0.1.0, which takes this for an ordinary exchange.
        let digest = Digest {
            occupied: true,
            visit: Some(Box::new(self.own_visit())),
            ..self.digest(now)
        };
        let purpose = Purpose::Visit(address, operator);
        self.call(target, Request::Exchange(digest), purpose, out);
    }

    /// Returns whether a call is under way from which this node may learn of its first member.
    pub(super) fn is_meeting_members(&self) -> bool {
        self.calls
            .values()
            .any(|purpose| matches!(purpose, Purpose::Visit(..) | Purpose::Introduction(..)))
    }

    fn own_visit(&self) -> Visit {
        Visit {
            member: self.membership.me().clone(),
            network: tag_of(self.log.destination()),
            head: self.log.head(),
            has_data: self.has_data(),
            nodes: self.node_count(),
        }
    }

    fn has_data(&self) -> bool {
        self.records.summary().root().count > 0 || self.log.delivered() > 0
    }

    fn node_count(&self) -> usize {
        self.unforgotten_members().count() + 1
    }

    /// Answers a visit. If this node joins the visitor's network, the answer already says so.
    pub(super) fn on_visit(
        &mut self,
        now: Now,
        request: &Envelope<Request>,
        visit: &Visit,
        out: &mut Outbox,
    ) -> Answer {
        if !self.is_same_network(request.sender, request.network)
            && let Some(visitor) = Host::of(request.sender, visit)
        {
            self.meet(now, visitor, out);
        }
        if self.is_same_network(request.sender, request.network)
            && visit.member.id == request.sender
        {
            self.merge_and_spread_claims(now, request.sender, vec![visit.member.clone()], out);
        }
        Answer::Exchange(Compared {
            time: self.clocks.own(),
            visit: Some(Box::new(self.own_visit())),
            ..Compared::default()
        })
    }

    /// Handles the answer to this node's visit at `address`. If both nodes now belong to the same
    /// network, they begin to exchange members and records.
    pub(super) fn on_visit_answered(
        &mut self,
        now: Now,
        address: String,
        operator: Option<ClientCall>,
        answer: &Envelope<Answer>,
        out: &mut Outbox,
    ) {
        let peer = answer.sender;
        let Answer::Exchange(compared) = &answer.body else {
            let error = CallError::Malformed("the response does not match the request".into());
            return self.on_no_answer(now, Purpose::Visit(address, operator), error, out);
        };
        let host = match &compared.visit {
            Some(visit) => Host::of(peer, visit),
            None => self.untagged_host(peer, &address, compared),
        };
        let log = host.as_ref().map(|host| host.head.founding);
        if let Some(host) = host
            && self.network_tag() != Some(tag_of(log))
        {
            self.meet(now, host, out);
            if compared.visit.is_none() {
                self.networks.outsiders.mark_as_untagged(peer);
            }
        }
        let tag = compared.visit.as_ref().map(|visit| visit.network);
        if tag.is_none() && (log.is_none() || self.network_tag() == Some(tag_of(log))) {
            self.networks.accept_untagged(peer);
        }

        if !self.is_same_network(peer, tag) {
            if operator.is_some() || self.contacts.introduced().contains(&address) {
                let error = match log {
                    Some(log) if !self.log.is_joining() => CallError::Refused(format!(
                        "it belongs to another network; to merge both, start the nodes of this one \
                         with --merge-into {}",
                        log.ancestor()
                    )),
                    // One of the two is just joining a log, and cannot tell yet.
                    Some(_) | None => CallError::Busy,
                };
                self.on_introduction_ended(now, &address, operator, Err(error), out);
            }
            return;
        }

        let claim = compared.visit.as_ref().map(|visit| visit.member.clone());
        let claim = claim.filter(|claim| claim.id == peer && claim.address == address);
        let Some(claim) = claim.filter(|_| operator.is_none()) else {
            return self.introduce(address, operator, out);
        };
        let target = claim.target();
        self.merge_and_spread_claims(now, peer, vec![claim], out);
        self.on_heard_from(now, peer, answer.incarnation, out);
        if self.membership.target(peer).as_ref() == Some(&target) {
            self.mark_as_met(now, peer, out);
        }
        let request = Request::Members(MembersRequest {
            members: self.membership.list(),
            full: true,
        });
        self.call(target, request, Purpose::Members { peer, full: true }, out);
        self.begin_exchange(now, peer, out);
    }

    /// Reads the answer of a node that has taken a visit for an exchange. Returns `None` if it has
    /// no log, or the same as this node.
    fn untagged_host(&self, id: NodeId, address: &str, compared: &Compared) -> Option<Host> {
        let head = compared.log?;
        // The answer has no root if the records of both nodes are equal.
        let root = compared.root.unwrap_or(self.records.summary().root());
        Some(Host {
            id,
            address: address.to_owned(),
            head,
            has_data: root.count > 0 || head.is_relied_on(),
            nodes: head.founding.epoch().voters.len(),
        })
    }

    /// Joins the network of `host`, which is not this node's, or reports that both stay apart.
    fn meet(&mut self, now: Now, host: Host, out: &mut Outbox) {
        if self.log.is_joining() {
            return;
        }
        let founding = host.head.founding;
        if self.should_join(&host) {
            return self.join_log(now, founding, out);
        }

        let nodes = self.node_count();
        let ours = self.log.founding();
        let has_smaller_id = ours.is_none_or(|ours| founding.ancestor() < ours.ancestor());
        let network = OtherNetwork {
            founding,
            address: host.address,
            nodes: host.nodes,
            is_larger: host.nodes > nodes || (host.nodes == nodes && has_smaller_id),
        };
        if self
            .networks
            .outsiders
            .insert(host.id, network.clone(), now.instant)
        {
            out.push(Output::Event(Event::OtherNetwork(network)));
        }
    }

    /// Returns whether this node leaves its network, if it has one, for that of `host`.
    fn should_join(&mut self, host: &Host) -> bool {
        let theirs = &host.head;
        // It would reuse the ids of the messages that it has sent there.
        if self.log.has_left(theirs.founding.id) {
            return false;
        }
        // It would later carry the files of any other network into the wanted one.
        if let Some(wanted) = self.networks.merge_into {
            return wanted == NetworkId(theirs.founding.ancestor());
        }
        let Some(ours) = &self.log.head() else {
            return true;
        };

        // Two nodes have founded one new network at the same time, or neither has anything to lose.
        let has_data = self.has_data();
        if ours.founding.shares_first_voter_with(&theirs.founding) || (!has_data && !host.has_data)
        {
            return self.log.yields_to(host.id, ours, theirs);
        }
        // An empty network does not follow a smaller one, because a node that has strayed into it
        // would gain voters whose loss it may not outlive.
        !has_data && !ours.is_relied_on() && host.nodes >= self.node_count()
    }

    /// Begins to switch to the log `founding`. If that is of another network, the members that have
    /// never answered may be of a third one, so this node drops them. It also drops the settings of
    /// the network that it leaves.
    pub(super) fn join_log(&mut self, now: Now, founding: Founding, out: &mut Outbox) {
        if self
            .network_tag()
            .is_some_and(|tag| tag != tag_of(Some(founding)))
        {
            self.membership.remove_strangers();
            if self.has_network() {
                self.with_placement(now, out, |placement, cx| placement.forget_settings(cx));
            }
        }
        self.with_log(now, out, |replica, _, out| replica.adopt(founding, out));
    }

    /// Visits the known nodes of the network whose log `founding` this node has just joined. What
    /// it has concluded of other networks no longer holds.
    pub(super) fn on_network_joined(&mut self, now: Now, founding: Founding, out: &mut Outbox) {
        for network in std::mem::take(&mut self.networks.outsiders).into_networks() {
            if network.founding.ancestor() == founding.ancestor() {
                self.visit(now, Target::new(None, network.address), None, out);
            }
        }
    }

    /// Returns the network that this node is to merge into, until it has joined it.
    pub(super) fn pending_merge(&self) -> Option<NetworkId> {
        let ours = self.log.founding().map(|log| NetworkId(log.ancestor()));
        self.networks.merge_into.filter(|id| Some(*id) != ours)
    }

    /// Returns the other networks that this node has met lately, each once.
    pub(super) fn other_networks(&self, now: Instant) -> Vec<OtherNetwork> {
        self.networks.outsiders.networks(now)
    }
}
