//! The audit trail: who has changed settings, signed in and deleted files (proposal 0090).
//!
//! ```text
//! request or job --> the node's queue --> its open batch of that section --> all nodes, by gossip
//! ```
//!
//! 1. A batch is an encrypted system record. No key can name it, and it outlives its node.
//! 2. A batch is a plain write, so recording needs no other node.
//! 3. A change of settings is on this node's disk before it is acknowledged. Other entries wait for
//!    a second or two, and many of them share a write.
//! 4. Entries that a crash or a full queue may have lost leave a gap entry.
//! 5. An open node has no keys, and keeps no trail.
//!
//! | module | contents |
//! |---|---|
//! | `deletes` | the entry for a delete |
//! | `batches` | writing and reading batches |
//! | `upkeep` | the job that saves entries, and removes old ones |
//! | `search` | answering a query |

mod batches;
mod deletes;
mod search;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use gossip_cdn_protocol::model::owner::audit::Section;
pub use gossip_cdn_schema::access::audit::AuditEntry;
use gossip_cdn_schema::time::rfc3339;
use parking_lot::Mutex;

use self::batches::OpenBatch;
pub use self::search::AuditQuery;
use crate::auth::{Identity, Origin, Principal};
use crate::blobs::Blobs;
use crate::{Error, Service, Settings};

/// How many bytes of changes one key may have in the trail: about 20,000 entries.
const SHARE: u64 = 8 << 20;
/// How many bytes of routine entries one actor may add at a node in a minute: about 100 entries.
/// Further ones are only counted, so that no key can quickly push out those of the others.
const ROUTINE_RATE: usize = 24 << 10;
/// How many bytes of one section may wait to be saved.
const MAX_WAITING: usize = 16 << 20;
/// The most consequences in an entry.
const MAX_CONSEQUENCES: usize = 100;
/// The longest text in an entry, in bytes. The longest key of an object fits.
const MAX_TEXT: usize = 2048;
/// The actor of what the node does by itself. Unlike the id of any key, it has a space.
const NODE: &str = "the node";

/// The entries that this node has yet to save. Clones share them.
#[derive(Clone)]
pub(crate) struct Trail(Arc<TrailState>);

struct TrailState {
    is_kept: bool,
    node: String,
    admin_key: Option<String>,
    root_key: Option<String>,
    waiting: Mutex<BTreeMap<Section, Waiting>>,
    /// The batch to which each section adds its next entries, in the order of [`Section::ALL`]. Its
    /// lock is held while it is written.
    open: [tokio::sync::Mutex<OpenBatch>; 3],
    /// The bytes of each actor's changes at all nodes, as of the last upkeep, and here since then.
    shares: Mutex<BTreeMap<String, u64>>,
    /// The routine entries of each actor since the last upkeep.
    rates: Mutex<BTreeMap<String, RoutineRate>>,
}

/// What one actor has added to the routine entries in a minute.
#[derive(Default)]
struct RoutineRate {
    bytes: usize,
    /// How many entries were beyond [`ROUTINE_RATE`].
    left_out: u64,
}

/// The lines of a section that are not in a batch yet.
#[derive(Default)]
struct Waiting {
    /// At most [`MAX_WAITING`] bytes.
    lines: String,
    /// How many further entries did not fit.
    dropped: u64,
}

impl Trail {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self(Arc::new(TrailState {
            is_kept: settings.is_locked,
            node: settings.name.clone(),
            admin_key: settings.admin_key.as_ref().map(|key| key.id.clone()),
            root_key: settings.root_key.as_ref().map(|key| key.id.clone()),
            waiting: Mutex::default(),
            open: Default::default(),
            shares: Mutex::default(),
            rates: Mutex::default(),
        }))
    }

    /// Returns the name under which the trail and the grants know `principal`.
    pub(crate) fn name_of(&self, principal: &Principal) -> String {
        match (&principal.origin, &principal.identity) {
            (Origin::Rule(_), _) => "a lifecycle rule".to_owned(),
            (Origin::Node, Identity::Admin) => NODE.to_owned(),
            (_, identity) => self.id_of(identity).unwrap_or("a stranger".to_owned()),
        }
    }

    /// Returns the id by which operators know a key or a subject. Returns `None` for any other
    /// identity, and for an admin or root key that this node does not have.
    pub(crate) fn id_of(&self, identity: &Identity) -> Option<String> {
        match identity {
            Identity::Admin | Identity::AdminSession => self.0.admin_key.clone(),
            Identity::Root => self.0.root_key.clone(),
            Identity::Issued(key) => Some(key.public_id()),
            // A provider chooses the subject, and this goes into logs.
            Identity::Subject(subject) => Some(subject.name.escape_debug().to_string()),
            Identity::Anonymous
            | Identity::Everybody
            | Identity::Link(_)
            | Identity::Rejected(_) => None,
        }
    }

    /// Fails if the changes of `author` have filled its share of the trail.
    pub(crate) fn check_room_for(&self, author: &Principal) -> Result<(), Error> {
        if !self.is_full_for(&self.name_of(author)) {
            return Ok(());
        }
        let why = "This key has made so many changes in 90 days that the audit trail has no room \
                   for more. It can still remove a grant, or add a Deny. Use another key for other \
                   changes.";
        Err(Error::Quota("audit-full", why.to_owned()))
    }

    /// Returns whether `actor` has filled its share. An admin key has no limit, because whoever has
    /// it can write to the node's disk anyway.
    fn is_full_for(&self, actor: &str) -> bool {
        let is_exempt = actor == NODE || self.0.admin_key.as_deref() == Some(actor);
        let shares = self.0.shares.lock();
        !is_exempt && shares.get(actor).is_some_and(|bytes| *bytes >= SHARE)
    }

    /// Queues an entry for `section`, with its texts cut to their limits. Returns the section that
    /// it was assigned to: a change goes to the routine entries if its actor has filled its share.
    /// If the queue of that section is full, the entry only counts as dropped.
    ///
    /// Returns `None` for a routine entry beyond its actor's rate, which is left out.
    fn push(&self, mut section: Section, mut entry: AuditEntry) -> Option<Section> {
        entry.node.clone_from(&self.0.node);
        entry.consequences.truncate(MAX_CONSEQUENCES);
        let texts = entry.consequences.iter_mut().map(|it| &mut it.text);
        for text in texts.chain([&mut entry.action, &mut entry.object, &mut entry.detail]) {
            text.truncate(text.floor_char_boundary(MAX_TEXT));
        }
        let line = serde_json::to_string(&entry).expect("an entry is JSON") + "\n";

        if section == Section::Routine && !self.admit_routine(&entry.actor, line.len()) {
            return None;
        }
        if section == Section::Changes {
            if self.is_full_for(&entry.actor) {
                section = Section::Routine;
            } else {
                *self.0.shares.lock().entry(entry.actor).or_default() += line.len() as u64;
            }
        }
        let mut queues = self.0.waiting.lock();
        let waiting = queues.entry(section).or_default();
        if waiting.lines.len() + line.len() <= MAX_WAITING {
            waiting.lines += &line;
        } else {
            waiting.dropped += 1;
        }
        Some(section)
    }

    /// Counts a routine entry of so many `bytes`. Returns whether it is within its actor's rate.
    fn admit_routine(&self, actor: &str, bytes: usize) -> bool {
        let mut rates = self.0.rates.lock();
        let rate = rates.entry(actor.to_owned()).or_default();
        if rate.bytes >= ROUTINE_RATE {
            rate.left_out += 1;
            return false;
        }
        rate.bytes += bytes;
        true
    }
}

impl Blobs {
    /// Queues `entry` with the present time, and returns the section that it was assigned to.
    /// Returns `None` if this node keeps no trail, or if the entry is beyond its actor's rate.
    fn queue_entry(&self, section: Section, mut entry: AuditEntry) -> Option<Section> {
        if !self.trail.0.is_kept {
            return None;
        }
        entry.time = rfc3339(self.driver.now());
        self.trail.push(section, entry)
    }
}

impl Service {
    /// Adds `entry` to a section of the trail. Waits until a change of settings is on this node's
    /// disk. If the disk fails, the entry is saved later.
    pub async fn record(&self, section: Section, entry: AuditEntry) {
        let Some(actual_section) = self.blobs.queue_entry(section, entry) else {
            return;
        };
        // A change is saved at once, even if it has gone to the routine entries.
        if section == Section::Changes {
            self.blobs.save_section(actual_section).await;
        }
    }

    /// Queues a change whose client has disconnected. Does not wait until it is on the disk.
    pub fn record_abandoned(&self, entry: AuditEntry) {
        self.blobs.queue_entry(Section::Changes, entry);
    }

    /// Records a change that the node has made by itself.
    pub async fn record_own(&self, entry: AuditEntry) {
        let entry = AuditEntry {
            actor: NODE.to_owned(),
            result: "done".to_owned(),
            ..entry
        };
        self.record(Section::Changes, entry).await;
    }

    /// Records that entries may be missing, for the reason `why`.
    async fn record_gap(&self, why: String) {
        let gap = AuditEntry {
            action: "gap".to_owned(),
            detail: why,
            ..AuditEntry::default()
        };
        self.record_own(gap).await;
    }
}
