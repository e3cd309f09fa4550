//! Makes the bucket events of a slot. This is the transactional outbox pattern (proposal 0064).
//!
//! 1. The events of a slot are records in that same slot. So a write and its events are decided
//!    together or not at all.
//! 2. A write makes one event for each webhook, however many of its rules cover it.

use std::collections::BTreeMap;

use rand::RngExt;
use uuid::Uuid;

use super::{Judge, Place, action_of};
use crate::log::outcome::{Outcome, RequestId, Verdict};
use crate::model::bucket::BucketConfig;
use crate::model::bucket::events::{
    BucketEvent, Dialect, EventHeaders, EventKind, MAX_EVENT_RULES, Writer,
};
use crate::model::condition::Cause;
use crate::model::ids::BlobId;
use crate::model::object::edit::{Annotation, EditKind};
use crate::model::object::version_id::ObjectVersionId;
use crate::model::owner::OwnerId;
use crate::model::owner::system::{EventBatch, SystemRecord};
use crate::model::record::{Record, json};
use crate::model::time::WallTime;
use crate::model::version::{Content, Payload, Version};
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
    /// Returns the most outcomes that the events can need after one more request.
    pub(super) fn most_outcomes(&self) -> usize {
        self.by_webhook.len() + MAX_EVENT_RULES
    }

    /// Returns how much the events count towards the budget of the slot. The factor keeps each
    /// batch far below the limit of a record.
    pub(super) fn weight(&self) -> usize {
        2 * self.bytes
    }

    /// Adds the events of a request that has made `new_versions` of the object at `place`.
    pub(super) fn add(
        &mut self,
        place: Place<'_>,
        config: &BucketConfig,
        request: &WriteRequest,
        new_versions: &BTreeMap<BlobId, Version>,
        time: WallTime,
    ) {
        // An import makes no events. While it runs, clients' writes make events only if the bucket
        // had events when the import began.
        let is_suspended = config
            .import
            .as_ref()
            .is_some_and(|import| import.is_running && !import.had_events);
        if is_suspended || matches!(request.cause, Some(Cause::Import(_))) {
            return;
        }
        let Some(kind) = kind_of(request, config) else {
            return;
        };

        // Each webhook gets one event, for the first of its rules that covers the write.
        let mut rules = BTreeMap::new();
        for rule in &config.events {
            if rule.covers(kind, place.key) {
                rules.entry(rule.webhook_name()).or_insert(rule);
            }
        }

        for (webhook, rule) in rules {
            // A guest's node may have sent anything, and a batch must fit into a record.
            let writer = request.writer.as_deref();
            let writer = writer.filter(|writer| json::size(writer) <= Writer::MAX_BYTES);
            let dialect = rule.dialect();
            let (version_id, payload) = subject_of(request, new_versions);
            let content = payload.map(|payload| {
                let media_type = payload.media_type.clone();
                (payload.size, payload.entity_tag(), media_type)
            });
            let object = payload.and_then(Payload::object);
            let event = BucketEvent {
                kind,
                time,
                rule: rule.id.clone(),
                dialect,
                bucket: place.bucket.to_owned(),
                key: place.key.to_owned(),
                version: version_id.filter(|_| config.versioning.is_some()),
                content,
                encrypted: payload
                    .and_then(Payload::encrypted_fields)
                    .map(|fields| fields.summary.clone()),
                headers: payload
                    .filter(|_| dialect == Dialect::Minio)
                    .and_then(EventHeaders::of),
                retention: object.and_then(|object| object.retention),
                legal_hold: object.and_then(|object| object.legal_hold),
                writer: writer.cloned(),
            };
            self.push(place.owner, webhook, event);
        }
    }

    /// Appends an event to the batch for one webhook.
    fn push(&mut self, owner: OwnerId, webhook: &str, event: BucketEvent) {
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

impl Judge {
    /// Takes the events of the slot, and returns outcomes that store them in one record for each
    /// webhook. Returns `None` if a version cannot be made.
    pub(super) fn event_batches(
        &mut self,
        cx: &mut Context<'_, impl Store>,
    ) -> Option<Vec<Outcome>> {
        let founded = cx.log.founding()?.time;
        let slot = cx.log.decided() + 1;

        let mut outcomes = Vec::new();
        for ((owner, webhook), events) in std::mem::take(&mut self.events.by_webhook) {
            let batch = EventBatch {
                webhook,
                position: (founded, slot),
                id: Uuid::from_bytes(cx.rng.random()),
                events,
            };
            let request = RequestId {
                blob: batch.blob(owner),
                name: batch.id,
            };

            let content = Content::System(SystemRecord::Events(batch).into());
            let mut version = self.new_version(cx, content, &Record::default()).ok()?;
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

/// Returns the id and the content of the version that a request's event is about, as far as that
/// version has them.
fn subject_of<'a>(
    request: &WriteRequest,
    new_versions: &'a BTreeMap<BlobId, Version>,
) -> (Option<ObjectVersionId>, Option<&'a Payload>) {
    if let Some(EditKind::Destroy(id)) = action_of(request) {
        return (Some(*id), None);
    }
    // The subject is a new delete marker, the new version of the key, or an edited archived
    // version. Any other versions are those that the write has replaced.
    let marker = new_versions
        .values()
        .find(|version| version.content.is_marker());
    let of_key = new_versions.get(&request.id.blob);
    let first = new_versions.values().next();
    match marker.or(of_key).or(first) {
        Some(subject) => (subject.content.version_id(), subject.content.payload()),
        None => (None, None),
    }
}

/// Returns the kind of event that a successful request causes, or `None` if S3 has no event for it.
fn kind_of(request: &WriteRequest, config: &BucketConfig) -> Option<EventKind> {
    let (deleted, marker_added) = if request.cause == Some(Cause::Lifecycle) {
        (EventKind::Expiry, EventKind::ExpiryMarker)
    } else {
        (EventKind::Delete, EventKind::Marker)
    };
    let Some(action) = action_of(request) else {
        return Some(match request.content.payload() {
            None if config.versioning.is_some() => marker_added,
            None => deleted,
            Some(_) if request.cause == Some(Cause::Copy) => EventKind::Copy,
            Some(_) if request.cause == Some(Cause::Form) => EventKind::Post,
            Some(payload) if payload.upload().is_some() => EventKind::Completion,
            Some(_) => EventKind::Put,
        });
    };
    match action {
        EditKind::Mark | EditKind::ImportMarker(_) => Some(marker_added),
        EditKind::Destroy(_) => Some(deleted),
        EditKind::Revert(_) => Some(EventKind::Copy),
        EditKind::Annotate { annotation, .. } => Some(match annotation {
            Annotation::Tags(tags) if tags.0.is_empty() => EventKind::TagsDeleted,
            Annotation::Tags(_) => EventKind::TagsPut,
            Annotation::Acl(_) => EventKind::Acl,
            Annotation::Retention(_) => EventKind::Retention,
            Annotation::LegalHold(_) => EventKind::LegalHold,
        }),
        EditKind::Resolve(_) => None,
    }
}
