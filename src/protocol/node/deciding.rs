//! Deciding the conditional writes that the history delivers.
//!
//! 1. A decision, its version and the place of its message are one persist. So a node decides no message twice.
//! 2. Decisions come from the history alone. Gossip may bring their versions earlier, but only from trusted nodes.

use std::collections::BTreeMap;

use crate::cas::write::ConditionalWrite;
use crate::history::disk::HistoryChange;
use crate::io::{Outbox, Persist, RecordChange};
use crate::model::calls::Token;
use crate::model::condition::{Decision, Subject};
use crate::model::error::StoreFault;
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::owner::OwnerId;
use crate::model::stamp::Stamp;
use crate::model::time::Now;
use crate::node::Node;
use crate::node::merging::{Via, merged};
use crate::planted::{Bug, is_planted};
use crate::store::Store;

/// The decisions on their way to the disk, each with the last persist that carries it. The history bounds them: it
/// fetches nothing while many of its persists are under way.
pub(super) type Unsaved = BTreeMap<Subject, (Decision, Token)>;

impl<S: Store> Node<S> {
    /// The origin of the versions that this node's history decides.
    pub(super) fn history_origin(&self) -> Option<NodeId> {
        self.history.founding().map(|founding| NodeId::of_history(founding.id, self.network()))
    }

    /// A decision, durable or not.
    pub(super) fn decision(&self, subject: Subject) -> Result<Option<Decision>, StoreFault> {
        match self.unsaved.get(&subject) {
            Some((decision, _)) => Ok(Some(*decision)),
            None => self.records.store().decision(subject),
        }
    }

    /// Decides the conditional writes that a persist delivers, and adds the results to it.
    pub(super) fn decide_delivered(&mut self, now: Now, persist: &mut Persist, out: &mut Outbox) -> Result<(), StoreFault> {
        let delivered = |change: &HistoryChange| {
            let HistoryChange::Deliver(_, message) = change else { return None };
            Some((message.id, message.conditional_write()?))
        };
        for (id, write) in persist.history.iter().filter_map(delivered).collect::<Vec<_>>() {
            if self.counts(&write) {
                let decision = self.decide(now, id.origin, &write, persist, out)?;
                persist.may_wait &= !self.proposals.on_decided(id, &write, decision, persist.token);
            }
        }
        if is_planted(Bug::DecisionNotSaved) {
            persist.decisions.clear();
        }
        Ok(())
    }

    /// Whether a write counts. If it does not, it is void at every node.
    fn counts(&self, write: &ConditionalWrite) -> bool {
        let held = write.seal.as_ref().and_then(|(writer, _)| self.membership.member(writer.id));
        self.history_origin() == Some(write.history)
            && write.is_well_formed()
            && self.network().is_none_or(|network| write.is_permitted(network, held))
    }

    fn decide(
        &mut self,
        now: Now,
        from: NodeId,
        write: &ConditionalWrite,
        persist: &mut Persist,
        out: &mut Outbox,
    ) -> Result<Option<Decision>, StoreFault> {
        let request =
            write.request.filter(|_| !is_planted(Bug::RequestForgotten)).map(|_| Subject { request: write.request, ..write.subject() });
        if let Some(request) = request
            && let Some(earlier) = self.decision(request)?
        {
            return Ok(Some(earlier));
        }
        let Some(decision) = write.decide(self.decision(write.subject())?) else { return Ok(None) };
        for subject in request.into_iter().chain(write.version.is_some().then(|| write.subject())) {
            self.unsaved.insert(subject, (decision, persist.token));
            persist.decisions.push((subject, decision));
        }
        self.add_version(now, from, write, persist, out)?;
        Ok(Some(decision))
    }

    /// Merges the version of a write that succeeded, and asks the node that proposed it for the bytes.
    fn add_version(
        &mut self,
        now: Now,
        from: NodeId,
        write: &ConditionalWrite,
        persist: &mut Persist,
        out: &mut Outbox,
    ) -> Result<(), StoreFault> {
        let Some(version) = &write.version else { return Ok(()) };
        if !is_within_reach(now, write.seal.as_ref().map_or(OwnerId::FOUNDER, |(writer, _)| writer.owner()), version.stamp) {
            return Ok(());
        }
        let key = self.records.key(write.blob);
        let before = self.records.record(key)?;
        // A decision stands, so a full record drops its last sibling for it.
        let Some(record) = merged(&before, vec![version.clone()].into(), true) else { return Ok(()) };
        self.on_merged(now, write.blob, &before, &record, out);
        let state = self.records.put(key, &before, record.clone(), persist.token, false);
        persist.records.push(RecordChange { key, record: record.clone(), state });
        persist.may_wait = false;
        self.want_payloads(now, from, &[(key, before, record)], Via::Given)
    }
}

/// Whether a node takes that stamp from that owner. Others would refuse every call with a stamp from too far ahead.
pub(super) fn is_within_reach(now: Now, owner: OwnerId, stamp: Stamp) -> bool {
    let horizon = Horizon::at(now.wall);
    horizon.reaches(stamp) && (owner == OwnerId::FOUNDER || horizon.reaches_easily(stamp))
}
