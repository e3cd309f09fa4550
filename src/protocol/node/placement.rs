//! Connects the replication of blocks (file contents) to the rest of the node: [`Placement`],
//! downloads from peers, and write acknowledgements (acks).
//!
//! This file starts the transfers that are due and handles their results, sends and counts acks,
//! and asks peers which of them hold a block.

mod pushes;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::calls::{ClientCall, TransferId};
use crate::io::{Event, FetchError, Holders, Misbehaviour, NoHolder, Outbox, Output, Reply};
use crate::model::blocks::Block;
use crate::model::error::StoreError;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::item::RecordKey;
use crate::model::layout::{Contribution, NetworkSettings, NoPlace, PlacementStatus};
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::node::sync::Via;
use crate::node::{AfterPersist, Node, Purpose, RecordUpdate, reply_no_holder};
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

/// A client's search for the holders of a blob.
#[derive(Debug)]
pub(super) struct HolderSearch {
    /// The holders that have been found so far.
    pub(super) result: Holders,
    /// How many of the calls to other members have not ended yet.
    open_calls: usize,
}

impl<S: Store> Node<S> {
    /// The settings of the network, as far as this node knows.
    pub fn settings(&self) -> NetworkSettings {
        self.placement.settings()
    }

    /// The progress of placement at this node.
    pub fn placement(&self) -> PlacementStatus {
        self.placement.status()
    }

    /// Returns the other live nodes that probably keep a block, the likeliest first. Returns `None`
    /// if every node keeps everything.
    pub fn likely_holders(&self, hash: ContentHash, size: u64) -> Option<Vec<NodeId>> {
        self.placement.likely_holders(&self.membership, hash, size)
    }

    /// Returns whether this node should keep a whole copy of a block, and not a shard or nothing.
    pub fn should_keep_whole(&self, block: Block) -> Result<bool, StoreError> {
        self.placement
            .assigns_whole_copy(&self.records, self.id(), block)
    }

    /// Whether this node keeps every block.
    pub fn keeps_everything(&self) -> bool {
        self.placement.copies().is_none()
    }

    /// Returns whether this node is being drained, which means that it offers no space for blocks.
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

    /// Returns a guest's quota, and its usage after `more` bytes. Returns `None` for the founder,
    /// and if every node keeps everything.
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
                Effect::Call(target, request, peer, purpose) => {
                    self.call(target, request, Purpose::Placement(peer, purpose), out)
                }
                Effect::Persist(persist, key) => {
                    let after = AfterPersist {
                        keys: Vec::from_iter(key),
                        ..AfterPersist::default()
                    };
                    self.pending_persists.insert(persist.id, after);
                    out.push(Output::Persist(persist));
                }
                Effect::Answer(call, answer) => self.send_answer(call, answer, out),
                Effect::Push(peer, key, ack) => self.sync.rumors().push(peer, key, Some(ack)),
                Effect::Watch(peer) => self.membership.watch(peer, now.instant),
                Effect::Charge(peer, price) => self.charge(now, peer, price),
                Effect::Output(output) => out.push(output),
            }
        }
        result
    }

    /// Brings the layout and the members' zones and drains up to date, and does the repair work
    /// that is due.
    pub(super) fn place_blocks(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        if self.zoned_layout != self.placement.fingerprint() {
            self.zoned_layout = self.placement.fingerprint();
            self.membership.zones.clear();
            self.membership.draining.clear();
            // No node is drained while all of them keep everything.
            let allows_drains = self.placement.settings().copies.number().is_some();
            for (id, offer) in &self.placement.layout().offers {
                if let Some(zone) = &offer.zone {
                    self.membership.zones.insert(*id, zone.clone());
                }
                if offer.draining && allows_drains {
                    self.membership.draining.insert(*id);
                }
            }
        }

        let has_founded_log = self.has_founded_log();
        self.with_placement(now, out, |placement, cx| {
            placement.advance_pushes(cx)?;
            placement.check_capacity(cx, has_founded_log)?;
            placement.repair(cx)
        })
    }

    /// Returns whether this node belongs to a log, and has founded it or is one of the network's
    /// first voters. A log that it is leaving does not count.
    fn has_founded_log(&self) -> bool {
        let Some(founding) = self.log.founding().filter(|_| !self.log.is_joining()) else {
            return false;
        };
        let is_first_voter = self
            .credentials
            .as_ref()
            .is_some_and(|credentials| credentials.node.first_voters.contains(&self.id()));
        founding.founder == self.id() || is_first_voter
    }

    /// Counts a peer's acks, and replies to the writes that now have enough copies.
    pub(super) fn on_acks(&mut self, from: NodeId, acks: Acks, out: &mut Outbox) {
        if self.membership.trusts(from) {
            for ack in &acks.acks {
                self.placement.on_ack(*ack, out);
            }
        }

        // All nodes of a guest share one account, so together they count as one copy.
        let account = if is_planted(Bug::GuestCountedTwice) {
            from
        } else {
            self.membership.account(from)
        };
        for ack in acks.acks {
            for (call, written) in self.copies.on_ack(account, ack) {
                out.push(Output::Reply(call, Reply::Write(Ok(written))));
            }
        }
    }

    /// Handles the end of one call in a client's search for holders, and replies after the last
    /// call. `holder` is the member that was asked, if it has said yes.
    pub(super) fn on_search_answer(
        &mut self,
        call: ClientCall,
        holder: Option<NodeId>,
        out: &mut Outbox,
    ) {
        let Some(mut search) = self.searches.remove(&call) else {
            return;
        };
        if let Some(member) = holder.and_then(|id| self.membership.member(id)) {
            search.result.holders.push(member.clone());
        }
        search.open_calls -= 1;

        if search.open_calls > 0 {
            self.searches.insert(call, search);
        } else {
            search
                .result
                .holders
                .sort_unstable_by_key(|holder| holder.id);
            out.push(Output::Reply(call, Reply::Holders(Some(search.result))));
        }
    }

    /// Passes the results of a transfer to the part that has started it: an ordered write that
    /// stores its own piece, the queue of shards, or the queue of wanted blocks.
    pub(super) fn on_fetched(
        &mut self,
        now: Now,
        transfer: TransferId,
        results: Vec<(ContentHash, Result<(), FetchError>)>,
        out: &mut Outbox,
    ) {
        let has_fetched_any = results.iter().any(|(_, result)| result.is_ok());

        if self.writes.on_stored(self.id(), transfer, has_fetched_any) {
            return;
        }
        let was_for_shard = self
            .placement
            .on_shard_fetched(transfer, has_fetched_any, now.instant);
        if was_for_shard {
            return;
        }

        let Some(holder) = self.transfers.holder(transfer) else {
            return;
        };
        let is_holder_silent = results
            .iter()
            .any(|(_, result)| *result == Err(FetchError::Unreachable));
        for (hash, result) in results {
            match result {
                Ok(()) => self.on_block_fetched(now, hash, out),
                Err(error) => {
                    self.report_failed_fetch(holder, hash, error, out);
                    self.transfers.on_failed(transfer, hash, now.instant);
                }
            }
        }
        self.transfers.on_ended(transfer, now.instant);

        // If transfers make progress and the store lists more missing blocks, the next page of that
        // list is read at once.
        if has_fetched_any && self.refill_after.is_some() {
            self.next_refill = now.instant;
        }
        if is_holder_silent {
            self.on_unreached(now, holder, out);
        }
    }

    /// Handles a wanted block that a transfer has stored.
    fn on_block_fetched(&mut self, now: Now, hash: ContentHash, out: &mut Outbox) {
        // Several transfers may fetch one block. Only the first that reports it is counted.
        if self.transfers.wants(hash) {
            self.counters.blocks_fetched += 1;
        }
        self.on_block_stored(hash, out);
        self.placement.on_fetched(now.instant, &self.records, hash);
    }

    /// Counts a failed fetch, and reports the holder if it has sent wrong or truncated bytes.
    fn report_failed_fetch(
        &mut self,
        holder: NodeId,
        hash: ContentHash,
        error: FetchError,
        out: &mut Outbox,
    ) {
        self.counters.fetches_failed += 1;
        match error {
            FetchError::WrongBytes => {
                let details = format!("the download of {hash} is corrupt");
                self.report_misbehaviour(holder, Misbehaviour::WrongBytes, details, out);
            }
            FetchError::ShortBody => {
                let details = format!("the download of {hash} is truncated");
                self.report_misbehaviour(holder, Misbehaviour::ShortBody, details, out);
            }
            FetchError::Absent | FetchError::Unreachable | FetchError::Busy | FetchError::Local => {
            }
        }
    }

    /// Wakes the acks and the readers that wait for a block which is now stored here.
    pub(super) fn on_block_stored(&mut self, hash: ContentHash, out: &mut Outbox) {
        self.owed.on_block(hash);
        for call in self.transfers.drop_want(hash) {
            out.push(Output::Reply(call, Reply::Want(Ok(()))));
        }
    }

    /// Fetches a block for which a reader waits. The reply comes at once if the block is already
    /// here, or cannot be fetched.
    pub(super) fn on_want(
        &mut self,
        now: Now,
        call: ClientCall,
        missing: Missing,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if self.records.holds(missing.hash)? {
            out.push(Output::Reply(call, Reply::Want(Ok(()))));
            return Ok(());
        }

        let can_fetch = !self.leaving && self.membership.live_count() > 0;
        if can_fetch && let Some(writer) = self.records.writer_of(&missing)? {
            let is_queued = self.want_for_reader(now, call, missing, writer);
            if is_queued {
                return Ok(());
            }
        }
        out.push(Output::Reply(call, Reply::Want(Err(NoHolder))));
        Ok(())
    }

    /// Queues the fetch of a block for a reader. Returns false if too many readers wait.
    fn want_for_reader(
        &mut self,
        now: Now,
        call: ClientCall,
        missing: Missing,
        writer: NodeId,
    ) -> bool {
        let Some(mut candidates) = self.likely_holders(missing.hash, missing.size) else {
            // Every node keeps every block, so the copy does not become cache.
            return self
                .transfers
                .want(missing, &[writer], Some(call), now.instant);
        };
        candidates.push(writer);
        // The queue expects the likeliest holder last.
        candidates.reverse();
        self.transfers
            .want_as_cache(missing, &candidates, call, now.instant)
    }

    /// Begins a search for the nodes that hold the content of a blob, by asking up to [`MAX_ASKED`]
    /// random members.
    pub(super) fn on_holders(
        &mut self,
        call: ClientCall,
        blob: BlobId,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        // The record is read from the disk, because this node does not reveal its own writes before
        // they are durable.
        let key = self.records.key(blob);
        let record = self.records.store().record(key)?.unwrap_or_default();
        let winner = record.winner();
        let payload = winner.and_then(|winner| winner.content.payload());
        let (Some(winner), Some(payload)) = (winner, payload) else {
            out.push(Output::Reply(call, Reply::Holders(None)));
            return Ok(());
        };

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
        let mut holders = Vec::new();
        if self.holds(&question)? {
            holders.push(self.membership.me().clone());
        }
        let peers = self.membership.pick_some(MAX_ASKED, &[], &mut self.rng);
        let result = Holders {
            version: winner.id(),
            holders,
            asked: peers.len(),
            members: self.membership.met_count() + 1,
        };
        if peers.is_empty() {
            out.push(Output::Reply(call, Reply::Holders(Some(result))));
            return Ok(());
        }

        let open_calls = peers.len();
        self.searches
            .insert(call, HolderSearch { result, open_calls });
        for peer in peers {
            if let Some(target) = self.membership.target(peer) {
                let request = Request::Holds(question.clone());
                self.call(target, request, Purpose::Holds(peer, call), out);
            }
        }
        Ok(())
    }

    /// Returns whether this node counts as a holder of some content.
    ///
    /// For a single block, the node must have a piece of it. For content of several blocks, it must
    /// have a piece of at least one block, and of every block for which it is a replica.
    pub(super) fn holds(&self, question: &Holds) -> Result<bool, StoreError> {
        // A piece is a whole copy or a shard. `list` names the blob if its content has several
        // blocks.
        let Some(blob) = question.list else {
            return self.has_piece_of(question.hash);
        };
        let record = self.records.record(self.records.key(blob))?;
        let Some(payload) = record
            .payloads()
            .find(|payload| payload.hash == question.hash)
        else {
            return Ok(false);
        };

        let mut has_any = false;
        for block in payload.blocks() {
            if self.has_piece_of(block.hash)? {
                has_any = true;
            } else if self.placement.is_replica(self.id(), block.hash, block.size) {
                return Ok(false);
            }
        }
        Ok(has_any)
    }

    /// Returns whether this node has a whole copy or a shard of a block.
    fn has_piece_of(&self, hash: ContentHash) -> Result<bool, StoreError> {
        Ok(self.records.holds(hash)? || !self.records.store().shards(hash)?.is_empty())
    }

    /// Queues the next page of the store's missing blocks for fetching, if that is due and the
    /// queue runs low.
    pub(super) fn refill_wants(&mut self, now: Now) -> Result<(), StoreError> {
        if now.instant < self.next_refill {
            return Ok(());
        }
        self.next_refill = now.instant + REFILL_INTERVAL;
        // If the node does not keep everything, repair rounds find what it lacks.
        if !self.keeps_everything() || !self.transfers.is_short(now.instant) {
            return Ok(());
        }

        let page = self
            .records
            .store()
            .missing(self.refill_after, REFILL_PAGE)?;
        let is_last_page = page.len() < REFILL_PAGE;
        self.refill_after = if is_last_page {
            None
        } else {
            page.last().map(|missing| missing.hash)
        };

        for missing in page {
            // Skip blocks that exceed their owner's quota, and those that are queued already.
            // Queuing one again would end the pause that it is in while its holders are away.
            if self.transfers.wants(missing.hash)
                || self.exceeds_quota(missing.key, 0)
                || self
                    .placement
                    .expects_push(self.records.store(), missing.hash)
            {
                continue;
            }
            let writer = self.records.writer_of(&missing)?;
            self.transfers
                .want(missing, writer.as_slice(), None, now.instant);
        }
        Ok(())
    }

    /// Returns whether a record belongs to a guest that is over its quota, counting `extra_bytes`
    /// that are not on the disk yet.
    fn exceeds_quota(&self, key: RecordKey, extra_bytes: u64) -> bool {
        self.placement
            .is_over_quota(&self.membership, self.records.store(), key, extra_bytes)
    }

    /// Chooses a holder for each wanted block that is due, and starts its transfer.
    pub(super) fn start_transfers(&mut self, now: Now, out: &mut Outbox) -> Result<(), StoreError> {
        for transfer in self.transfers.take_hurried() {
            out.push(Output::Hurry(transfer));
        }
        while let Some(missing) = self.transfers.due(now.instant) {
            let hash = missing.hash;
            match self.transfers.choose(hash, &self.membership, &mut self.rng) {
                // The fetch waits until another transfer ends.
                Choice::AllBusy => self.transfers.block(hash),
                Choice::Nobody => self.on_no_holder(now, hash, out)?,
                Choice::Holder(holder) => self.start_transfer(now, &missing, holder, out)?,
            }
        }
        Ok(())
    }

    /// Starts to fetch a block from `holder`, unless the block is no longer needed.
    fn start_transfer(
        &mut self,
        now: Now,
        missing: &Missing,
        holder: NodeId,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let hash = missing.hash;
        if self.records.writer_of(missing)?.is_none() {
            // The version that named the block has been replaced meanwhile.
            reply_no_holder(self.transfers.drop_want(hash), out);
            return Ok(());
        }

        match self
            .transfers
            .start(hash, holder, &self.membership, now.instant)
        {
            Some(mut fetch) => {
                fetch.shard_holders = self
                    .placement
                    .shard_holders(&self.membership, missing.block());
                self.counters.fetches += 1;
                out.push(Output::Fetch(fetch));
            }
            // The transfer could not start, so the fetch waits until another one ends.
            None => self.transfers.block(hash),
        }
        Ok(())
    }

    /// Handles a wanted block for which no node is left to ask. The readers that wait for it get
    /// their replies.
    fn on_no_holder(
        &mut self,
        now: Now,
        hash: ContentHash,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        // A node that stores only its share of the blocks gives the fetch up. A node that stores
        // every block pauses the fetch, and tries again later.
        if !self.keeps_everything() {
            // A repair round wants the block again if this node still has to keep it.
            self.placement.on_no_holder(now.instant, hash);
            reply_no_holder(self.transfers.drop_want(hash), out);
            return Ok(());
        }
        if self.records.holds(hash)? {
            // The bytes have come without a transfer: a suspect copy has passed its check, or a
            // client has sent them again.
            self.on_block_stored(hash, out);
            return Ok(());
        }

        out.push(Output::Event(Event::NoHolder(hash)));
        reply_no_holder(self.transfers.pause(hash, now.instant), out);

        // A guest can name another owner's block with a false size, under which no node has it. So
        // the next attempt may use the size from another record.
        if self.is_closed_network() && !is_planted(Bug::FirstSizeKept) {
            let alternative =
                self.with_placement(now, out, |placement, cx| placement.pick_reference(cx, hash))?;
            if let Some(missing) = alternative {
                self.transfers.try_next(missing);
            }
        }
        Ok(())
    }

    /// Sends the acks that peers have asked for, and whose records and blocks are now durable here.
    pub(super) fn send_acks(&mut self, out: &mut Outbox) -> Result<(), StoreError> {
        for (peer, acks) in self.take_ready_acks()? {
            let Some(target) = self.membership.target(peer) else {
                continue;
            };
            for page in acks.chunks(MAX_ACKS) {
                let request = Request::Acks(Acks {
                    acks: page.to_vec(),
                });
                self.call(target.clone(), request, Purpose::Acks(peer), out);
            }
        }
        Ok(())
    }

    /// Removes the owed acks whose records and blocks are durable, and returns them by recipient.
    /// An ack for a version that this node does not have is dropped.
    ///
    /// An ack tells a peer that this node has stored a version. Acks that are not ready stay owed.
    fn take_ready_acks(&mut self) -> Result<BTreeMap<NodeId, Vec<Ack>>, StoreError> {
        let mut ready: BTreeMap<NodeId, Vec<Ack>> = BTreeMap::new();
        for key in self.owed.take_due() {
            let owed = self.owed.take(key);
            if owed.is_empty() {
                continue;
            }
            let record = self.records.record(key)?;
            for (ack, peer) in owed {
                let Some(version) = record.version_or_successor(ack.version) else {
                    continue;
                };
                let block = ack.block_of(version);
                let has_block = match block {
                    Some(block) => {
                        self.records.keeps(block.hash)? || is_planted(Bug::AckWithoutBlock)
                    }
                    None => true,
                };

                if has_block && !self.records.is_pending(key) {
                    ready.entry(peer).or_default().push(ack);
                } else {
                    self.owed.owe(key, ack, peer);
                    if let Some(block) = block {
                        self.owed.await_block(key, block.hash);
                    }
                }
            }
        }
        Ok(ready)
    }

    /// Asks further peers to store and acknowledge the writes whose clients still wait for copies.
    /// Clients whose timeouts have passed get their replies.
    pub(super) fn request_more_copies(
        &mut self,
        now: Now,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        self.end_copy_waits(now.instant, out);
        for write in self.copies.due(now.instant) {
            let replicas = self
                .placement
                .receivers(&self.membership, &self.records, write.ack)?;
            let peers = match replicas {
                Some(mut replicas) => {
                    replicas.retain(|replica| !write.asked.contains(replica));
                    replicas
                }
                // Any peer will do.
                None => self
                    .membership
                    .pick_some(write.count, &write.asked, &mut self.rng),
            };
            for peer in &peers {
                self.sync.rumors().push(*peer, write.key, Some(write.ack));
            }
            self.copies.on_asked(write.call, &peers);
        }
        Ok(())
    }

    /// Queues the fetches of those blocks in the updated records that this node has to keep. `from`
    /// is the peer that has sent the records.
    pub(super) fn want_blocks(
        &mut self,
        now: Now,
        from: NodeId,
        updates: &[RecordUpdate],
        via: Via,
    ) -> Result<(), StoreError> {
        // For the quota, sum each owner's bytes in these updates, which the disk has not counted
        // yet. The sums may be too large, so skipped blocks are considered again when the disk has
        // the records.
        let mut uncounted = BTreeMap::<_, u64>::new();
        for update in updates {
            let key = update.key;
            for version in update.new.versions() {
                for block in version.content.blocks() {
                    let bytes = uncounted.entry(key.blob.owner()).or_default();
                    *bytes = bytes.saturating_add(block.size);
                    if !self.exceeds_quota(key, *bytes)
                        && self.should_fetch_now(key, &update.new, block, via)?
                    {
                        // The queue tries the last candidate first: the peer, and then the
                        // version's writer.
                        let candidates = [version.writer, from];
                        // Only the single block of a write is pushed. If this node had to ask for
                        // the record, the push is long over.
                        let is_only_block = version.content.blocks().nth(1).is_none();
                        let is_unrequested = matches!(via, Via::Rumor | Via::Shown | Via::Given);
                        let may_be_pushed = is_only_block && is_unrequested;
                        self.want_block(now, Missing::new(block, key), candidates, may_be_pushed);
                    }
                }
            }
        }
        Ok(())
    }

    /// Queues the fetch of a block from `holders`. If the block `may_be_pushed`, the fetch may
    /// first wait a moment for that push.
    fn want_block(
        &mut self,
        now: Now,
        missing: Missing,
        holders: [NodeId; 2],
        may_be_pushed: bool,
    ) {
        let members = &self.membership;
        let is_awaited = may_be_pushed
            && self
                .placement
                .delay_fetch_for_push(members, missing.clone(), holders, now.instant);
        if !is_awaited {
            let waiter = None;
            self.transfers.want(missing, &holders, waiter, now.instant);
        }
    }

    /// Returns whether to fetch a block of a record that has just arrived. `via` says how the
    /// record came.
    fn should_fetch_now(
        &self,
        key: RecordKey,
        record: &Record,
        block: Block,
        via: Via,
    ) -> Result<bool, StoreError> {
        // A new node, which gets its records as a snapshot, leaves its share of the blocks to the
        // repair rounds. They know the holders and respect the rate limit.
        if via == Via::Snapshot && !self.keeps_everything() {
            return Ok(false);
        }
        if !self.placement.is_replica(self.id(), block.hash, block.size) {
            return Ok(false);
        }
        // A block that is about to be split into shards needs no further whole copies.
        if self.placement.will_code(key, record, block.size) {
            return Ok(false);
        }
        // A snapshot names more blocks than the queue can hold. `refill_wants` finds the rest
        // later.
        if via == Via::Snapshot && self.transfers.count() >= MAX_WANTS {
            return Ok(false);
        }
        Ok(!self.records.store().is_being_pushed(block.hash) && !self.records.holds(block.hash)?)
    }
}
