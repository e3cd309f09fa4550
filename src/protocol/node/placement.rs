//! Connects the replication of blocks (file contents) to the rest of the node: [`Placement`],
//! downloads from peers, and write acknowledgements (acks).
//!
//! This file starts the transfers that are due and handles their results, sends and counts acks,
//! and asks peers which of them hold a block.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::calls::{ClientCall, TransferId};
use crate::io::{Event, FetchError, Holders, Misbehaviour, NoHolder, Outbox, Output, Reply};
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::item::RecordKey;
use crate::model::layout::{Contribution, NetworkSettings, NoPlace, PlacementStatus};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::Payload;
use crate::node::sync::Via;
use crate::node::{AfterPersist, HolderSearch, Node, Purpose, reply_no_holder};
use crate::placement::transfer::{Choice, MAX_WANTS};
use crate::placement::{Context, Effect, Placement};
use crate::planted::{Bug, is_planted};
use crate::store::{Missing, Store};
use crate::wire::{Ack, Acks, Holds, MAX_ACKS, Request};

/// How many members are asked whether they hold a block.
const MAX_ASKED: usize = 32;
/// How often the store is asked for blocks that are still missing.
const REFILL_INTERVAL: Duration = Duration::from_secs(1);
/// How many missing blocks are taken from the store at a time.
const REFILL_PAGE: usize = 512;

impl<S: Store> Node<S> {
    /// The settings of the network, as far as this node knows.
    pub fn settings(&self) -> NetworkSettings {
        self.placement.settings()
    }

    /// The progress of placement at this node.
    pub fn placement(&self) -> PlacementStatus {
        self.placement.status()
    }

    /// The other live nodes that probably keep a block, the likeliest first; `None` if every node
    /// keeps everything.
    pub fn likely_holders(&self, hash: ContentHash, size: u64) -> Option<Vec<NodeId>> {
        self.placement.likely_holders(&self.membership, hash, size)
    }

    /// Whether this node keeps every block.
    pub fn keeps_everything(&self) -> bool {
        self.placement.copies().is_none()
    }

    /// Whether this node gives no space, because it is being drained.
    pub fn is_draining(&self) -> bool {
        self.placement
            .status()
            .candidates
            .iter()
            .any(|candidate| candidate.id == self.id() && !candidate.offer.gives())
    }

    /// Why the network does not accept an upload of `size` bytes at this node; `None` if it does.
    pub fn lack_of_place(&self, size: u64) -> Option<NoPlace> {
        self.placement
            .lack_of_place(&self.membership, self.records.store(), size)
    }

    /// A guest's quota, and its usage after `more` bytes. `None` for the founder, and if every node
    /// keeps everything.
    pub fn contribution(&self, guest: OwnerId, more: u64) -> Option<Contribution> {
        self.placement
            .contribution(self.records.store(), guest, more)
    }

    /// Runs one step of [`Placement`], and performs its effects.
    pub(super) fn with_placement<T>(
        &mut self,
        now: Now,
        out: &mut Outbox,
        step: impl FnOnce(&mut Placement, &mut Context<'_, S>) -> T,
    ) -> T {
        let Self {
            placement,
            membership: members,
            records,
            transfers,
            rng,
            ids,
            ..
        } = self;
        let mut cx = Context {
            now,
            members,
            records,
            transfers,
            rng,
            ids,
            effects: Vec::new(),
        };
        let result = step(placement, &mut cx);
        for effect in cx.effects {
            match effect {
                Effect::Call(target, request, peer, asked) => {
                    self.call(target, request, Purpose::Placement(peer, asked), out)
                }
                Effect::Persist(persist, key) => {
                    self.pending_persists.insert(
                        persist.id,
                        AfterPersist {
                            keys: Vec::from_iter(key),
                            ..AfterPersist::default()
                        },
                    );
                    out.push(Output::Persist(persist));
                }
                Effect::Answer(call, answer) => {
                    out.push(Output::Answer(call, Ok(self.envelope(answer))))
                }
                Effect::Push(peer, key, ack) => self.sync.rumors().push(peer, key, Some(ack)),
                Effect::Watch(peer) => self.membership.watch(peer, now.instant),
                Effect::Charge(peer, price) => self.charge(now, peer, price),
                Effect::Output(output) => out.push(output),
            }
        }
        result
    }

    /// Does what has become due for placement.
    pub(super) fn place_blocks(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        if self.zoned_layout != self.placement.fingerprint() {
            self.zoned_layout = self.placement.fingerprint();
            let offers = self.placement.layout().offers.iter();
            self.membership.zones = offers
                .filter_map(|(id, offer)| Some((*id, offer.zone.clone()?)))
                .collect();
        }
        let is_first_voter = self
            .credentials
            .as_ref()
            .is_some_and(|credentials| credentials.node.first_voters.contains(&self.id()));
        let founded_log = self
            .log
            .founding()
            .is_some_and(|founding| founding.founder == self.id() || is_first_voter);
        self.with_placement(now, out, |placement, cx| {
            placement
                .check_capacity(cx, founded_log)
                .and_then(|()| placement.repair(cx))
        })
    }

    pub(super) fn on_acks(&mut self, from: NodeId, acks: Acks, out: &mut Outbox) {
        if self.membership.trusts(from) {
            acks.acks
                .iter()
                .for_each(|ack| self.placement.on_ack(*ack, out));
        }
        let from = if is_planted(Bug::GuestCountedTwice) {
            from
        } else {
            self.membership.account(from)
        };
        for ack in acks.acks {
            for (call, written) in self.copies.on_ack(from, ack) {
                out.push(Output::Reply(call, Reply::Write(Ok(written))));
            }
        }
    }

    pub(super) fn on_search_answer(
        &mut self,
        call: ClientCall,
        holder: Option<NodeId>,
        out: &mut Outbox,
    ) {
        let holder = holder.and_then(|id| self.membership.member(id));
        let Some(search) = self.searches.get_mut(&call) else {
            return;
        };
        search.found.holders.extend(holder.cloned());
        search.open -= 1;
        if search.open == 0
            && let Some(mut search) = self.searches.remove(&call)
        {
            search
                .found
                .holders
                .sort_unstable_by_key(|holder| holder.id);
            out.push(Output::Reply(call, Reply::Holders(Some(search.found))));
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        now: Now,
        transfer: TransferId,
        results: Vec<(ContentHash, Result<(), FetchError>)>,
        out: &mut Outbox,
    ) {
        if self.writes.on_fetched(transfer, &results) {
            self.counters.blocks_fetched +=
                results.iter().filter(|(_, result)| result.is_ok()).count() as u64;
            // The write may have been decided meanwhile, and its repair round has then not seen
            // this copy.
            for (hash, _) in results {
                self.placement.reconsider(hash, now.instant);
            }
            return;
        }
        if self.placement.on_shard_fetched(
            transfer,
            results.iter().any(|(_, result)| result.is_ok()),
            now.instant,
        ) {
            return;
        }
        let Some(holder) = self.transfers.holder(transfer) else {
            return;
        };
        let mut silent = false;
        let mut brought = false;
        for (hash, result) in results {
            match result {
                Ok(()) => {
                    brought = true;
                    // Several transfers may fetch one block. Only the first that reports it
                    // counts; the others end with it.
                    self.counters.blocks_fetched += u64::from(self.transfers.wants(hash));
                    self.on_block_stored(hash, out);
                    self.placement.on_fetched(now.instant, &self.records, hash);
                }
                Err(error) => {
                    self.counters.fetches_failed += 1;
                    match error {
                        FetchError::WrongBytes => self.report_misbehaviour(
                            holder,
                            Misbehaviour::WrongBytes,
                            format!("the download of {hash} is corrupt"),
                            out,
                        ),
                        FetchError::ShortBody => self.report_misbehaviour(
                            holder,
                            Misbehaviour::ShortBody,
                            format!("the download of {hash} is truncated"),
                            out,
                        ),
                        FetchError::Absent
                        | FetchError::Unreachable
                        | FetchError::Busy
                        | FetchError::Local => {}
                    }
                    silent |= error == FetchError::Unreachable;
                    self.transfers.on_failed(transfer, hash, now.instant);
                }
            }
        }
        self.transfers.on_ended(transfer, now.instant);
        // The store knows of more missing blocks than the last page held, so the next page is
        // read at once. If this transfer brought nothing, it can wait.
        if brought && self.refill_after.is_some() {
            self.next_refill = now.instant;
        }
        if silent {
            self.on_unreached(now, holder, out);
        }
    }

    fn on_block_stored(&mut self, hash: ContentHash, out: &mut Outbox) {
        self.owed.on_block(hash);
        for call in self.transfers.drop_want(hash) {
            out.push(Output::Reply(call, Reply::Want(Ok(()))));
        }
    }

    pub(super) fn on_want(
        &mut self,
        now: Now,
        call: ClientCall,
        missing: Missing,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let here = self.records.holds(missing.hash)?;
        let may_ask = !here && !self.leaving && self.membership.live_count() > 0;
        if may_ask
            && let Some(writer) = self.records.writer_of(&missing)?
            && self.want_for_reader(now, call, missing, writer)
        {
            return Ok(());
        }
        out.push(Output::Reply(
            call,
            Reply::Want(if here { Ok(()) } else { Err(NoHolder) }),
        ));
        Ok(())
    }

    /// Returns false if too many readers wait.
    fn want_for_reader(
        &mut self,
        now: Now,
        call: ClientCall,
        missing: Missing,
        writer: NodeId,
    ) -> bool {
        let Some(holders) = self.likely_holders(missing.hash, missing.size) else {
            return self
                .transfers
                .want(missing, &[writer], Some(call), now.instant);
        };
        let candidates: Vec<NodeId> = holders.into_iter().chain([writer]).rev().collect();
        self.transfers
            .want_as_cache(missing, &candidates, call, now.instant)
    }

    pub(super) fn on_holders(
        &mut self,
        call: ClientCall,
        blob: BlobId,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        // Reads the record on disk, because this node does not reveal its own writes before they
        // are durable.
        let record = self
            .records
            .store()
            .record(self.records.key(blob))?
            .unwrap_or_default();
        let winner = record
            .winner()
            .and_then(|winner| Some((winner.id(), winner.content.payload()?)));
        let Some((version, payload)) = winner else {
            out.push(Output::Reply(call, Reply::Holders(None)));
            return Ok(());
        };
        let me = self.membership.me();
        let question = match payload.only_block() {
            Some(block) => Holds {
                hash: block.hash,
                list: None,
            },
            None => Holds {
                hash: payload.hash,
                list: Some(blob),
            },
        };
        let holders = if self.holds(&question)? {
            vec![me.clone()]
        } else {
            vec![]
        };
        let asked = self.membership.pick_some(MAX_ASKED, &[], &mut self.rng);
        let found = Holders {
            version,
            holders,
            asked: asked.len(),
            members: self.membership.met_count() + 1,
        };
        if asked.is_empty() {
            out.push(Output::Reply(call, Reply::Holders(Some(found))));
            return Ok(());
        }
        self.searches.insert(
            call,
            HolderSearch {
                found,
                open: asked.len(),
            },
        );
        for id in asked {
            if let Some(target) = self.membership.target(id) {
                self.call(
                    target,
                    Request::Holds(question.clone()),
                    Purpose::Holds(id, call),
                    out,
                );
            }
        }
        Ok(())
    }

    /// Whether this node has a piece of a block. Of several blocks it must have some, and all
    /// that it has to keep.
    pub(super) fn holds(&self, &Holds { hash, list }: &Holds) -> Result<bool, StoreError> {
        let has_piece =
            |hash| Ok(self.records.holds(hash)? || !self.records.store().shards(hash)?.is_empty());
        let Some(blob) = list else {
            return has_piece(hash);
        };
        let record = self.records.record(self.records.key(blob))?;
        let mut has_any = false;
        for block in record
            .payloads()
            .filter(|payload| payload.hash == hash)
            .take(1)
            .flat_map(Payload::blocks)
        {
            if has_piece(block.hash)? {
                has_any = true;
            } else if self.placement.is_replica(self.id(), block.hash, block.size) {
                return Ok(false);
            }
        }
        Ok(has_any)
    }

    /// Takes blocks that are still missing from the store, from where the last page ended. This
    /// happens every second, and also when a transfer has brought something while the store may
    /// name more.
    pub(super) fn refill_wants(&mut self, now: Now) -> Result<(), StoreError> {
        if now.instant < self.next_refill {
            return Ok(());
        }
        self.next_refill = now.instant + REFILL_INTERVAL;
        // If the node does not keep everything, repair rounds find what it lacks.
        if self.placement.copies().is_some() || !self.transfers.is_short(now.instant) {
            return Ok(());
        }
        let page = self
            .records
            .store()
            .missing(self.refill_after, REFILL_PAGE)?;
        self.refill_after = if page.len() < REFILL_PAGE {
            None
        } else {
            page.last().map(|missing| missing.hash)
        };
        for missing in page {
            // Blocks that are wanted already are skipped: a new candidate would end the pause of
            // a want whose holders are all away.
            if !self.transfers.wants(missing.hash)
                && !self.placement.is_beyond_share(
                    &self.membership,
                    self.records.store(),
                    missing.key,
                    0,
                )
            {
                let writer = self.records.writer_of(&missing)?;
                self.transfers
                    .want(missing, writer.as_slice(), None, now.instant);
            }
        }
        Ok(())
    }

    pub(super) fn start_transfers(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        out.extend(self.transfers.take_hurried().into_iter().map(Output::Hurry));
        while let Some(missing) = self.transfers.due(now.instant) {
            let hash = missing.hash;
            match self.transfers.choose(hash, &self.membership, &mut self.rng) {
                Choice::AllBusy => self.transfers.block(hash),
                // A repair round wants the block again if this node still has to keep it.
                Choice::Nobody if self.placement.copies().is_some() => {
                    self.placement.on_no_holder(now.instant, hash);
                    reply_no_holder(self.transfers.drop_want(hash), out);
                }
                // The bytes have come without a transfer: a suspect has passed its check, or a
                // client has sent them again.
                Choice::Nobody if self.records.holds(hash)? => self.on_block_stored(hash, out),
                Choice::Nobody => {
                    out.push(Output::Event(Event::NoHolder(hash)));
                    reply_no_holder(self.transfers.pause(hash, now.instant), out);
                    if self.is_closed_network()
                        && !is_planted(Bug::FirstSizeKept)
                        && let Some(named) = self.with_placement(now, out, |placement, cx| {
                            placement.as_any_owner_names(cx, hash)
                        })?
                    {
                        self.transfers.try_next(named);
                    }
                }
                // The version was covered meanwhile, so this node does not need these bytes.
                Choice::Holder(_) if self.records.writer_of(&missing)?.is_none() => {
                    reply_no_holder(self.transfers.drop_want(hash), out)
                }
                Choice::Holder(from) => {
                    match self
                        .transfers
                        .start(hash, from, &self.membership, now.instant)
                    {
                        Some(mut fetch) => {
                            fetch.shard_holders = self
                                .placement
                                .shard_holders(&self.membership, missing.block());
                            self.counters.fetches += 1;
                            out.push(Output::Fetch(fetch));
                        }
                        None => self.transfers.block(hash),
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn send_acks(&mut self, out: &mut Outbox) -> Result<(), StoreError> {
        let mut due: BTreeMap<NodeId, Vec<Ack>> = BTreeMap::new();
        for key in self.owed.take_due() {
            let owed = self.owed.take(key);
            if owed.is_empty() {
                continue;
            }
            let record = self.records.record(key)?;
            for (ack, to) in owed {
                let Some(version) = record.version_or_successor(ack.version) else {
                    continue;
                };
                let hash = ack.block_of(version).map(|block| block.hash);
                let here = hash.map_or(Ok(true), |hash| self.records.keeps(hash))?;
                let here = here || is_planted(Bug::AckWithoutBlock);
                if here && !self.records.is_pending(key) {
                    due.entry(to).or_default().push(ack);
                } else {
                    self.owed.owe(key, ack, to);
                    hash.into_iter()
                        .for_each(|hash| self.owed.await_block(key, hash));
                }
            }
        }
        for (to, acks) in due {
            let Some(target) = self.membership.target(to) else {
                continue;
            };
            for page in acks.chunks(MAX_ACKS) {
                self.call(
                    target.clone(),
                    Request::Acks(Acks {
                        acks: page.to_vec(),
                    }),
                    Purpose::Acks(to),
                    out,
                );
            }
        }
        Ok(())
    }

    pub(super) fn request_more_copies(
        &mut self,
        now: Now,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        self.end_copy_waits(now.instant, out);
        for ask in self.copies.due(now.instant) {
            let peers = match self
                .placement
                .receivers(&self.membership, &self.records, ask.ack)?
            {
                Some(replicas) => replicas
                    .into_iter()
                    .filter(|replica| !ask.asked.contains(replica))
                    .collect(),
                None => self
                    .membership
                    .pick_some(ask.count, &ask.asked, &mut self.rng),
            };
            for peer in &peers {
                self.sync.rumors().push(*peer, ask.key, Some(ask.ack));
            }
            self.copies.on_asked(ask.call, &peers);
        }
        Ok(())
    }

    pub(super) fn want_blocks(
        &mut self,
        now: Now,
        from: NodeId,
        changes: &[(RecordKey, Record, Record)],
        via: Via,
    ) -> Result<(), StoreError> {
        let mut uncounted = BTreeMap::<_, u64>::new();
        for (key, _, record) in changes {
            for (version, block) in record
                .versions()
                .iter()
                .flat_map(|version| version.content.blocks().map(move |block| (version, block)))
            {
                // This sum may be too large. The node looks again when the disk has counted these
                // records.
                let more = uncounted.entry(key.blob.owner()).or_default();
                *more = more.saturating_add(block.size);
                if self.placement.is_beyond_share(
                    &self.membership,
                    self.records.store(),
                    *key,
                    *more,
                ) {
                    continue;
                }
                // A newcomer takes its share by repair rounds, which know the holders and keep the
                // repair rate.
                if via == Via::Snapshot && self.placement.copies().is_some()
                    || !self.placement.is_replica(self.id(), block.hash, block.size)
                {
                    continue;
                }
                if self.placement.will_code(*key, record, block.size) {
                    continue;
                }
                // A snapshot names more blocks than can be wanted at a time; the refill takes the
                // others from the disk.
                if via == Via::Snapshot && self.transfers.count() >= MAX_WANTS
                    || self.records.holds(block.hash)?
                {
                    continue;
                }
                let missing = Missing::new(block, *key);
                // The peer is asked first. If it does not have the bytes yet, the writer is asked
                // next.
                self.transfers
                    .want(missing, &[version.writer, from], None, now.instant);
            }
        }
        Ok(())
    }
}
