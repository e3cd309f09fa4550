//! The background job that delivers bucket events. For each webhook, one live node is in charge.
//!
//! 1. An event is sent only when the receiver has accepted all earlier events of its key. So the
//!    first deliveries of a key are in order, even while two nodes believe that they are in charge.
//! 2. Gossip may bring a batch before an earlier one. So a node sends only up to a batch that it
//!    has seen before a read barrier, and reads the queue again after that.
//! 3. A batch is deleted only after the receiver has accepted all its events, or after they were
//!    counted as dropped.
//! 4. A failure that keeps coming soon stops counting against this node. So a key that the receiver
//!    always refuses does not keep the job moving from node to node.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _, TryStreamExt as _};
use gossip_cdn_protocol::model::owner::system::{
    Endpoint, EventBatch, Position, QUEUE_START, Webhook,
};
use tokio::time::{Instant, sleep};

use super::WebhookMessage;
use super::backlog::{Backlog, Event, Held};
use crate::auth::Principal;
use crate::blobs::WriteOptions;
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// How often a node looks for events.
const INTERVAL: Duration = Duration::from_millis(100);
/// How often it looks while whole pages of them wait. The pause lets other jobs run.
const BUSY_INTERVAL: Duration = Duration::from_millis(1);
/// How often it looks while it cannot send them, as when another node is in charge.
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);
/// About how many events a round sends. A node that dies causes at most this many duplicates,
/// besides the events that share a batch with those of a held key.
const PAGE: usize = 512;
/// After this time a round begins no further request, so that a slow receiver cannot delay the
/// check for an overflow.
const LONGEST_ROUND: Duration = Duration::from_secs(10);
/// The maximum number of concurrent requests to one webhook. A round also stops sending after this
/// many failures.
const REQUESTS_AT_ONCE: usize = 8;

/// The queue of one webhook.
struct EventQueue<'a, P> {
    service: &'a Service,
    /// Sends one message to the receiver.
    post: &'a P,
    /// The name of the webhook.
    name: String,
    /// The name under which one node is in charge of it.
    job: String,
    backlog: RefCell<Backlog>,
    /// The error that this node has last written into the webhook's settings.
    reported_error: RefCell<Option<String>>,
}

/// Counts the results of a round's first attempts, or of its retries, and says when to stop.
struct Tally {
    /// No request begins after this time.
    deadline: Instant,
    accepted: Cell<usize>,
    failed: Cell<usize>,
}

impl Tally {
    fn new() -> Self {
        Self {
            deadline: Instant::now() + LONGEST_ROUND,
            accepted: Cell::default(),
            failed: Cell::default(),
        }
    }

    fn should_stop(&self) -> bool {
        self.failed.get() >= REQUESTS_AT_ONCE || Instant::now() > self.deadline
    }
}

/// Runs the job that delivers events, with one concurrent loop for each webhook that has any.
/// `post` sends a message, and returns the reason if the receiver has not accepted it.
pub async fn deliver_events(
    service: Service,
    post: impl AsyncFn(WebhookMessage) -> Result<(), String>,
) {
    let mut active_names = BTreeSet::new();
    let mut active_queues = FuturesUnordered::new();
    loop {
        // The store logs its own errors.
        let names = service.store.event_queues(service.buckets.owner);
        for name in names.unwrap_or_default() {
            if active_names.insert(name.clone()) {
                let queue = EventQueue {
                    service: &service,
                    post: &post,
                    job: format!("webhook {name}"),
                    name,
                    backlog: RefCell::new(Backlog::new(service.buckets.owner)),
                    reported_error: RefCell::default(),
                };
                active_queues.push(queue.drain());
            }
        }
        tokio::select! {
            Some(drained_name) = active_queues.next() => {
                active_names.remove(&drained_name);
            }
            () = sleep(INTERVAL) => {}
        }
    }
}

impl<P: AsyncFn(WebhookMessage) -> Result<(), String>> EventQueue<'_, P> {
    /// Runs rounds until the queue is empty. Then returns the name of the webhook.
    async fn drain(self) -> String {
        loop {
            let pause = self.round().await.unwrap_or_else(|error| {
                let why = error.message();
                tracing::debug!(webhook = self.name, "events are postponed: {why}");
                self.service.assignments.on_failure(&self.job);
                STANDBY_INTERVAL
            });
            let is_empty = self.waiting_events().unwrap_or_default() == 0;
            sleep(pause).await;
            if is_empty {
                return self.name;
            }
        }
    }

    /// Returns the number of events in the queue.
    fn waiting_events(&self) -> Result<u64, Error> {
        let owner = self.service.buckets.owner;
        Ok(self.service.store.waiting_events(owner, &self.name)?)
    }

    /// Returns the batches from a position on: as many as it takes to have `events` events, or all
    /// of them.
    fn batches_from(&self, position: Position, events: usize) -> Result<Vec<EventBatch>, Error> {
        let owner = self.service.buckets.owner;
        let store = &self.service.store;
        Ok(store.event_batches(owner, &self.name, position, events)?)
    }

    /// Delivers a page of events, and tries failed ones again, if this node is in charge of the
    /// webhook. Returns the pause before the next round.
    async fn round(&self) -> Result<Duration, Error> {
        let Self { service, name, .. } = self;
        let cursor = self.backlog.borrow().cursor();
        let seen = self.batches_from(cursor, PAGE)?;
        if seen.is_empty() && self.backlog.borrow().due().is_empty() {
            return Ok(INTERVAL);
        }
        // A node that is still joining stands by. It returns no error, because `drain` would count
        // that as a failure of the job.
        let is_joining = service.settings.joining.check(Duty::Jobs).is_err();
        if is_joining || !service.is_in_charge(&self.job).await? {
            return Ok(STANDBY_INTERVAL);
        }

        // Events must be sent in order, but gossip may bring a batch before an earlier one. So note
        // the last batch, catch up with the log, and send only the batches up to that one: among
        // those, none can be missing.
        let last_seen = seen.last().map(|batch| batch.position);
        service.barriers.pass().await?;
        let Some(webhook) = service.owner_settings()?.webhooks.remove(name) else {
            self.drop_orphans().await?;
            return Ok(INTERVAL);
        };
        self.drop_overflow(&webhook).await?;
        let mut batches = self.batches_from(cursor, PAGE)?;
        batches.retain(|batch| last_seen.is_some_and(|last| batch.position <= last));
        self.deliver(&webhook, &batches).await
    }

    /// Sends the events of `batches`, which begin at the cursor, and those that are due for another
    /// attempt. Returns the pause before the next round.
    async fn deliver(&self, webhook: &Webhook, batches: &[EventBatch]) -> Result<Duration, Error> {
        let endpoint = &self.service.encryption.open_endpoint(webhook)?;
        let first_attempts = self.send(endpoint, batches).await;
        self.report_error(webhook).await?;
        self.delete_accepted(batches).await?;
        self.backlog.borrow_mut().advance(batches);

        // Retries come after `advance`. A successful one moves the cursor back to the skipped
        // events of its key, and `advance` would undo that.
        let retries = self.retry(endpoint).await?;
        let receiver_seems_down = retries.accepted.get() == 0 && retries.should_stop();
        if receiver_seems_down {
            self.backlog.borrow_mut().pause_retries();
        }

        let has_more = count_events(batches) >= PAGE && first_attempts.failed.get() == 0;
        if self.backlog.borrow().holds_too_many_keys() {
            Ok(STANDBY_INTERVAL)
        } else if has_more {
            Ok(BUSY_INTERVAL)
        } else {
            Ok(INTERVAL)
        }
    }

    /// Sends the events of `batches` that are not held up: those of one key in order until one
    /// fails, and those of different keys concurrently.
    async fn send(&self, endpoint: &Endpoint, batches: &[EventBatch]) -> Tally {
        let tally = Tally::new();
        let lists = self.backlog.borrow().sendable_by_key(batches);
        stream::iter(lists)
            .for_each_concurrent(REQUESTS_AT_ONCE, async |events| {
                for event in events {
                    if tally.should_stop() || !self.send_one(endpoint, event, &tally).await {
                        return;
                    }
                }
            })
            .await;
        tally
    }

    /// Tries again to send the failed events whose pause has ended, at most a page of them.
    async fn retry(&self, endpoint: &Endpoint) -> Result<Tally, Error> {
        let tally = Tally::new();
        let due: Vec<Held> = {
            let backlog = self.backlog.borrow();
            backlog.due().into_iter().take(PAGE).cloned().collect()
        };
        stream::iter(due.iter().map(Ok))
            .try_for_each_concurrent(REQUESTS_AT_ONCE, async |held| {
                if tally.should_stop() {
                    return Ok(());
                }
                let record = self.service.store.blob(held.blob)?;
                if let Some(batch) = record.as_ref().and_then(EventBatch::of) {
                    self.send_one(endpoint, (batch, held.index), &tally).await;
                } else {
                    // The batch was deleted meanwhile, so nothing is left to send.
                    self.backlog.borrow_mut().on_gone(held);
                }
                Ok::<_, Error>(())
            })
            .await?;
        Ok(tally)
    }

    /// Sends one event, and records the result. Returns whether the receiver has accepted it.
    async fn send_one(&self, endpoint: &Endpoint, event: Event<'_>, tally: &Tally) -> bool {
        let (batch, index) = event;
        let owner = self.service.buckets.owner;
        let decrypted = self.service.encryption.decrypt_event(&batch.events[index]);
        let message = WebhookMessage::new(endpoint, owner, &decrypted, event, self.service.now());
        match (self.post)(message).await {
            Ok(()) => {
                self.backlog.borrow_mut().on_accepted(event);
                self.service.assignments.on_success(&self.job);
                tally.accepted.update(|count| count + 1);
                true
            }
            Err(error) => {
                let is_new = self.backlog.borrow_mut().on_failed(event, error);
                // Only a new failure counts against this node's ability to do the job.
                if is_new {
                    self.service.assignments.on_failure(&self.job);
                }
                tally.failed.update(|count| count + 1);
                false
            }
        }
    }

    /// Writes this node's current error into the webhook's settings, or clears the error there.
    async fn report_error(&self, webhook: &Webhook) -> Result<(), Error> {
        let error = self.backlog.borrow().error().map(str::to_owned);
        if error == webhook.error {
            return Ok(());
        }
        // Report each error only once, unless it has been cleared. Otherwise two nodes with
        // different errors would keep overwriting each other's reports.
        let was_reported = error.is_some() && error == *self.reported_error.borrow();
        if was_reported && webhook.error.is_some() {
            return Ok(());
        }
        if let Some(error) = &error {
            tracing::warn!(
                webhook = self.name,
                error,
                "cannot deliver events; they wait, and are sent again"
            );
        }
        self.service
            .change_webhook(&self.name, |webhook| webhook.error.clone_from(&error))
            .await?;
        self.reported_error.replace(error);
        Ok(())
    }

    /// Deletes those of `batches` whose events the receiver has all accepted.
    async fn delete_accepted(&self, batches: &[EventBatch]) -> Result<(), Error> {
        let finished = batches
            .iter()
            .filter(|batch| self.backlog.borrow().is_fully_accepted(batch));
        try_join_all(finished.map(|batch| self.delete_batch(batch))).await?;
        // Forget all batches that have left the queue, also those that another node has deleted.
        if let Some(oldest) = self.batches_from(QUEUE_START, 1)?.first() {
            self.backlog.borrow_mut().forget_before(oldest.position);
        }
        Ok(())
    }

    /// Drops a page of the events of a webhook that was removed.
    async fn drop_orphans(&self) -> Result<(), Error> {
        let batches = self.batches_from(QUEUE_START, PAGE)?;
        tracing::warn!(
            webhook = self.name,
            events = count_events(&batches),
            "dropping the events of a webhook that was removed"
        );
        self.delete(&batches).await?;
        self.backlog
            .replace(Backlog::new(self.service.buckets.owner));
        self.service.assignments.forget(&self.job);
        Ok(())
    }

    /// If the queue is longer than the webhook's limit, drops its oldest batches, and adds their
    /// events to the webhook's count of dropped events.
    async fn drop_overflow(&self, webhook: &Webhook) -> Result<(), Error> {
        let over_limit = self.waiting_events()?.saturating_sub(webhook.max_waiting);
        let mut excess = usize::try_from(over_limit).unwrap_or(usize::MAX);
        while excess > 0 {
            let batches = self.batches_from(QUEUE_START, excess.min(PAGE))?;
            let events = count_events(&batches);
            if events == 0 {
                break;
            }
            self.service
                .change_webhook(&self.name, |webhook| webhook.dropped += events as u64)
                .await?;
            tracing::error!(
                webhook = self.name,
                events,
                "too many events wait for this webhook; dropping the oldest"
            );
            self.delete(&batches).await?;
            excess = excess.saturating_sub(events);
        }
        Ok(())
    }

    /// Deletes the records of these batches, all at once.
    async fn delete(&self, batches: &[EventBatch]) -> Result<(), Error> {
        try_join_all(batches.iter().map(|batch| self.delete_batch(batch))).await?;
        Ok(())
    }

    /// Deletes the record of a batch. Succeeds if it is already gone.
    async fn delete_batch(&self, batch: &EventBatch) -> Result<(), Error> {
        let blob = batch.blob(self.service.buckets.owner);
        let options = WriteOptions::default();
        match self
            .service
            .blobs
            .delete(&Principal::ADMIN, blob, &options)
            .await
        {
            Ok(_) | Err(Error::Deleted(_) | Error::UnknownBlob) => {
                self.backlog.borrow_mut().on_deleted(batch);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

fn count_events(batches: &[EventBatch]) -> usize {
    batches.iter().map(|batch| batch.events.len()).sum()
}
