//! The conditional writes of this node's clients, from the command to the reply.
//!
//! 1. A write enters the history only while this node believes a majority of the voters alive. Before that, a fault means
//!    that nothing has changed. After that, the only fault is [`WriteFault::Undecided`].
//! 2. This node proposes one version of a blob at a time, because a second one could not have seen the first.
//! 3. If another write came first, this node judges the condition again, by the record that has that write.
//! 4. The refusal of a request with a name is ordered too, because an earlier attempt may be on its way.
//! 5. A client learns a decision when it is on this node's disk.
//! 6. A client waits at least until its message is on the disk, because until then only its upload keeps the bytes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::time::Duration;

use crate::cas::write::ConditionalWrite;
use crate::history::message::{MAX_BODY, MessageId};
use crate::io::{Outbox, Output, Reply, Write, WriteFault, Written};
use crate::model::calls::{ClientCall, Token};
use crate::model::condition::{Change, Decision, Subject};
use crate::model::error::StoreFault;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::member::MemberState;
use crate::model::stamp::Stamp;
use crate::model::time::{Instant, Now};
use crate::model::version::VersionId;
use crate::node::commands::new_content;
use crate::node::deciding::is_within_reach;
use crate::node::{Copying, Node};
use crate::store::Store;

/// How long a client waits at most. A new coordinator needs up to two seconds, a start up to three.
const PATIENCE: Duration = Duration::from_secs(10);
/// Most clients that wait.
const MAX_WAITING: usize = 1024;

/// A client that waits for its write.
#[derive(Debug)]
struct Writer {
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

/// The clients that wait, at most [`MAX_WAITING`] in all.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// They wait for the history to be ready, or for another write of their blob.
    queued: VecDeque<Writer>,
    /// They wait for the delivery of their message.
    sent: BTreeMap<MessageId, (Writer, ConditionalWrite)>,
    /// They wait until that persist has saved the decision of that history.
    decided: VecDeque<(Token, Writer, NodeId, Option<Decision>)>,
}

impl Writer {
    fn fail(&self, fault: WriteFault) -> Output {
        Output::Reply(self.call, Reply::Write(Err(fault)))
    }
}

impl Proposals {
    /// When the next client's patience ends.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.queued
            .iter()
            .chain(self.sent.values().map(|(writer, _)| writer))
            .filter(|writer| !writer.is_saving)
            .map(|writer| writer.until)
            .min()
    }

    /// Answers the clients that have waited too long for a delivery.
    fn end_waits(&mut self, now: Instant, out: &mut Outbox) {
        let late = self.sent.extract_if(.., |_, (writer, _)| writer.until <= now && !writer.is_saving);
        out.extend(late.map(|(_, (writer, _))| writer.fail(WriteFault::Undecided)));
    }

    /// A message of this node is on the disk.
    pub(super) fn on_saved(&mut self, id: MessageId, now: Instant, out: &mut Outbox) {
        if let Some((writer, _)) = self.sent.get_mut(&id) {
            writer.is_saving = false;
            self.end_waits(now, out);
        }
    }

    /// A message is decided, in the persist `token`. Returns whether a client waits for it.
    pub(super) fn on_decided(&mut self, id: MessageId, write: &ConditionalWrite, decision: Option<Decision>, token: Token) -> bool {
        // A copy of this node's disk may have sent another message under the same name.
        let Some((_, (writer, _))) = self.sent.extract_if(id..=id, |_, (_, sent)| sent == write).next() else { return false };
        self.decided.push_back((token, writer, write.history, decision));
        true
    }

    /// This node will not see the delivery of the messages that it has sent.
    pub(super) fn abandon(&mut self, out: &mut Outbox) {
        out.extend(take(&mut self.sent).values().map(|(writer, _)| writer.fail(WriteFault::Undecided)));
    }

    /// Lets no client wait for other nodes any more, because this one stops.
    pub(super) fn stop(&mut self, out: &mut Outbox) {
        self.sent.values_mut().for_each(|(writer, _)| writer.until = Instant(0));
        self.end_waits(Instant(0), out);
        out.extend(self.decided.drain(..).map(|(_, writer, ..)| writer.fail(WriteFault::Undecided)));
        out.extend(self.queued.drain(..).map(|writer| writer.fail(WriteFault::NoMajority)));
    }
}

impl<S: Store> Node<S> {
    /// Queues a conditional write for [`Self::propose_writes`], unless the record forbids it and it has no name.
    pub(super) fn on_conditional_write(
        &mut self,
        now: Now,
        call: ClientCall,
        blob: BlobId,
        write: Write,
    ) -> Result<Result<(), WriteFault>, StoreFault> {
        let request = write.condition.as_ref().and_then(|condition| condition.request(&write.change));
        if request.is_none()
            && let Err(fault) = new_content(&write, &self.records.record(self.records.key(blob))?)
        {
            return Ok(Err(fault));
        }
        let Proposals { queued, sent, decided } = &mut self.proposals;
        if queued.len() + sent.len() + decided.len() >= MAX_WAITING {
            return Ok(Err(WriteFault::Busy));
        }
        if self.concluding || self.leaving {
            return Ok(Err(WriteFault::NoMajority));
        }
        queued.push_back(Writer { call, blob, write, request, until: now.instant + PATIENCE, is_informed: false, is_saving: false });
        Ok(Ok(()))
    }

    /// Sends the writes whose turn has come, and answers the clients that cannot wait any longer.
    pub(super) fn propose_writes(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        self.proposals.end_waits(now.instant, out);
        if self.proposals.queued.is_empty() {
            return Ok(());
        }
        if self.may_found_unasked() {
            self.telling.found_at(now.instant);
        }
        let history = self.history_origin().filter(|_| !self.history.is_joining() && !self.history.is_silent());
        let is_hopeless = history.is_some() && !self.sees_majority();
        let mut busy: BTreeSet<BlobId> =
            self.proposals.sent.values().filter(|(_, sent)| sent.version.is_some()).map(|(_, sent)| sent.blob).collect();
        for _ in 0..self.proposals.queued.len() {
            let Some(writer) = self.proposals.queued.pop_front() else { break };
            if is_hopeless || writer.until <= now.instant {
                out.push(writer.fail(WriteFault::NoMajority));
            } else if let Some(history) = history.filter(|_| !busy.contains(&writer.blob)) {
                match self
                    .propose(now, history, &writer, out)
                    .inspect_err(|fault| out.push(writer.fail(WriteFault::Store(fault.clone()))))?
                {
                    Ok((id, sent)) => {
                        busy.extend(sent.version.is_some().then_some(sent.blob));
                        self.proposals.sent.insert(id, (Writer { is_saving: true, ..writer }, sent));
                    }
                    Err(fault) => self.refuse_write(writer.call, Some(self.records.key(writer.blob)), fault, out),
                }
            } else {
                self.proposals.queued.push_back(writer);
            }
        }
        Ok(())
    }

    fn sees_majority(&self) -> bool {
        let is_alive = |voter: &NodeId| self.membership.member(*voter).is_some_and(|member| member.state == MemberState::Alive);
        let epoch = self.history.epoch();
        epoch.is_majority(&epoch.voters.iter().copied().filter(is_alive).collect())
    }

    /// Whether to found a history because no bootstrap node will name a founder. Up to three nodes all vote from the
    /// beginning, so at most one of their histories finds a majority.
    fn may_found_unasked(&self) -> bool {
        self.standalone
            && self.credentials.is_none()
            && self.history.founding().is_none()
            && self.contacts.introduced().is_empty()
            && self.contacts.registrations().values().all(|registered| *registered == Some(false))
            && self.membership.met_count() <= 2
            && self.membership.others().filter(|(member, _)| member.state != MemberState::Forgotten).count() == self.membership.met_count()
    }

    /// Judges a write by the record, and sends the result to the history. The inner error is for the client.
    fn propose(
        &mut self,
        now: Now,
        history: NodeId,
        writer: &Writer,
        out: &mut Outbox,
    ) -> Result<Result<(MessageId, ConditionalWrite), WriteFault>, StoreFault> {
        let Writer { blob, request, .. } = *writer;
        let key = self.records.key(blob);
        let before = self.records.record(key)?;
        let is_refused = request.is_some() && new_content(&writer.write, &before).is_err();
        let version = match self.new_version(now, key, &writer.write, &before, history)? {
            Err(fault) if !is_refused => return Ok(Err(fault)),
            version => version.ok(),
        };
        if version.as_ref().is_some_and(|version| !is_within_reach(now, self.membership.me().owner(), version.stamp)) {
            return Ok(Err(WriteFault::StampsExhausted));
        }
        // The refusal of an informed node was right at one moment of the request, whatever is written after it.
        let seen = if is_refused && writer.is_informed { Stamp::END } else { before.join().entry(history) };
        let mut write = ConditionalWrite { history, blob, request, seen, version, replaces: before.winning_hash().is_some(), seal: None };
        if write.decide(self.decision(Subject { history, blob, request: None })?).is_none() {
            // The last success is not in the record, because its stamp lies too far ahead.
            return Ok(Err(WriteFault::StampsExhausted));
        }
        if let Some(credentials) = &self.credentials {
            write.sign(self.membership.me().clone(), credentials);
        }
        let body = write.body();
        if body.bytes().len() > MAX_BODY {
            return Ok(Err(WriteFault::HistoryTooLong));
        }
        Ok(self.say_internally(now, body, out).map(|id| (id, write)).ok_or(WriteFault::Busy))
    }

    /// Answers the clients whose decisions are on the disk now.
    pub(super) fn on_decisions_persisted(&mut self, now: Now, token: Token, out: &mut Outbox) -> Result<(), StoreFault> {
        self.unsaved.retain(|_, (_, carrier)| *carrier > token);
        while let Some((_, writer, origin, decision)) = self.proposals.decided.pop_front_if(|(carrier, ..)| *carrier <= token) {
            let key = self.records.key(writer.blob);
            let record =
                self.records.store().record(key).inspect_err(|_| out.push(writer.fail(WriteFault::Undecided)))?.unwrap_or_default();
            match decision {
                None => self.proposals.queued.push_front(Writer { is_informed: true, is_saving: false, ..writer }),
                Some(Decision::Refused) => {
                    let fault = new_content(&writer.write, &record).err();
                    out.push(writer.fail(fault.unwrap_or(WriteFault::Unexpected(record.winning_hash()))));
                }
                Some(Decision::Written { stamp, replaced }) => {
                    let version = VersionId { stamp, origin };
                    let payload = match writer.write.change {
                        Change::Put(payload) => Some(payload),
                        Change::Delete | Change::Restore(_) => {
                            record.version(version).and_then(|version| version.content.payload()).cloned()
                        }
                    };
                    let copying =
                        Copying { wanted: if self.copies.is_full() { 1 } else { writer.write.copies }, timeout: writer.write.timeout };
                    self.counters.writes += 1;
                    self.acknowledge(now, writer.call, Written { blob: writer.blob, version, payload, replaced, copies: 1 }, copying, out);
                }
            }
        }
        Ok(())
    }
}
