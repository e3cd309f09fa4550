//! Decides whether a conditional write succeeds, when its message is delivered from the replicated log (the history).
//!
//! 1. The decision, the new version and the message's delivery are written to disk in one atomic commit. So no message
//!    is decided twice, even after a crash.
//! 2. Only the log determines a decision. However, the new version may arrive by gossip before its message is delivered
//!    here. This node cannot verify such a version yet, so it accepts it only from a trusted node (see
//!    `membership/trust.rs`).

use super::write::ConditionalWrite;
use super::{Cas, Context, Effect};
use crate::history::disk::HistoryChange;
use crate::io::{Persist, RecordChange};
use crate::model::condition::{Decision, Subject};
use crate::model::error::StoreError;
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::owner::OwnerId;
use crate::model::stamp::Stamp;
use crate::model::time::Now;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::merge::merged;

impl Cas {
    /// A decision, durable or not.
    pub(super) fn decision(&self, cx: &Context<'_, impl Store>, subject: Subject) -> Result<Option<Decision>, StoreError> {
        match self.unsaved.get(&subject) {
            Some((decision, _)) => Ok(Some(*decision)),
            None => cx.records.store().decision(subject),
        }
    }

    /// Decides the conditional writes that a persist delivers, and adds the results to it.
    pub(crate) fn decide_delivered(&mut self, cx: &mut Context<'_, impl Store>, persist: &mut Persist) -> Result<(), StoreError> {
        let delivered = |change: &HistoryChange| {
            let HistoryChange::Deliver(_, message) = change else { return None };
            Some((message.id, message.conditional_write()?))
        };
        for (id, write) in persist.history.iter().filter_map(delivered).collect::<Vec<_>>() {
            if counts(cx, &write) {
                let decision = self.decide(cx, id.origin, &write, persist)?;
                persist.may_wait &= !self.on_decided(id, &write, decision, persist.id);
            }
        }
        if is_planted(Bug::DecisionNotSaved) {
            persist.decisions.clear();
        }
        Ok(())
    }

    fn decide(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        from: NodeId,
        write: &ConditionalWrite,
        persist: &mut Persist,
    ) -> Result<Option<Decision>, StoreError> {
        let request =
            write.request.filter(|_| !is_planted(Bug::RequestForgotten)).map(|_| Subject { request: write.request, ..write.subject() });
        if let Some(request) = request
            && let Some(earlier) = self.decision(cx, request)?
        {
            return Ok(Some(earlier));
        }
        let Some(decision) = write.decide(self.decision(cx, write.subject())?) else { return Ok(None) };
        for subject in request.into_iter().chain(write.version.is_some().then(|| write.subject())) {
            self.unsaved.insert(subject, (decision, persist.id));
            persist.decisions.push((subject, decision));
        }
        add_version(cx, from, write, persist)?;
        Ok(Some(decision))
    }
}

/// Whether a node takes that stamp from that owner. Others would refuse every call with a stamp from too far ahead.
pub(super) fn is_within_reach(now: Now, owner: OwnerId, stamp: Stamp) -> bool {
    let horizon = Horizon::at(now.wall);
    horizon.reaches(stamp) && (owner == OwnerId::FOUNDER || horizon.reaches_easily(stamp))
}

/// Whether a write counts. If it does not, it is void at every node.
fn counts(cx: &Context<'_, impl Store>, write: &ConditionalWrite) -> bool {
    let held = write.seal.as_ref().and_then(|(writer, _)| cx.members.member(writer.id));
    cx.history_origin() == Some(write.history)
        && write.is_well_formed()
        && cx.network().is_none_or(|network| write.is_permitted(network, held))
}

/// Merges the version of a write that succeeded, and asks the node that proposed it for the bytes.
fn add_version(cx: &mut Context<'_, impl Store>, from: NodeId, write: &ConditionalWrite, persist: &mut Persist) -> Result<(), StoreError> {
    let Some(version) = &write.version else { return Ok(()) };
    if !is_within_reach(cx.now, write.seal.as_ref().map_or(OwnerId::FOUNDER, |(writer, _)| writer.owner()), version.stamp) {
        return Ok(());
    }
    let key = cx.records.key(write.blob);
    let before = cx.records.record(key)?;
    // A decision stands, so a full record drops its last sibling for it.
    let Some(record) = merged(&before, vec![version.clone()].into(), true) else { return Ok(()) };
    let state = cx.records.put(key, &before, record.clone(), persist.id, false);
    persist.records.push(RecordChange { key, record: record.clone(), state });
    persist.may_wait = false;
    cx.effects.push(Effect::Merged(from, (key, before, record)));
    Ok(())
}
