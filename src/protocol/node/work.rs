//! The work that has become due. It is done after every input, so that nothing waits for a tick without need.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rand::RngExt;

use crate::io::{CallFault, Event, Outbox, Output};
use crate::model::calls::{OwnCall, Target};
use crate::model::error::StoreFault;
use crate::model::ids::NodeId;
use crate::model::item::RecordKey;
use crate::model::member::Member;
use crate::model::time::Now;
use crate::node::{EXCHANGE_INTERVAL, Node, Purpose, tell_no_holder};
use crate::placement::transfer::Choice;
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::sync::reconciliation::fill;
use crate::sync::spread::FAN_OUT;
use crate::wire::{Join, MAX_RECEIPTS, Receipt, Receipts, Request, Rumors};

/// How often the store is asked for payloads that are still missing.
const REFILL_INTERVAL: Duration = Duration::from_secs(1);
/// How many missing payloads are taken from the store at a time.
const REFILL_PAGE: usize = 512;

impl<S: Store> Node<S> {
    pub(super) fn work(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        if self.leaving || self.renounced.is_some() {
            return Ok(());
        }
        self.notice_lateness(now);
        self.membership.pass(now.instant);
        self.end_held_back(now, out)?;
        self.end_vouches(now.instant, out);
        self.probe(now, out);
        self.bury(now, out);
        self.beat(now, out);
        self.make_contacts(now, out);
        self.end_expelling(now, out);
        self.exchange(now, out);
        self.take_snapshot(now, out);
        self.reconcile(now, out)?;
        self.propose_writes(now, out)?;
        self.keep_history(now, out);
        self.show_records(now, out)?;
        self.place_payloads(now, out)?;
        self.refill(now)?;
        self.start_transfers(now, out)?;
        self.settle_receipts(out)?;
        self.seek_copies(now, out)?;
        self.with_placement(now, out, |placement, cx| placement.seek_second_copies(cx))?;
        self.push_news(now);
        self.send_rumors(out)
    }

    pub(super) fn call(&mut self, target: Target, request: Request, purpose: Purpose, out: &mut Outbox) {
        // A node that has given up its identity makes no calls.
        if self.renounced.is_some() {
            return;
        }
        let call = OwnCall(self.ids.next());
        self.calls.insert(call, purpose);
        // No other node listens to one that was expelled.
        if self.expelled.is_none() && self.membership.may_call(&target) {
            out.push(Output::Call(call, target, self.envelope(request)));
        } else {
            self.held_back.push(call);
        }
    }

    /// Ends the calls that were held back because no node has ever answered at their address, as if the node there were
    /// busy.
    fn end_held_back(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        std::mem::take(&mut self.held_back).into_iter().try_for_each(|call| self.on_answered(now, call, Err(CallFault::Busy), out))
    }

    fn make_contacts(&mut self, now: Now, out: &mut Outbox) {
        for address in self.contacts.due_bootstraps(now.instant) {
            self.join(address, out);
        }
        for address in self.contacts.due_introduced(now.instant) {
            self.introduce(address, None, out);
        }
        self.warn_suspects(now, out);
        if let Some(peer) = self.membership.due_dead(now.instant, &mut self.rng) {
            self.begin_exchange(now, peer, out);
        }
    }

    fn join(&mut self, address: String, out: &mut Outbox) {
        let root = self.records.summary().root();
        let member = self.membership.me().clone();
        let payload_bytes = self.records.store().payload_bytes().unwrap_or_default();
        let exchanged = std::mem::take(&mut self.exchanged);
        let history = self.history.founding().map(|founding| founding.id);
        let may_found = history.is_none() && member.may_vote() && self.contacts.bootstraps().first() == Some(&address);
        let (wanted, messages) = (self.transfers.count() as u64, self.history.delivered());
        let (records, program) = (root.count, None);
        let join = Join { member, records, payload_bytes, root, wanted, messages, program, exchanged, history, may_found };
        let join = self.envelope(join);
        let call = OwnCall(self.ids.next());
        self.calls.insert(call, Purpose::Join(address.clone()));
        out.push(Output::Join(call, address, join));
    }

    /// Sends this node's state to every bootstrap node at once.
    pub(super) fn join_all(&mut self, out: &mut Outbox) {
        for address in self.contacts.bootstraps() {
            self.join(address, out);
        }
    }

    fn exchange(&mut self, now: Now, out: &mut Outbox) {
        if now.instant < self.next_exchange {
            return;
        }
        // From 0.9 to 1.1 of the interval, so that nodes started together do not stay in step.
        let thousandths = self.rng.random_range(900..1100_u32);
        let interval = if self.telling.wants_company() { EXCHANGE_INTERVAL / 10 } else { EXCHANGE_INTERVAL };
        self.next_exchange = now.instant + interval * thousandths / 1000;
        if self.telling.wants_company() {
            // As long as fewer than two are met, one of these is a stranger.
            self.membership.pick_some(2, &[], &mut self.rng).into_iter().for_each(|peer| self.begin_exchange(now, peer, out));
        } else if let Some(peer) = self.membership.pick(&mut self.rng) {
            self.begin_exchange(now, peer, out);
        }
    }

    pub(super) fn begin_exchange(&mut self, now: Now, peer: NodeId, out: &mut Outbox) {
        let Some(target) = self.membership.target(peer) else { return };
        self.on_probe_begun(now, peer);
        self.counters.exchanges += 1;
        if self.credentials.is_some() && !self.membership.has_met(peer) {
            return self.show_admission(target, peer, out);
        }
        let request = Request::Exchange(self.digest(now));
        self.call(target, request, Purpose::Exchange(peer), out);
    }

    /// Takes payloads that are still missing from the store, from where the last page ended. This happens every second,
    /// and also when a transfer has brought something while the store may name more.
    fn refill(&mut self, now: Now) -> Result<(), StoreFault> {
        if now.instant < self.next_refill {
            return Ok(());
        }
        self.next_refill = now.instant + REFILL_INTERVAL;
        // If the node does not keep everything, reviews find what it lacks.
        if self.placement.copies().is_some() || !self.transfers.is_short(now.instant) {
            return Ok(());
        }
        let page = self.records.store().missing(self.refill_after, REFILL_PAGE)?;
        self.refill_after = if page.len() < REFILL_PAGE { None } else { page.last().map(|missing| missing.hash) };
        for missing in page {
            // Payloads that are wanted already are skipped: a new candidate would end the pause of a want whose holders
            // are all away.
            if !self.transfers.wants(missing.hash)
                && !self.placement.is_beyond_share(&self.membership, self.records.store(), missing.key, 0)
            {
                let origin = self.records.origin_of(&missing)?;
                self.transfers.want(missing, origin.as_slice(), None, now.instant);
            }
        }
        Ok(())
    }

    fn start_transfers(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        out.extend(self.transfers.take_hurried().into_iter().map(Output::Hurry));
        while let Some(missing) = self.transfers.due(now.instant) {
            let hash = missing.hash;
            match self.transfers.choose(hash, &self.membership, &mut self.rng) {
                Choice::AllBusy => self.transfers.block(hash),
                // A review wants the payload again if this node still has to keep it.
                Choice::Nobody if self.placement.copies().is_some() && !self.transfers.is_coming(hash) => {
                    self.placement.on_no_holder(now.instant, hash);
                    tell_no_holder(self.transfers.drop_want(hash), out);
                }
                Choice::Nobody => {
                    let in_vain = !self.transfers.is_coming(hash);
                    let waiters = self.transfers.pause(hash, now.instant);
                    out.extend(in_vain.then_some(Output::Event(Event::NoHolder(hash))));
                    tell_no_holder(waiters, out);
                    if self.credentials.is_some()
                        && !is_planted(Bug::FirstSizeKept)
                        && let Some(named) = self.with_placement(now, out, |placement, cx| placement.as_any_owner_names(cx, hash))?
                    {
                        self.transfers.try_next(named);
                    }
                }
                // The version was covered meanwhile, so this node does not need these bytes. Clients that wait for a
                // transfer under way may still have them.
                Choice::Holder(_) if self.records.origin_of(&missing)?.is_none() => {
                    if self.transfers.is_coming(hash) {
                        self.transfers.pause(hash, now.instant);
                    } else {
                        tell_no_holder(self.transfers.drop_want(hash), out);
                    }
                }
                Choice::Holder(from) => match self.transfers.start(hash, from, &self.membership, now.instant) {
                    Some(fetch) => {
                        self.counters.fetches += 1;
                        out.push(Output::Fetch(fetch));
                    }
                    None => self.transfers.block(hash),
                },
            }
        }
        Ok(())
    }

    /// Pushes a fresh record to a few random live peers, but not to those it came from.
    pub(super) fn push_fresh(&mut self, key: RecordKey, except: &[NodeId]) {
        let origins = self.records.record(key).map(|record| record.versions().iter().map(|version| version.origin).collect::<Vec<_>>());
        let mut except = except.to_vec();
        except.extend(origins.unwrap_or_default());
        for peer in self.membership.pick_some(FAN_OUT, &except, &mut self.rng) {
            self.spread.push(peer, key, None);
        }
    }

    fn send_rumors(&mut self, out: &mut Outbox) -> Result<(), StoreFault> {
        for peer in self.spread.ready() {
            let Some(target) = self.membership.target(peer) else {
                self.spread.on_ended(peer, false);
                continue;
            };
            let batch = self.spread.take(peer, crate::wire::MAX_RECORDS);
            let mut keys: VecDeque<RecordKey> = batch.keys.into();
            let records = fill(&mut keys, &self.records)?;
            // Records that wait for the disk are pushed again once it has them. The rest goes with the next call.
            let (receipts, later) = batch.receipts.into_iter().partition(|receipt| records.iter().any(|entry| entry.id == receipt.id));
            self.spread.put_back(peer, keys, Vec::from_iter::<Vec<_>>(later));
            let members: Vec<Member> = batch.members.iter().filter_map(|id| self.membership.claim(*id)).collect();
            let suspicions = batch.suspicions;
            if records.is_empty() && members.is_empty() && suspicions.is_empty() {
                self.spread.on_ended(peer, true);
                continue;
            }
            self.call(target, Request::Rumors(Rumors { records, receipts, members, suspicions }), Purpose::Rumors(peer), out);
        }
        Ok(())
    }

    fn settle_receipts(&mut self, out: &mut Outbox) -> Result<(), StoreFault> {
        let mut due: BTreeMap<NodeId, Vec<Receipt>> = BTreeMap::new();
        for key in std::mem::take(&mut self.unsettled) {
            let owed = self.owed.take(key);
            if owed.is_empty() {
                continue;
            }
            let record = self.records.record(key)?;
            for (receipt, to) in owed {
                let Some(version) = record.version_or_successor(receipt.version) else { continue };
                let hash = version.content.payload().map(|payload| payload.hash);
                let here = hash.map_or(Ok(true), |hash| self.records.keeps(hash))?;
                let here = here || is_planted(Bug::ReceiptWithoutPayload);
                if here && !self.records.is_pending(key) {
                    due.entry(to).or_default().push(receipt);
                } else {
                    self.owed.owe(key, receipt, to);
                    hash.into_iter().for_each(|hash| self.owed.await_payload(key, hash));
                }
            }
        }
        for (to, receipts) in due {
            let Some(target) = self.membership.target(to) else { continue };
            for page in receipts.chunks(MAX_RECEIPTS) {
                self.call(target.clone(), Request::Receipts(Receipts { receipts: page.to_vec() }), Purpose::Receipts(to), out);
            }
        }
        Ok(())
    }

    fn seek_copies(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreFault> {
        self.settle_copies(now.instant, out);
        for ask in self.copies.due(now.instant) {
            let peers = match self.placement.receivers(&self.membership, &self.records, ask.key, ask.receipt.version)? {
                Some(keepers) => keepers.into_iter().filter(|keeper| !ask.asked.contains(keeper)).collect(),
                None => self.membership.pick_some(ask.count, &ask.asked, &mut self.rng),
            };
            for peer in &peers {
                self.spread.push(*peer, ask.key, Some(ask.receipt));
            }
            self.copies.on_asked(ask.call, &peers);
        }
        Ok(())
    }
}
