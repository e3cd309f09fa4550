//! Makes the bucket events of a slot. This is the transactional outbox pattern (proposal 0064).
//!
//! 1. The events of a slot are records in that same slot. So a write and its events are decided
//!    together or not at all.
//! 2. A write makes one event for each webhook, however many of its rules cover it.

use std::collections::BTreeMap;

use rand::RngExt;
use uuid::Uuid;

use super::Judge;
use crate::log::outcome::{Outcome, RequestId, Verdict};
use crate::model::bucket::BucketConfig;
use crate::model::bucket::events::{BucketEvent, EventKind, MAX_EVENT_RULES};
use crate::model::condition::Cause;
use crate::model::ids::BlobId;
use crate::model::object::edit::{Action, Annotation};
use crate::model::owner::OwnerId;
use crate::model::owner::system::{EventBatch, SystemRecord};
use crate::model::record::{Record, json};
use crate::model::time::WallTime;
use crate::model::version::{Content, Version};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::WriteRequest;
use crate::writes::Context;

/// The events of the slot so far.
#[derive(Default)]
pub(super) struct EventOutbox {
    by_webhook: BTreeMap<(OwnerId, String), Vec<BucketEvent>>,
    /// Their bytes of JSON.
    bytes: usize,
}

impl EventOutbox {
    /// The most outcomes that they need after one more request.
    pub(super) fn most_outcomes(&self) -> usize {
        self.by_webhook.len() + MAX_EVENT_RULES
    }

    /// What they count towards the budget of the slot. The factor keeps each batch far below the
    /// limit of a record.
    pub(super) fn weight(&self) -> usize {
        2 * self.bytes
    }

    /// Adds the events of a request that has made these versions.
    pub(super) fn add(
        &mut self,
        (owner, bucket, key): (OwnerId, &str, &str),
        config: &BucketConfig,
        request: &WriteRequest,
        made: &BTreeMap<BlobId, Version>,
        time: WallTime,
    ) {
        let is_suspended = config
            .import
            .as_ref()
            .is_some_and(|import| import.is_running && !import.had_events);
        let Some(kind) = kind_of(request, config)
            .filter(|_| !is_suspended && !matches!(request.cause, Some(Cause::Import(_))))
        else {
            return;
        };
        let covering = config.events.iter().filter(|rule| rule.covers(kind, key));
        for (webhook, rule) in
            BTreeMap::from_iter(covering.rev().map(|rule| (rule.webhook_name(), rule)))
        {
            let (version, payload) =
                if let Some(Action::Destroy(id)) = request.edit.as_ref().map(|edit| &edit.action) {
                    (Some(*id), None)
                } else {
                    // The other versions are those that the write has replaced.
                    let marker = made.values().find(|version| version.content.is_marker());
                    let subject = marker
                        .or(made.get(&request.id.blob))
                        .or(made.values().next())
                        .map(|version| &version.content);
                    (
                        subject.and_then(Content::version_id),
                        subject.and_then(Content::payload),
                    )
                };
            let event = BucketEvent {
                kind,
                time,
                rule: rule.id.clone(),
                is_minio_style: rule.webhook.starts_with("arn:minio:"),
                bucket: bucket.to_owned(),
                key: key.to_owned(),
                version: config.versioning.and(version),
                content: payload.map(|payload| {
                    (
                        payload.size,
                        payload.entity_tag(),
                        payload.media_type.clone(),
                    )
                }),
            };
            self.bytes += json::size(&event);
            let events = self
                .by_webhook
                .entry((owner, webhook.to_owned()))
                .or_default();
            if is_planted(Bug::EventOverwritten) {
                events.clear();
            }
            events.push(event);
        }
    }
}

impl Judge {
    /// The outcomes that store the events of the slot; `None` if no version can be made.
    pub(super) fn event_batches(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Option<Vec<Outcome>> {
        let position = (
            self.log.timeline().unwrap_or_default(),
            cx.log.decided() + 1,
        );
        let mut outcomes = Vec::new();
        for ((owner, webhook), events) in std::mem::take(&mut self.events.by_webhook) {
            let batch = EventBatch {
                webhook,
                position,
                id: Uuid::from_bytes(cx.rng.random()),
                events,
            };
            let request = RequestId {
                blob: batch.blob(owner),
                name: batch.id,
            };
            let mut version = self
                .new_version(
                    cx,
                    Content::System(SystemRecord::Events(batch).into()),
                    &Record::default(),
                )
                .ok()?;
            if let Some(credentials) = cx.credentials {
                credentials.sign_version(request.blob, &mut version);
            }
            outcomes.push(Outcome {
                request,
                requester: cx.me(),
                verdict: Verdict::Written {
                    version: Box::new(version),
                    replaced: false,
                },
            });
        }
        Some(outcomes)
    }
}

/// What happens if the request succeeds; `None` if S3 has no event for it.
fn kind_of(request: &WriteRequest, config: &BucketConfig) -> Option<EventKind> {
    let removal = |adds_marker| match (request.cause == Some(Cause::Lifecycle), adds_marker) {
        (false, false) => EventKind::Delete,
        (false, true) => EventKind::Marker,
        (true, false) => EventKind::Expiry,
        (true, true) => EventKind::ExpiryMarker,
    };
    let Some(edit) = &request.edit else {
        return Some(match request.content.payload() {
            None => removal(config.versioning.is_some()),
            Some(_) if request.cause == Some(Cause::Copy) => EventKind::Copy,
            Some(_) if request.cause == Some(Cause::Form) => EventKind::Post,
            Some(payload) if payload.upload().is_some() => EventKind::Completion,
            Some(_) => EventKind::Put,
        });
    };
    match &edit.action {
        Action::Mark | Action::ImportMarker(_) => Some(removal(true)),
        Action::Destroy(_) => Some(removal(false)),
        Action::Revert(_) => Some(EventKind::Copy),
        Action::Annotate {
            annotation: Annotation::Tags(tags),
            ..
        } if tags.0.is_empty() => Some(EventKind::TagsDeleted),
        Action::Annotate {
            annotation: Annotation::Tags(_),
            ..
        } => Some(EventKind::TagsPut),
        Action::Annotate {
            annotation: Annotation::Acl(_),
            ..
        } => Some(EventKind::Acl),
        Action::Annotate { .. } | Action::Resolve(_) => None,
    }
}
