//! Submits clients' conditional writes (compare-and-swap) to the consensus log, and replies with the outcome.
//!
//! 1. A write is submitted only while this node believes that a quorum of voters is alive. An error before that point
//!    means that nothing has changed. Afterwards, until the outcome is known, the only possible error is
//!    [`WriteError::Undecided`]: the write may still take effect.
//! 2. The node proposes one version of a blob at a time. Two concurrent proposals would conflict, and at most one could
//!    succeed.
//! 3. If another write wins the race, the node evaluates the precondition again, against the updated record.
//! 4. If a request has an idempotency key, even a failed precondition is decided through the log. The reason is that an
//!    earlier attempt of the same request may still be in flight, and may succeed.
//! 5. A client learns a decision only when it is durable on this node.
//! 6. A request does not time out before its proposal is durable on this node. If it did, the uploaded content could be
//!    garbage-collected.

use std::collections::BTreeSet;
use std::mem::take;
use std::time::Duration;

use super::decide::is_within_reach;
use super::write::ConditionalWrite;
use super::{Cas, Context, Effect};
use crate::history::message::{MAX_BODY, MessageId};
use crate::io::{Outbox, Output, Reply, Write, WriteError, Written};
use crate::model::calls::{ClientCall, PersistId};
use crate::model::condition::{Change, Decision, Subject};
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::member::MemberState;
use crate::model::stamp::Stamp;
use crate::model::time::Instant;
use crate::model::version::VersionId;
use crate::store::Store;
use crate::sync::write::{new_content, new_version};

/// How long a client waits at most. A new coordinator needs up to two seconds, a start up to three.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Most clients that wait.
pub(super) const MAX_WAITING: usize = 1024;

/// A client that waits for its write.
#[derive(Debug)]
pub(super) struct Writer {
    call: ClientCall,
    blob: BlobId,
    write: Write,
    request: Option<ContentHash>,
    until: Instant,
    /// A message of it was delivered, so the record has every conditional write from before the client asked.
    is_informed: bool,
    /// Its message is on its way to the disk.
    is_saving: bool,
}

impl Writer {
    fn fail(&self, error: WriteError) -> Output {
        Output::Reply(self.call, Reply::Write(Err(error)))
    }
}

impl Cas {
    /// When the next client's timeout expires.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.queued
            .iter()
            .chain(self.sent.values().map(|(writer, _)| writer))
            .filter(|writer| !writer.is_saving)
            .map(|writer| writer.until)
            .min()
    }

    /// Whether writes wait to be proposed.
    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Answers the clients that have waited too long for a delivery.
    pub(crate) fn end_waits(&mut self, now: Instant, out: &mut Outbox) {
        let late = self.sent.extract_if(.., |_, (writer, _)| writer.until <= now && !writer.is_saving);
        out.extend(late.map(|(_, (writer, _))| writer.fail(WriteError::Undecided)));
    }

    /// A message of this node is on the disk.
    pub(crate) fn on_saved(&mut self, id: MessageId, now: Instant, out: &mut Outbox) {
        if let Some((writer, _)) = self.sent.get_mut(&id) {
            writer.is_saving = false;
            self.end_waits(now, out);
        }
    }

    /// A message is decided, in the persist `persist_id`. Returns whether a client waits for it.
    pub(super) fn on_decided(
        &mut self,
        id: MessageId,
        write: &ConditionalWrite,
        decision: Option<Decision>,
        persist_id: PersistId,
    ) -> bool {
        // A copy of this node's disk may have sent another message under the same name.
        let Some((_, (writer, _))) = self.sent.extract_if(id..=id, |_, (_, sent)| sent == write).next() else { return false };
        self.decided.push_back((persist_id, writer, write.history, decision));
        true
    }

    /// This node will not see the delivery of the messages that it has sent.
    pub(crate) fn abandon(&mut self, out: &mut Outbox) {
        out.extend(take(&mut self.sent).values().map(|(writer, _)| writer.fail(WriteError::Undecided)));
    }

    /// Lets no client wait for other nodes any more, because this one stops.
    pub(crate) fn stop(&mut self, out: &mut Outbox) {
        self.sent.values_mut().for_each(|(writer, _)| writer.until = Instant(0));
        self.end_waits(Instant(0), out);
        out.extend(self.decided.drain(..).map(|(_, writer, ..)| writer.fail(WriteError::Undecided)));
        out.extend(self.queued.drain(..).map(|writer| writer.fail(WriteError::NoMajority)));
    }

    /// Queues a conditional write for [`Self::propose_writes`], unless the record forbids it and it has no name.
    pub(crate) fn on_write(
        &mut self,
        cx: &mut Context<'_, impl Store>,
        call: ClientCall,
        blob: BlobId,
        write: Write,
        is_stopping: bool,
    ) -> Result<Result<(), WriteError>, StoreError> {
        let request = write.condition.as_ref().and_then(|condition| condition.request(&write.change));
        if request.is_none()
            && let Err(error) = new_content(&write, &cx.records.record(cx.records.key(blob))?)
        {
            return Ok(Err(error));
        }
        if self.queued.len() + self.sent.len() + self.decided.len() >= MAX_WAITING {
            return Ok(Err(WriteError::Busy));
        }
        if is_stopping {
            return Ok(Err(WriteError::NoMajority));
        }
        self.queued.push_back(Writer {
            call,
            blob,
            write,
            request,
            until: cx.now.instant + WRITE_TIMEOUT,
            is_informed: false,
            is_saving: false,
        });
        Ok(Ok(()))
    }

    /// Sends the writes whose turn has come, and answers the clients that cannot wait any longer.
    pub(crate) fn propose_writes(&mut self, cx: &mut Context<'_, impl Store>) -> Result<(), StoreError> {
        let history = cx.history_origin().filter(|_| !cx.history.is_joining() && !cx.history.is_silent());
        let is_hopeless = history.is_some() && !sees_majority(cx);
        let mut busy: BTreeSet<BlobId> = self.sent.values().filter(|(_, sent)| sent.version.is_some()).map(|(_, sent)| sent.blob).collect();
        for _ in 0..self.queued.len() {
            let Some(writer) = self.queued.pop_front() else { break };
            if is_hopeless || writer.until <= cx.now.instant {
                cx.output(writer.fail(WriteError::NoMajority));
            } else if let Some(history) = history.filter(|_| !busy.contains(&writer.blob)) {
                match self.propose(cx, history, &writer).inspect_err(|error| cx.output(writer.fail(WriteError::Store(error.clone()))))? {
                    Ok((id, sent)) => {
                        busy.extend(sent.version.is_some().then_some(sent.blob));
                        self.sent.insert(id, (Writer { is_saving: true, ..writer }, sent));
                    }
                    Err(error) => cx.effects.push(Effect::Refuse(writer.call, cx.records.key(writer.blob), error)),
                }
            } else {
                self.queued.push_back(writer);
            }
        }
        Ok(())
    }

    /// Judges a write by the record, and sends the result to the history. The inner error is for the client.
    fn propose(
        &self,
        cx: &mut Context<'_, impl Store>,
        history: NodeId,
        writer: &Writer,
    ) -> Result<Result<(MessageId, ConditionalWrite), WriteError>, StoreError> {
        let Writer { blob, request, .. } = *writer;
        let key = cx.records.key(blob);
        let before = cx.records.record(key)?;
        let is_refused = request.is_some() && new_content(&writer.write, &before).is_err();
        let version = match new_version(cx.records, cx.clock, cx.now, key, &writer.write, &before, history)? {
            Err(error) if !is_refused => return Ok(Err(error)),
            version => version.ok(),
        };
        if version.as_ref().is_some_and(|version| !is_within_reach(cx.now, cx.members.me().owner(), version.stamp)) {
            return Ok(Err(WriteError::StampsExhausted));
        }
        // The refusal of an informed node was right at one moment of the request, whatever is written after it.
        let seen = if is_refused && writer.is_informed { Stamp::END } else { before.join().entry(history) };
        let mut write = ConditionalWrite { history, blob, request, seen, version, replaces: before.winning_hash().is_some(), seal: None };
        if write.decide(self.decision(cx, Subject { history, blob, request: None })?).is_none() {
            // The last success is not in the record, because its stamp lies too far ahead.
            return Ok(Err(WriteError::StampsExhausted));
        }
        if let Some(credentials) = cx.credentials {
            write.sign(cx.members.me().clone(), credentials);
        }
        let body = write.body();
        if body.bytes().len() > MAX_BODY {
            return Ok(Err(WriteError::HistoryTooLong));
        }
        Ok(cx.append(body).map(|id| (id, write)).ok_or(WriteError::Busy))
    }

    /// Answers the clients whose decisions are on the disk now.
    pub(crate) fn on_persisted(&mut self, cx: &mut Context<'_, impl Store>, persist_id: PersistId) -> Result<(), StoreError> {
        self.unsaved.retain(|_, (_, carrier)| *carrier > persist_id);
        while let Some((_, writer, origin, decision)) = self.decided.pop_front_if(|(carrier, ..)| *carrier <= persist_id) {
            let key = cx.records.key(writer.blob);
            let record = cx.records.store().record(key).inspect_err(|_| cx.output(writer.fail(WriteError::Undecided)))?.unwrap_or_default();
            match decision {
                None => self.queued.push_front(Writer { is_informed: true, is_saving: false, ..writer }),
                Some(Decision::Refused) => {
                    let error = new_content(&writer.write, &record).err();
                    cx.output(writer.fail(error.unwrap_or(WriteError::Unexpected(record.winning_hash()))));
                }
                Some(Decision::Written { stamp, replaced }) => {
                    let version = VersionId { stamp, origin };
                    let payload = match writer.write.change {
                        Change::Put(payload) => Some(payload),
                        Change::Delete | Change::Restore(_) => {
                            record.version(version).and_then(|version| version.content.payload()).cloned()
                        }
                    };
                    let written = Written { blob: writer.blob, version, payload, replaced, copies: 1 };
                    cx.effects.push(Effect::Written(writer.call, written, writer.write.copies, writer.write.timeout));
                }
            }
        }
        Ok(())
    }
}

fn sees_majority(cx: &Context<'_, impl Store>) -> bool {
    let is_alive = |voter: &NodeId| cx.members.member(*voter).is_some_and(|member| member.state == MemberState::Alive);
    let epoch = cx.history.epoch();
    epoch.is_majority(&epoch.voters.iter().copied().filter(is_alive).collect())
}
