//! Validates the calls and answers that nodes exchange about the log. A single traversal visits
//! every message, id, ballot, number and list in them, so each rule is written once.
//!
//! A node checks these rules before a call or an answer changes any state:
//!
//! 1. Every list has a maximum length, and every number is small enough to be plausible (see
//!    [`Horizon`]).
//! 2. Causal messages and their ids appear only in broadcasts (`News`) and in catch-up. Ordered
//!    messages appear only in Paxos batches and in lists forwarded to the leader. So the causal
//!    channel never receives an ordered message, and the ordered channel never receives a causal
//!    message.

use std::collections::BTreeMap;

use super::{
    Ask, Holdings, Known, LogAnswer, MAX_PAGE_ITEMS, MAX_SLOTS, News, PageItem, Traces, Update,
    UpdateMe,
};
use crate::log::causal::{CausalReport, MAX_PENDING, MAX_REPORTED};
use crate::log::epoch::MAX_VOTERS;
use crate::log::message::{Channel, MAX_SENDERS, Message, MessageError, MessageId};
use crate::log::ordered::{Accepted, Ballot, Batch, Entry, MAX_AHEAD, MAX_BATCH, Step, Vote};
use crate::log::outcome::Outcome;
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::record::floors::Floor;
use crate::model::record::is_within_limits;
use crate::model::version::Malformed;

/// A value in a call or an answer that has to be checked.
#[derive(Debug, Clone, Copy)]
pub enum Field<'a> {
    /// A message, and the channel to which a message in this position must belong.
    Message(Channel, &'a Message),
    /// The outcome of an ordered write.
    Outcome {
        /// The outcome.
        outcome: &'a Outcome,
        /// Whether its list of outcomes is the only entry of the batch.
        is_only_entry: bool,
    },
    /// A new floor.
    Floor(Floor),
    /// The id of a causal message.
    CausalId(MessageId),
    /// A ballot.
    Ballot(Ballot),
    /// What the other node has seen of the receiving node.
    Traces(&'a Traces),
    /// The number of a slot, an epoch or a period, or an index in the delivery order.
    Number(u64),
    /// The length of a list. It is visited before the list's elements.
    List {
        /// The actual length.
        length: usize,
        /// The maximum allowed length.
        limit: usize,
    },
}

impl Field<'_> {
    fn list(length: usize, limit: usize) -> Self {
        Self::List { length, limit }
    }

    /// Checks one field from another node. `horizon` bounds the numbers and timestamps that any
    /// node can have reached.
    fn validate(self, horizon: Horizon) -> Result<(), MessageError> {
        match self {
            Self::Message(channel, message) => {
                if message.id.channel != channel {
                    return Err(MessageError::WrongChannel);
                }
                message.validate(horizon)?;
            }
            Self::CausalId(id) => {
                if id.channel != Channel::Causal {
                    return Err(MessageError::WrongChannel);
                }
                horizon.counts([id.sequence])?;
            }
            Self::Outcome {
                outcome,
                is_only_entry,
            } => validate_outcome(outcome, is_only_entry, horizon)?,
            Self::Floor(Floor { log, stamp }) => {
                if !log.is_log() || !horizon.reaches(stamp) {
                    return Err(MessageError::InvalidOutcomes);
                }
            }
            Self::Ballot(ballot) => horizon.counts([ballot.round])?,
            Self::Number(number) => horizon.counts([number])?,
            Self::Traces(traces) => {
                horizon.counts([traces.causal, traces.ordered, traces.slot])?;
                if let Some(ballot) = traces.ballot {
                    horizon.counts([ballot.round])?;
                }
            }
            Self::List { length, limit } => {
                if length > limit {
                    return Err(MessageError::TooMany);
                }
            }
        }
        Ok(())
    }
}

/// Checks the version that an outcome writes, if it writes one. The version must be in a batch of
/// only outcomes, have a log as its writer, and be valid for its blob.
fn validate_outcome(
    outcome: &Outcome,
    is_only_entry: bool,
    horizon: Horizon,
) -> Result<(), MessageError> {
    let Some(version) = outcome.verdict.version() else {
        return Ok(());
    };
    if !is_only_entry || !version.writer.is_log() {
        return Err(MessageError::InvalidOutcomes);
    }
    if !is_within_limits(std::slice::from_ref(version), 0) {
        return Err(Malformed::RecordTooLarge.into());
    }
    version.validate(horizon)?;
    version
        .content
        .fits(outcome.request.blob)
        .map_err(Malformed::from)?;
    Ok(())
}

/// A function that is called for one field after another, until it returns an error.
type Visitor<'a, E> = &'a mut dyn FnMut(Field<'_>) -> Result<(), E>;

impl Ask {
    /// Checks a call that came from another node.
    pub fn validate(&self, horizon: Horizon) -> Result<(), MessageError> {
        self.visit_fields(&mut |field| field.validate(horizon))
    }

    /// Calls `visit` for every field of the call, and stops at the first error.
    pub fn visit_fields<E>(&self, visit: Visitor<'_, E>) -> Result<(), E> {
        match self {
            Self::News(News { report, slots }) => {
                visit(Field::list(slots.len(), MAX_SLOTS))?;
                for (slot, batch) in slots {
                    visit_batch(*slot, batch, visit)?;
                }
                visit_report(report, visit)
            }
            Self::Step(Step::Start { ballot, slot } | Step::Commit { ballot, slot }) => {
                visit(Field::Ballot(*ballot))?;
                visit(Field::Number(*slot))
            }
            Self::Step(Step::Update {
                ballot,
                slot,
                batch,
                commit: _,
            }) => {
                visit(Field::Ballot(*ballot))?;
                visit_batch(*slot, batch, visit)
            }
            Self::Step(Step::Rollback { ballot }) => visit(Field::Ballot(*ballot)),
            Self::HandOver(messages) => {
                visit(Field::list(messages.len(), MAX_BATCH))?;
                for message in messages {
                    visit(Field::Message(Channel::Ordered, message))?;
                }
                Ok(())
            }
            Self::Versions(known) => visit_known(known, visit),
            Self::UpdateMe(UpdateMe {
                slot,
                senders,
                from,
            }) => {
                visit(Field::Number(*slot))?;
                visit(Field::Number(*from))?;
                visit_senders(senders, visit)
            }
            Self::Link(link) => visit(Field::Number(link.slot)),
            Self::Promote(number) | Self::Seal(number) => visit(Field::Number(*number)),
        }
    }
}

impl LogAnswer {
    /// Checks an answer that came from another node.
    pub fn validate(&self, horizon: Horizon) -> Result<(), MessageError> {
        self.visit_fields(&mut |field| field.validate(horizon))
    }

    /// Calls `visit` for every field of the answer, and stops at the first error.
    pub fn visit_fields<E>(&self, visit: Visitor<'_, E>) -> Result<(), E> {
        match self {
            Self::Report(report) => visit_report(report, visit),
            Self::Vote(vote) | Self::VoteAtReserve(vote) => visit_vote(vote, visit),
            Self::Versions(known) => visit_known(known, visit),
            Self::Update(page) => visit_page(page, visit),
            Self::Holdings(Holdings {
                epoch,
                slot,
                delivered,
                kept,
            }) => {
                visit(Field::Number(*epoch))?;
                visit(Field::Number(*slot))?;
                visit_senders(delivered, visit)?;
                visit_ids(kept, MAX_PENDING, visit)
            }
            Self::Link(Some(link)) => visit(Field::Number(link.slot)),
            Self::Link(None) | Self::Taken(_) | Self::Busy | Self::Elsewhere(_) => Ok(()),
        }
    }
}

/// Visits the fields of a page of the log.
fn visit_page<E>(page: &Update, visit: Visitor<'_, E>) -> Result<(), E> {
    let Update { items, next } = page;
    visit(Field::Number(next.unwrap_or(0)))?;
    visit(Field::list(items.len(), MAX_PAGE_ITEMS))?;
    for item in items {
        match item {
            PageItem::Message(message) => visit(Field::Message(Channel::Causal, message))?,
            PageItem::Slot(slot, batch) => visit_batch(*slot, batch, visit)?,
            PageItem::Hole { last, .. } => visit(Field::Number(*last))?,
        }
    }
    Ok(())
}

/// Visits the fields of a Paxos vote.
fn visit_vote<E>(vote: &Vote, visit: Visitor<'_, E>) -> Result<(), E> {
    match vote {
        Vote::Confirm {
            ballot,
            accepted,
            decided,
        } => {
            visit(Field::Ballot(*ballot))?;
            visit(Field::Number(*decided))?;
            visit_accepted(accepted, visit)
        }
        Vote::Received { ballot, slot } => {
            visit(Field::Ballot(*ballot))?;
            visit(Field::Number(*slot))
        }
        Vote::Refused { promised } => visit(Field::Ballot(*promised)),
        Vote::Ahead { decided } => visit(Field::Number(*decided)),
        Vote::Behind | Vote::Taken => Ok(()),
    }
}

/// Checks the accepted batches that another node reports.
pub(crate) fn validate_accepted(
    accepted: &BTreeMap<u64, Accepted>,
    horizon: Horizon,
) -> Result<(), MessageError> {
    visit_accepted(accepted, &mut |field| field.validate(horizon))
}

/// Visits the fields of a voter's accepted batches.
fn visit_accepted<E>(accepted: &BTreeMap<u64, Accepted>, visit: Visitor<'_, E>) -> Result<(), E> {
    visit(Field::list(accepted.len(), MAX_AHEAD))?;
    for (slot, Accepted { ballot, batch }) in accepted {
        visit(Field::Ballot(*ballot))?;
        visit_batch(*slot, batch, visit)?;
    }
    Ok(())
}

/// Visits a list of the ids of causal messages, which may have at most `limit` elements.
fn visit_ids<E>(ids: &[MessageId], limit: usize, visit: Visitor<'_, E>) -> Result<(), E> {
    visit(Field::list(ids.len(), limit))?;
    for id in ids {
        visit(Field::CausalId(*id))?;
    }
    Ok(())
}

/// Visits the fields of a report about causal messages.
fn visit_report<E>(report: &CausalReport, visit: Visitor<'_, E>) -> Result<(), E> {
    let CausalReport {
        epoch,
        messages,
        holds,
        delivered,
        lacks,
    } = report;
    visit(Field::Number(*epoch))?;
    visit_ids(holds, MAX_REPORTED, visit)?;
    visit_ids(delivered, MAX_REPORTED, visit)?;
    visit_ids(lacks, MAX_REPORTED, visit)?;
    visit(Field::list(messages.len(), MAX_REPORTED))?;
    for message in messages {
        visit(Field::Message(Channel::Causal, message))?;
    }
    Ok(())
}

/// Visits the fields of a report of how far a node's log reaches.
fn visit_known<E>(known: &Known, visit: Visitor<'_, E>) -> Result<(), E> {
    visit(Field::Number(known.slot))?;
    if let Some(link) = &known.link {
        visit(Field::Number(link.slot))?;
    }
    if let Some(traces) = &known.traces {
        visit(Field::Traces(traces))?;
    }
    visit_senders(&known.senders, visit)
}

/// Visits a map from senders to the sequence numbers of their last causal messages.
fn visit_senders<E>(senders: &BTreeMap<NodeId, u64>, visit: Visitor<'_, E>) -> Result<(), E> {
    visit(Field::list(senders.len(), MAX_SENDERS))?;
    for (sender, last) in senders {
        visit(Field::CausalId(MessageId::causal(*sender, *last)))?;
    }
    Ok(())
}

/// Visits the number of a slot and the fields of its batch.
fn visit_batch<E>(slot: u64, batch: &Batch, visit: Visitor<'_, E>) -> Result<(), E> {
    visit(Field::Number(slot))?;
    // A batch may have an epoch besides its messages.
    visit(Field::list(batch.entries.len(), MAX_BATCH + 1))?;

    let is_only_entry = batch.entries.len() == 1;
    for entry in batch.entries.iter() {
        match entry {
            Entry::Message(message) => visit(Field::Message(Channel::Ordered, message))?,
            Entry::Epoch(epoch) => {
                visit(Field::Number(epoch.number))?;
                visit(Field::list(epoch.voters.len(), MAX_VOTERS))?;
            }
            Entry::Outcomes(outcomes) => {
                visit(Field::Number(outcomes.period))?;
                if let Some(floor) = outcomes.floor {
                    visit(Field::Floor(floor))?;
                }
                visit(Field::list(outcomes.list.len(), MAX_BATCH))?;
                for outcome in &outcomes.list {
                    visit(Field::Outcome {
                        outcome,
                        is_only_entry,
                    })?;
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::message::tests::message;
    use crate::model::time::WallTime;

    const NOW: WallTime = WallTime(1_800_000_000_000);

    #[test]
    fn no_machine_of_one_channel_hears_a_name_of_the_other() {
        let [causal, ordered] =
            [Channel::Causal, Channel::Ordered].map(|channel| message(1, channel, 1, &[]));
        let ask = |ask: Ask| ask.validate(Horizon::at(NOW));
        let report = |report| {
            ask(Ask::News(News {
                report,
                slots: BTreeMap::new(),
            }))
        };
        let wrong = Err(MessageError::WrongChannel);
        assert_eq!(
            report(CausalReport {
                messages: vec![causal.clone()],
                holds: vec![causal.id],
                ..CausalReport::default()
            }),
            Ok(())
        );
        assert_eq!(
            report(CausalReport {
                messages: vec![ordered.clone()],
                ..CausalReport::default()
            }),
            wrong
        );
        assert_eq!(
            report(CausalReport {
                holds: vec![ordered.id],
                ..CausalReport::default()
            }),
            wrong
        );
        assert_eq!(
            report(CausalReport {
                delivered: vec![ordered.id],
                ..CausalReport::default()
            }),
            wrong
        );
        assert_eq!(
            report(CausalReport {
                lacks: vec![ordered.id],
                ..CausalReport::default()
            }),
            wrong
        );
        assert_eq!(ask(Ask::HandOver(vec![ordered.clone()])), Ok(()));
        assert_eq!(ask(Ask::HandOver(vec![causal.clone()])), wrong);
        let slots = |message| BTreeMap::from([(1, Batch::of(vec![Entry::Message(message)]))]);
        assert_eq!(
            ask(Ask::News(News {
                report: CausalReport::default(),
                slots: slots(causal.clone())
            })),
            wrong
        );
        assert_eq!(
            ask(Ask::News(News {
                report: CausalReport::default(),
                slots: slots(ordered.clone())
            })),
            Ok(())
        );
        let answer = |answer: LogAnswer| answer.validate(Horizon::at(NOW));
        let page = |item| {
            answer(LogAnswer::Update(Update {
                items: vec![item],
                next: None,
            }))
        };
        assert_eq!(page(PageItem::Message(causal)), Ok(()));
        assert_eq!(page(PageItem::Message(ordered.clone())), wrong);
        assert_eq!(
            answer(LogAnswer::Holdings(Holdings {
                kept: vec![ordered.id],
                ..Holdings::default()
            })),
            wrong
        );
    }

    #[test]
    fn no_number_is_greater_than_anybody_can_have_reached() {
        let far = u64::MAX - 1;
        let node = message(1, Channel::Causal, 1, &[]).id.sender;
        let ballot = Ballot { round: far, node };
        let known = Known {
            senders: BTreeMap::from([(node, far)]),
            ..Known::default()
        };
        for ask in [
            Ask::News(News {
                report: CausalReport {
                    epoch: far,
                    ..CausalReport::default()
                },
                slots: BTreeMap::new(),
            }),
            Ask::News(News {
                report: CausalReport::default(),
                slots: BTreeMap::from([(far, Batch::default())]),
            }),
            Ask::Step(Step::Start { ballot, slot: 1 }),
            Ask::Step(Step::Rollback { ballot }),
            Ask::HandOver(vec![message(1, Channel::Ordered, far, &[])]),
            Ask::Versions(known.clone()),
            Ask::UpdateMe(UpdateMe {
                from: far,
                ..UpdateMe::default()
            }),
            Ask::Promote(far),
            Ask::Seal(far),
        ] {
            assert!(
                matches!(ask.validate(Horizon::at(NOW)), Err(MessageError::Number(_))),
                "{ask:?}"
            );
        }
        for answer in [
            LogAnswer::Vote(Vote::Refused { promised: ballot }),
            LogAnswer::Vote(Vote::Ahead { decided: far }),
            LogAnswer::Versions(known),
            LogAnswer::Update(Update {
                items: vec![],
                next: Some(far),
            }),
        ] {
            assert!(
                matches!(
                    answer.validate(Horizon::at(NOW)),
                    Err(MessageError::Number(_))
                ),
                "{answer:?}"
            );
        }
    }
}
