//! System records: hidden records that the nodes of an owner keep for themselves. The log orders
//! their writes, except those of the audit trail.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::bucket::Incarnation;
use crate::bucket::events::{BucketEvent, is_webhook_name};
use crate::encryption::{Confidential, EarlierKeys, Encrypted, SecretField};
use crate::grant::Secret;
use crate::grant::author::Authors;
use crate::grant::identity::Identities;
use crate::grant::stored_link::StoredLink;
use crate::ids::{BlobId, NodeId};
use crate::is_default;
use crate::owner::OwnerId;
use crate::owner::access_log::AccessLog;
use crate::owner::audit::AuditBatch;
use crate::owner::dns::DomainSettings;
use crate::owner::hosts::ApiHosts;
use crate::record::Record;
use crate::time::WallTime;
use crate::trash::{Emptyings, TrashPeriod};

/// The content of a system record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SystemRecord {
    /// The settings of an owner. Each owner has at most one such record.
    Settings(OwnerSettings),
    /// Events for a webhook. The record is deleted when they are delivered.
    Events(EventBatch),
    /// A stored link. The record is deleted when the link is revoked, or some time after it has
    /// expired.
    Link(StoredLink),
    /// What was removed from the trash. Each owner has at most one such record.
    Emptyings(Emptyings),
    /// The data keys of replaced secrets. Each owner has at most one such record.
    EarlierKeys(EarlierKeys),
    /// The named policies, roles and providers. Each owner has at most one such record.
    Identities(Identities),
    /// A part of the audit trail. The record is deleted when it is too old.
    Audit(AuditBatch),
}

/// The settings of an owner that belong to no bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct OwnerSettings {
    /// The webhooks, by their names.
    #[serde(skip_serializing_if = "is_default")]
    pub webhooks: BTreeMap<String, Webhook>,
    /// How long files stay in the trash, unless their bucket says otherwise; `None` for the usual
    /// period.
    #[serde(skip_serializing_if = "is_default")]
    pub trash: Option<TrashPeriod>,
    /// Whether new files are encrypted: those in buckets that do not say otherwise, and the private
    /// ones outside buckets.
    #[serde(skip_serializing_if = "is_default")]
    pub encrypts: bool,
    /// The fingerprints of the setup files that were applied, the latest last. In a closed network,
    /// they are keyed hashes.
    #[serde(skip_serializing_if = "is_default")]
    pub applied: Vec<u64>,
    /// The host names of the API.
    #[serde(skip_serializing_if = "is_default")]
    pub hosts: ApiHosts,
    /// The domains of the name servers, by their names.
    #[serde(skip_serializing_if = "is_default")]
    pub domains: BTreeMap<String, DomainSettings>,
    /// The nodes that the operator has taken out of the name servers' answers.
    #[serde(skip_serializing_if = "is_default")]
    pub withheld: BTreeSet<NodeId>,
    /// The access logs, by the names of their sites and buckets.
    #[serde(skip_serializing_if = "is_default")]
    pub access_logs: BTreeMap<String, AccessLog>,
    /// The incarnation of each bucket that has an access log, or that a webhook names. Both end
    /// with it.
    #[serde(skip_serializing_if = "is_default")]
    pub incarnations: BTreeMap<String, Incarnation>,
    /// Who has made the grants in these settings.
    #[serde(skip_serializing_if = "is_default")]
    pub authors: Option<Encrypted<Authors>>,
    /// The time that the last complete backup shows.
    #[serde(skip_serializing_if = "is_default")]
    pub last_backup: Option<WallTime>,
}

/// A receiver of bucket events.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// Where the events go.
    pub endpoint: Confidential<Endpoint>,
    /// The buckets whose own admins may send events to it. An admin of the network may for any.
    #[serde(default, skip_serializing_if = "is_default")]
    pub buckets: BTreeSet<String>,
    /// How many events may wait. Beyond that, the oldest are dropped.
    pub max_waiting: u64,
    /// How many were dropped since the operator last reset this number. It may be too high, but
    /// never too low.
    pub dropped: u64,
    /// Why the last delivery has failed, if it has.
    pub error: Option<String>,
}

/// The address and the credentials of a webhook.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    /// Where the events are posted. Many services put a token into it.
    pub url: String,
    /// The key of the signatures: `whsec_` and base64, as in Standard Webhooks.
    pub secret: Secret,
    /// The bearer token of the requests, or a scheme with its credentials.
    pub bearer: Option<Secret>,
}

impl SecretField for Endpoint {
    const NAME: &str = "webhook";
}

/// The place of a batch in its queue: the time at which the log was founded, and the slot. The
/// slots begin again in each log, as after a restore or a recovery.
pub type Position = (WallTime, u64);

/// The position that precedes every batch.
pub const QUEUE_START: Position = (WallTime(0), 0);

/// The events that one slot of the log has made for one webhook, in the order of their writes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventBatch {
    /// The name of the webhook.
    pub webhook: String,
    /// Batches are delivered in this order.
    pub position: Position,
    /// A random name. A recovery may keep two proposals for one slot.
    pub id: Uuid,
    /// At least one event.
    pub events: Vec<BucketEvent>,
}

impl SystemRecord {
    /// Returns the GUID under which `owner` stores this record.
    pub fn blob(&self, owner: OwnerId) -> BlobId {
        match self {
            Self::Settings(_) => OwnerSettings::blob(owner),
            Self::Events(batch) => batch.blob(owner),
            Self::Link(link) => link.id().blob(owner),
            Self::Emptyings(_) => Emptyings::blob(owner),
            Self::EarlierKeys(_) => EarlierKeys::blob(owner),
            Self::Identities(_) => Identities::blob(owner),
            Self::Audit(batch) => AuditBatch::blob(batch.id, owner),
        }
    }

    /// Returns whether the names in this record are safe to use in an index.
    pub(crate) fn is_well_formed(&self) -> bool {
        match self {
            Self::Settings(settings) => settings.webhooks.keys().all(|name| is_webhook_name(name)),
            Self::Events(batch) => is_webhook_name(&batch.webhook) && !batch.events.is_empty(),
            Self::Link(link) => link.path.starts_with('/'),
            Self::Emptyings(emptyings) => emptyings.0.len() <= Emptyings::MAX,
            Self::EarlierKeys(_) | Self::Audit(_) => true,
            Self::Identities(identities) => identities.is_well_formed(),
        }
    }
}

impl OwnerSettings {
    /// Returns the GUID of the record that has the settings of `owner`.
    pub fn blob(owner: OwnerId) -> BlobId {
        BlobId::hidden(owner, "settings", true)
    }

    /// Returns the settings in `record`. Concurrent versions are merged, and the winner takes
    /// precedence where they disagree.
    pub fn of(record: &Record) -> Self {
        let mut merged = Self::default();
        // The winner comes last, so that its entries overwrite those of the others.
        for version in record.versions().iter().rev() {
            let Some(SystemRecord::Settings(settings)) = version.content.system() else {
                continue;
            };
            merged.webhooks.extend(settings.webhooks.clone());
            merged.trash = settings.trash.or(merged.trash);
            merged.encrypts |= settings.encrypts;
            merged.hosts.merge(&settings.hosts);
            merged.domains.extend(settings.domains.clone());
            merged.withheld.extend(&settings.withheld);
            merged.access_logs.extend(settings.access_logs.clone());
            merged.incarnations.extend(settings.incarnations.clone());
            merged.authors = settings.authors.clone().or(merged.authors);
            merged.last_backup = settings.last_backup.or(merged.last_backup);
            // `applied` lists setup files, the latest last. Move this version's files to its end.
            merged
                .applied
                .retain(|file| !settings.applied.contains(file));
            merged.applied.extend(&settings.applied);
        }
        merged
    }
}

impl EventBatch {
    /// Returns the GUID under which `owner` stores this batch.
    pub fn blob(&self, owner: OwnerId) -> BlobId {
        BlobId::hidden(owner, &format!("events {}", self.id), true)
    }

    /// Returns the batch in a record, unless it was deleted.
    pub fn of(record: &Record) -> Option<&Self> {
        if let SystemRecord::Events(batch) = record.winner()?.content.system()? {
            Some(batch)
        } else {
            None
        }
    }

    /// Returns S3's `sequencer` of the event at `index`: 36 hexadecimal digits that are greater for
    /// each later write.
    pub fn sequencer(&self, index: usize) -> String {
        let (WallTime(founded), slot) = self.position;
        format!("{founded:016X}{slot:016X}{index:04X}")
    }
}
