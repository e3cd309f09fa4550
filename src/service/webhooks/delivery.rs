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
/// About how many events a round sends. A node that dies causes at most so many duplicates.
const PAGE: usize = 512;
/// After this time a round begins no further request, so that a slow receiver cannot delay the
/// check for an overflow.
const LONGEST_ROUND: Duration = Duration::from_secs(10);
/// Most requests to one webhook at once. A round also ends after so many failures.
const REQUESTS_AT_ONCE: usize = 8;

/// The queue of one webhook.
struct EventQueue<'a, P> {
    service: &'a Service,
    post: &'a P,
    name: String,
    /// The events of the oldest batches that the receiver has accepted, by batch and index.
    accepted: RefCell<BTreeSet<(Uuid, usize)>>,
}

/// Runs the job. `post` sends a message, and says why if the receiver has not accepted it.
pub async fn deliver_events(
    service: Service,
    post: impl AsyncFn(WebhookMessage) -> Result<(), String>,
) {
    let mut names = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        // The store logs its own errors.
        for name in service
            .store
            .event_queues(service.buckets.owner)
            .unwrap_or_default()
        {
            if names.insert(name.clone()) {
                running.push(
                    EventQueue {
                        service: &service,
                        post: &post,
                        name,
                        accepted: RefCell::default(),
                    }
                    .drain(),
                );
            }
        }
        tokio::select! {
            Some(name) = running.next() => {
                names.remove(&name);
            }
            () = sleep(INTERVAL) => {}
        }
    }
}

impl<P: AsyncFn(WebhookMessage) -> Result<(), String>> EventQueue<'_, P> {
    /// Returns the name of the webhook when its queue is empty.
    async fn drain(self) -> String {
        let mut pause = INTERVAL;
        loop {
            match self.round().await {
                Ok(true) => pause = INTERVAL,
                Ok(false) => pause = LONGEST_PAUSE.min(2 * pause),
                Err(error) => {
                    tracing::debug!(
                        webhook = self.name,
                        "events are postponed: {}",
                        error.describe().2
                    );
                    pause = LONGEST_PAUSE.min(2 * pause);
                }
            }
            let waiting = self.waiting().unwrap_or_default();
            if pause > INTERVAL || waiting < PAGE as u64 {
                sleep(pause).await;
            }
            if waiting == 0 {
                return self.name;
            }
        }
    }

    fn waiting(&self) -> Result<u64, Error> {
        Ok(self
            .service
            .store
            .waiting_events(self.service.buckets.owner, &self.name)?)
    }

    fn oldest(&self, enough: usize) -> Result<Vec<EventBatch>, Error> {
        Ok(self
            .service
            .store
            .event_batches(self.service.buckets.owner, &self.name, enough)?)
    }

    /// Sends the oldest events. Returns whether the next round may follow at once.
    async fn round(&self) -> Result<bool, Error> {
        let Self { service, name, .. } = self;
        service.settings.joining.check(Duty::Jobs)?;
        if !service.is_in_charge(&format!("webhook {name}")).await? {
            return Ok(false);
        }
        let seen = self.oldest(PAGE)?.last().map(|batch| batch.position);
        service.barriers.pass().await?;
        let webhook = service.owner_settings()?.webhooks.remove(name);
        if let Some(webhook) = &webhook {
            self.drop_overflow(webhook).await?;
        }
        let mut batches = self.oldest(PAGE)?;
        batches.retain(|batch| Some(batch.position) <= seen);
        let Some(webhook) = webhook else {
            tracing::warn!(
                webhook = name,
                events = count(&batches),
                "dropping the events of a webhook that was removed"
            );
            return self.delete(&batches).await.map(|()| true);
        };
        if batches.is_empty() {
            return Ok(true);
        }
        let ids = BTreeSet::from_iter(batches.iter().map(|batch| batch.id));
        self.accepted
            .borrow_mut()
            .retain(|(id, _)| ids.contains(id));
        let error = self.send(&webhook, &batches).await;
        if error != webhook.error {
            error.as_ref().inspect(|error| {
                tracing::warn!(
                    webhook = name,
                    error,
                    "cannot deliver events; they wait, and are sent again"
                )
            });
            service
                .change_webhook(name, |webhook| webhook.error.clone_from(&error))
                .await?;
        }
        batches.retain(|batch| {
            (0..batch.events.len()).all(|index| self.accepted.borrow().contains(&(batch.id, index)))
        });
        self.delete(&batches).await?;
        Ok(error.is_none() || !batches.is_empty())
    }

    /// Sends the events that the receiver has not accepted yet. Returns one of the failures, if
    /// there are any.
    async fn send(&self, webhook: &Webhook, batches: &[EventBatch]) -> Option<String> {
        let end = Instant::now() + LONGEST_ROUND;
        let errors = &RefCell::new(Vec::new());
        let send_in_order = async |events: Vec<(&EventBatch, usize)>| {
            for (batch, index) in events {
                if errors.borrow().len() >= REQUESTS_AT_ONCE || Instant::now() > end {
                    return;
                }
                match (self.post)(WebhookMessage::new(
                    webhook,
                    self.service.buckets.owner,
                    batch,
                    index,
                    self.service.now(),
                ))
                .await
                {
                    Ok(()) => _ = self.accepted.borrow_mut().insert((batch.id, index)),
                    Err(error) => return errors.borrow_mut().push(error),
                }
            }
        };
        stream::iter(self.unsent_by_key(batches))
            .for_each_concurrent(REQUESTS_AT_ONCE, send_in_order)
            .await;
        errors.take().into_iter().min()
    }

    /// The key that has waited longest comes first.
    fn unsent_by_key<'b>(&self, batches: &'b [EventBatch]) -> Vec<Vec<(&'b EventBatch, usize)>> {
        let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for batch in batches {
            for (index, event) in batch
                .events
                .iter()
                .enumerate()
                .filter(|(index, _)| !self.accepted.borrow().contains(&(batch.id, *index)))
            {
                by_key
                    .entry((&event.bucket, &event.key))
                    .or_default()
                    .push((batch, index));
            }
        }
        let mut keys = Vec::from_iter(by_key.into_values());
        keys.sort_by_key(|events| {
            events
                .first()
                .map(|(batch, index)| (batch.position, *index))
        });
        keys
    }

    /// Drops the oldest events, as many as wait beyond the limit now.
    async fn drop_overflow(&self, webhook: &Webhook) -> Result<(), Error> {
        let mut excess = usize::try_from(self.waiting()?.saturating_sub(webhook.max_waiting))
            .unwrap_or(usize::MAX);
        while excess > 0 {
            let batches = self.oldest(excess.min(PAGE))?;
            let events = count(&batches);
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

    async fn delete(&self, batches: &[EventBatch]) -> Result<(), Error> {
        let delete = async |batch: &EventBatch| match self
            .service
            .blobs
            .delete(
                &Principal::Admin,
                batch.blob(self.service.buckets.owner),
                &WriteOptions::default(),
            )
            .await
        {
            Ok(_) | Err(Error::Deleted(_) | Error::UnknownBlob) => Ok(()),
            Err(error) => Err(error),
        };
        try_join_all(batches.iter().map(delete)).await.map(drop)
    }
}

fn count(batches: &[EventBatch]) -> usize {
    batches.iter().map(|batch| batch.events.len()).sum()
}
