//! The background job that delivers bucket events. For each webhook, one live node is in charge.
//!
//! 1. An event is sent only when the receiver has accepted all earlier events of its key. So the
//!    first deliveries of a key are in order, even while two nodes believe that they are in charge.
//! 2. Gossip may bring a batch before an earlier one. So a node sends only up to a batch that it
//!    has seen before a read barrier, and reads the queue again after that.
//! 3. A batch is deleted only after the receiver has accepted all its events, or after they were
//!    counted as dropped.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use gossip_cdn_protocol::model::owner::system::{EventBatch, Webhook};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::WebhookMessage;
use crate::auth::Principal;
use crate::blobs::WriteOptions;
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// How often a node looks for events.
const INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a failure doubles up to this.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// About how many events a round sends. A node that dies causes at most this many duplicates.
const PAGE: usize = 512;
/// After this time a round begins no further request, so that a slow receiver cannot delay the
/// check for an overflow.
const LONGEST_ROUND: Duration = Duration::from_secs(10);
/// The maximum number of concurrent requests to one webhook. A round also ends after this many
/// failures.
const REQUESTS_AT_ONCE: usize = 8;

/// The queue of one webhook.
struct EventQueue<'a, P> {
    service: &'a Service,
    /// Sends one message to the receiver.
    post: &'a P,
    /// The name of the webhook.
    name: String,
    /// The events of the oldest batches that the receiver has accepted, by batch and index.
    accepted: RefCell<BTreeSet<(Uuid, usize)>>,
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
                    name,
                    accepted: RefCell::default(),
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
    /// Runs rounds until the queue is empty, with exponential backoff after a round without
    /// progress. Then returns the name of the webhook.
    async fn drain(self) -> String {
        let mut pause = INTERVAL;
        loop {
            let has_progressed = match self.round().await {
                Ok(has_progressed) => has_progressed,
                Err(error) => {
                    tracing::debug!(
                        webhook = self.name,
                        "events are postponed: {}",
                        error.message()
                    );
                    false
                }
            };
            pause = if has_progressed {
                INTERVAL
            } else {
                LONGEST_PAUSE.min(2 * pause)
            };

            // The pause is skipped only while deliveries succeed and a full page is waiting.
            let waiting = self.waiting_events().unwrap_or_default();
            if !has_progressed || waiting < PAGE as u64 {
                sleep(pause).await;
            }
            if waiting == 0 {
                return self.name;
            }
        }
    }

    /// Returns the number of events in the queue.
    fn waiting_events(&self) -> Result<u64, Error> {
        let owner = self.service.buckets.owner;
        Ok(self.service.store.waiting_events(owner, &self.name)?)
    }

    /// Returns the oldest batches: as many as it takes to have `events` events, or all of them.
    fn oldest_batches(&self, events: usize) -> Result<Vec<EventBatch>, Error> {
        let owner = self.service.buckets.owner;
        Ok(self
            .service
            .store
            .event_batches(owner, &self.name, events)?)
    }

    /// Delivers the oldest events, if this node is in charge of the webhook. Returns `false` if the
    /// next round should back off.
    async fn round(&self) -> Result<bool, Error> {
        let Self { service, name, .. } = self;
        service.settings.joining.check(Duty::Jobs)?;
        if !service.is_in_charge(&format!("webhook {name}")).await? {
            return Ok(false);
        }

        // Events must be sent in order, but gossip may bring a batch before an earlier one. So note
        // the last batch, catch up with the log, and send only the batches up to that one: among
        // those, none can be missing.
        let last_seen = self
            .oldest_batches(PAGE)?
            .last()
            .map(|batch| batch.position);
        service.barriers.pass().await?;
        let webhook = service.owner_settings()?.webhooks.remove(name);
        if let Some(webhook) = &webhook {
            self.drop_overflow(webhook).await?;
        }
        let mut batches = self.oldest_batches(PAGE)?;
        batches.retain(|batch| last_seen.is_some_and(|last| batch.position <= last));

        let Some(webhook) = webhook else {
            tracing::warn!(
                webhook = name,
                events = count_events(&batches),
                "dropping the events of a webhook that was removed"
            );
            self.delete(&batches).await?;
            return Ok(true);
        };
        if batches.is_empty() {
            return Ok(true);
        }
        self.deliver(&webhook, batches).await
    }

    /// Sends the events of `batches`, and deletes the batches that the receiver has fully accepted.
    /// Returns `false` if a request failed and no batch was finished.
    async fn deliver(
        &self,
        webhook: &Webhook,
        mut batches: Vec<EventBatch>,
    ) -> Result<bool, Error> {
        // Forget the accepted events of batches that are gone.
        let ids: BTreeSet<Uuid> = batches.iter().map(|batch| batch.id).collect();
        self.accepted
            .borrow_mut()
            .retain(|(id, _)| ids.contains(id));

        let error = self.send(webhook, &batches).await;
        // The webhook's settings show its latest error, so update them when that changes.
        if error != webhook.error {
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
        }

        batches.retain(|batch| self.is_fully_accepted(batch));
        self.delete(&batches).await?;
        Ok(error.is_none() || !batches.is_empty())
    }

    fn is_accepted(&self, batch: &EventBatch, index: usize) -> bool {
        self.accepted.borrow().contains(&(batch.id, index))
    }

    fn is_fully_accepted(&self, batch: &EventBatch) -> bool {
        (0..batch.events.len()).all(|index| self.is_accepted(batch, index))
    }

    /// Sends the events that the receiver has not accepted yet: those of one key in order, and
    /// those of different keys concurrently. Returns one of the errors, if any request failed.
    async fn send(&self, webhook: &Webhook, batches: &[EventBatch]) -> Option<String> {
        let deadline = Instant::now() + LONGEST_ROUND;
        let errors = RefCell::new(Vec::new());
        stream::iter(self.unsent_by_key(batches))
            .for_each_concurrent(REQUESTS_AT_ONCE, |events| {
                self.send_in_order(webhook, events, deadline, &errors)
            })
            .await;
        // The minimum does not depend on the order in which the requests failed.
        errors.into_inner().into_iter().min()
    }

    /// Sends the events of one key, each given by its batch and its index there. Stops at the first
    /// failure, and adds it to `errors`. Also stops at the deadline, or when the round has too many
    /// errors.
    async fn send_in_order(
        &self,
        webhook: &Webhook,
        events: Vec<(&EventBatch, usize)>,
        deadline: Instant,
        errors: &RefCell<Vec<String>>,
    ) {
        let owner = self.service.buckets.owner;
        for (batch, index) in events {
            if errors.borrow().len() >= REQUESTS_AT_ONCE || Instant::now() > deadline {
                return;
            }
            let message = WebhookMessage::new(webhook, owner, batch, index, self.service.now());
            if let Err(error) = (self.post)(message).await {
                errors.borrow_mut().push(error);
                return;
            }
            self.accepted.borrow_mut().insert((batch.id, index));
        }
    }

    /// Groups the events that the receiver has not accepted by their keys. Each event is given by
    /// its batch and its index there. The key that has waited longest comes first.
    fn unsent_by_key<'b>(&self, batches: &'b [EventBatch]) -> Vec<Vec<(&'b EventBatch, usize)>> {
        let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for batch in batches {
            for (index, event) in batch.events.iter().enumerate() {
                if !self.is_accepted(batch, index) {
                    let key = (&event.bucket, &event.key);
                    by_key.entry(key).or_default().push((batch, index));
                }
            }
        }

        let mut groups: Vec<_> = by_key.into_values().collect();
        groups.sort_by_key(|events| {
            let (first_batch, first_index) = events[0];
            (first_batch.position, first_index)
        });
        groups
    }

    /// If the queue is longer than the webhook's limit, drops its oldest batches, and adds their
    /// events to the webhook's count of dropped events.
    async fn drop_overflow(&self, webhook: &Webhook) -> Result<(), Error> {
        let over_limit = self.waiting_events()?.saturating_sub(webhook.max_waiting);
        let mut excess = usize::try_from(over_limit).unwrap_or(usize::MAX);
        while excess > 0 {
            let batches = self.oldest_batches(excess.min(PAGE))?;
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
            .delete(&Principal::Admin, blob, &options)
            .await
        {
            Ok(_) | Err(Error::Deleted(_) | Error::UnknownBlob) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn count_events(batches: &[EventBatch]) -> usize {
    batches.iter().map(|batch| batch.events.len()).sum()
}
