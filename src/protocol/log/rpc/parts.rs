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
    Ask, Holdings, Known, LogAnswer, MAX_PIECES, MAX_SLOTS, News, Piece, Traces, Update, UpdateMe,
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

/// A part of a call or an answer.
#[derive(Debug, Clone, Copy)]
pub enum Part<'a> {
    /// A message, with the channel that belongs in its place.
    Message(Channel, &'a Message),
    /// The outcome of an ordered write, and whether its batch has no other kind of entry.
    Outcome(&'a Outcome, bool),
    /// A new floor.
    Floor(Floor),
    /// The name of a causal message.
    Name(MessageId),
    /// A ballot.
    Ballot(Ballot),
    /// What the other node has seen of the receiving node.
    Traces(&'a Traces),
    /// The number of a slot, an epoch or a place.
    Number(u64),
    /// The length of a list, and the greatest length allowed. It comes before the list's members.
    List(usize, usize),
}

impl Part<'_> {
    fn validate(self, horizon: Horizon) -> Result<(), MessageError> {
        match self {
            Self::Message(channel, message) if message.id.channel == channel => {
                message.validate(horizon)
            }
            Self::Name(id) if id.channel == Channel::Causal => Ok(horizon.counts([id.sequence])?),
            Self::Message(..) | Self::Name(_) => Err(MessageError::WrongChannel),
            Self::Outcome(outcome, is_alone) => match outcome.verdict.version() {
                None => Ok(()),
                Some(version) if !is_alone || !version.writer.is_log() => {
                    Err(MessageError::InvalidOutcomes)
                }
                Some(version) if !is_within_limits(std::slice::from_ref(version), 0) => {
                    Err(Malformed::RecordTooLarge.into())
                }
                Some(version) => Ok(version.validate(horizon).and(
                    version
                        .content
                        .fits(outcome.request.blob)
                        .map_err(Malformed::from),
                )?),
            },
            Self::Floor(Floor { log, stamp }) if log.is_log() && horizon.reaches(stamp) => Ok(()),
            Self::Floor(_) => Err(MessageError::InvalidOutcomes),
            Self::Ballot(Ballot { round: number, .. }) | Self::Number(number) => {
                Ok(horizon.counts([number])?)
            }
            Self::Traces(Traces {
                causal,
                ordered,
                ballot,
                slot,
            }) => Ok(horizon.counts(
                [*causal, *ordered, *slot]
                    .into_iter()
                    .chain(ballot.map(|ballot| ballot.round)),
            )?),
            Self::List(length, most) if length > most => Err(MessageError::TooMany),
            Self::List(..) => Ok(()),
        }
    }
}

/// Gets one part after another, until it returns an error.
type See<'a, E> = &'a mut dyn FnMut(Part<'_>) -> Result<(), E>;

impl Ask {
    /// Checks a call that came from another node.
    pub fn validate(&self, horizon: Horizon) -> Result<(), MessageError> {
        self.each(&mut |part| part.validate(horizon))
    }

    /// Passes every part to `see`, until that returns an error.
    pub fn each<E>(&self, see: See<'_, E>) -> Result<(), E> {
        match self {
            Self::News(News { report, slots }) => {
                see(Part::List(slots.len(), MAX_SLOTS))?;
                slots
                    .iter()
                    .try_for_each(|(slot, batch)| each_of_batch(*slot, batch, see))?;
                each_reported(report, see)
            }
            Self::Step(Step::Start { ballot, slot } | Step::Commit { ballot, slot }) => {
                see(Part::Ballot(*ballot))?;
                see(Part::Number(*slot))
            }
            Self::Step(Step::Update {
                ballot,
                slot,
                batch,
                commit: _,
            }) => {
                see(Part::Ballot(*ballot))?;
                each_of_batch(*slot, batch, see)
            }
            Self::Step(Step::Rollback { ballot }) => see(Part::Ballot(*ballot)),
            Self::HandOver(messages) => {
                see(Part::List(messages.len(), MAX_BATCH))?;
                messages
                    .iter()
                    .try_for_each(|message| see(Part::Message(Channel::Ordered, message)))
            }
            Self::Versions(known) => each_known(known, see),
            Self::UpdateMe(UpdateMe {
                slot,
                senders,
                from,
            }) => {
                see(Part::Number(*slot))?;
                see(Part::Number(*from))?;
                each_sender(senders, see)
            }
            Self::Link(link) => see(Part::Number(link.slot)),
            Self::Promote(number) | Self::Seal(number) => see(Part::Number(*number)),
        }
    }
}

impl LogAnswer {
    /// Checks an answer that came from another node.
    pub fn validate(&self, horizon: Horizon) -> Result<(), MessageError> {
        self.each(&mut |part| part.validate(horizon))
    }

    /// Passes every part to `see`, until that returns an error.
    pub fn each<E>(&self, see: See<'_, E>) -> Result<(), E> {
        match self {
            Self::Report(report) => each_reported(report, see),
            Self::Vote(vote) | Self::VoteAtReserve(vote) => each_of_vote(vote, see),
            Self::Versions(known) => each_known(known, see),
            Self::Update(Update { pieces, next }) => {
                see(Part::Number(next.unwrap_or(0)))?;
                see(Part::List(pieces.len(), MAX_PIECES))?;
                pieces.iter().try_for_each(|piece| match piece {
                    Piece::Message(message) => see(Part::Message(Channel::Causal, message)),
                    Piece::Slot(slot, batch) => each_of_batch(*slot, batch, see),
                    Piece::Hole { last, .. } => see(Part::Number(*last)),
                })
            }
            Self::Holdings(Holdings {
                epoch,
                slot,
                delivered,
                kept,
            }) => {
                see(Part::Number(*epoch))?;
                see(Part::Number(*slot))?;
                each_sender(delivered, see)?;
                each_name(kept, MAX_PENDING, see)
            }
            Self::Link(link) => link
                .iter()
                .try_for_each(|link| see(Part::Number(link.slot))),
            Self::Taken(_) | Self::Busy | Self::Elsewhere(_) => Ok(()),
        }
    }
}

fn each_of_vote<E>(vote: &Vote, see: See<'_, E>) -> Result<(), E> {
    match vote {
        Vote::Confirm {
            ballot,
            accepted,
            decided,
        } => {
            see(Part::Ballot(*ballot))?;
            see(Part::Number(*decided))?;
            each_accepted(accepted, see)
        }
        Vote::Received { ballot, slot } => {
            see(Part::Ballot(*ballot))?;
            see(Part::Number(*slot))
        }
        Vote::Refused { promised } => see(Part::Ballot(*promised)),
        Vote::Ahead { decided } => see(Part::Number(*decided)),
        Vote::Behind | Vote::Taken => Ok(()),
    }
}

/// Checks the accepted batches that another node reports.
pub(crate) fn validate_accepted(
    accepted: &BTreeMap<u64, Accepted>,
    horizon: Horizon,
) -> Result<(), MessageError> {
    each_accepted(accepted, &mut |part| part.validate(horizon))
}

fn each_accepted<E>(accepted: &BTreeMap<u64, Accepted>, see: See<'_, E>) -> Result<(), E> {
    see(Part::List(accepted.len(), MAX_AHEAD))?;
    accepted
        .iter()
        .try_for_each(|(slot, Accepted { ballot, batch })| {
            see(Part::Ballot(*ballot))?;
            each_of_batch(*slot, batch, see)
        })
}

fn each_name<E>(names: &[MessageId], most: usize, see: See<'_, E>) -> Result<(), E> {
    see(Part::List(names.len(), most))?;
    names.iter().try_for_each(|id| see(Part::Name(*id)))
}

fn each_reported<E>(report: &CausalReport, see: See<'_, E>) -> Result<(), E> {
    let CausalReport {
        epoch,
        messages,
        holds,
        delivered,
        lacks,
    } = report;
    see(Part::Number(*epoch))?;
    [holds, delivered, lacks]
        .into_iter()
        .try_for_each(|names| each_name(names, MAX_REPORTED, see))?;
    see(Part::List(messages.len(), MAX_REPORTED))?;
    messages
        .iter()
        .try_for_each(|message| see(Part::Message(Channel::Causal, message)))
}

fn each_known<E>(known: &Known, see: See<'_, E>) -> Result<(), E> {
    see(Part::Number(known.slot))?;
    known
        .link
        .iter()
        .try_for_each(|link| see(Part::Number(link.slot)))?;
    known
        .traces
        .iter()
        .try_for_each(|traces| see(Part::Traces(traces)))?;
    each_sender(&known.senders, see)
}

/// The last message of each sender.
fn each_sender<E>(senders: &BTreeMap<NodeId, u64>, see: See<'_, E>) -> Result<(), E> {
    see(Part::List(senders.len(), MAX_SENDERS))?;
    let name = |(sender, last): (&NodeId, &u64)| MessageId {
        sender: *sender,
        channel: Channel::Causal,
        sequence: *last,
    };
    senders
        .iter()
        .map(name)
        .try_for_each(|id| see(Part::Name(id)))
}

fn each_of_batch<E>(slot: u64, batch: &Batch, see: See<'_, E>) -> Result<(), E> {
    see(Part::Number(slot))?;
    // A batch may have an epoch besides its messages.
    see(Part::List(batch.entries.len(), MAX_BATCH + 1))?;
    batch.entries.iter().try_for_each(|entry| match entry {
        Entry::Message(message) => see(Part::Message(Channel::Ordered, message)),
        Entry::Epoch(epoch) => {
            see(Part::Number(epoch.number))?;
            see(Part::List(epoch.voters.len(), MAX_VOTERS))
        }
        Entry::Outcomes(outcomes) => {
            see(Part::Number(outcomes.period))?;
            outcomes
                .floor
                .into_iter()
                .try_for_each(|floor| see(Part::Floor(floor)))?;
            see(Part::List(outcomes.list.len(), MAX_BATCH))?;
            outcomes
                .list
                .iter()
                .try_for_each(|outcome| see(Part::Outcome(outcome, batch.entries.len() == 1)))
        }
    })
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
        let page = |piece| {
            answer(LogAnswer::Update(Update {
                pieces: vec![piece],
                next: None,
            }))
        };
        assert_eq!(page(Piece::Message(causal)), Ok(()));
        assert_eq!(page(Piece::Message(ordered.clone())), wrong);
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
                pieces: vec![],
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
