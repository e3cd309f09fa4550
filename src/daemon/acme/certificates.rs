//! The certificates that a node has at the moment, by their names, and their files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use gossip_cdn_protocol::WallTime;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::server::ClientHello;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::issued::{self, Issued};
use super::{AcmeSettings, CHALLENGE};

/// The names for which a node gets certificates by itself.
pub(crate) struct Certificates {
    pub(super) settings: AcmeSettings,
    /// Each authority has its own, so that the certificate of one for tests is not taken for a real
    /// one.
    pub(super) folder: PathBuf,
    slots: RwLock<BTreeMap<String, Slot>>,
}

/// The state of one name.
#[derive(Default)]
pub(super) struct Slot {
    pub(super) issued: Option<Arc<Issued>>,
    /// How to answer the authority's check.
    pub(super) proof: Option<Arc<ServerConfig>>,
    pub(super) is_ordering: bool,
    /// After a failed order, the earliest time for the next one.
    pub(super) paused_until: Option<Instant>,
    /// Whether a certificate is due, and could not be obtained.
    pub(super) is_overdue: bool,
}

/// What a node asks another one about a name.
#[derive(Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) name: String,
    /// The URL of the authority. A certificate of one for tests must not spread among nodes that
    /// use a real one.
    pub(super) directory: String,
    /// The digest with which to answer the authority's check.
    pub(super) challenge: Option<Vec<u8>>,
}

/// The answer of a node that serves the name.
#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) is_ordering: bool,
    /// Whether it pauses after a failed order.
    pub(super) is_paused: bool,
    /// Its key and its chain.
    pub(super) pem: Option<String>,
}

pub(super) fn is_wildcard(name: &str) -> bool {
    name.starts_with('*')
}

/// The wildcard whose certificate would be valid for a name.
fn wildcard_of(name: &str) -> String {
    format!("*{}", name.trim_start_matches(|letter| letter != '.'))
}

impl Slot {
    fn is_dependable(&self) -> bool {
        self.issued.is_some() && !self.is_overdue
    }

    fn is_paused(&self) -> bool {
        self.paused_until
            .is_some_and(|until| Instant::now() < until)
    }
}

impl Certificates {
    /// It has no names yet.
    pub(crate) fn new(settings: AcmeSettings, data: &Path) -> Arc<Self> {
        let folder = data.join("acme").join(format!(
            "{:.16}",
            blake3::hash(settings.directory.as_bytes())
                .to_hex()
                .as_str()
        ));
        Arc::new(Self {
            settings,
            folder,
            slots: RwLock::default(),
        })
    }

    /// Sets the names besides those in the settings. A new one begins with the certificate in its
    /// file, if there is one. A name gets none of its own while its wildcard has one that is being
    /// kept valid.
    pub(crate) fn set_names(&self, more: Vec<String>) {
        let is_covered = |name: &str| {
            !is_wildcard(name)
                && self
                    .slots
                    .read()
                    .get(&wildcard_of(name))
                    .is_some_and(Slot::is_dependable)
        };
        let names: BTreeSet<String> = more
            .into_iter()
            .filter(|name| !is_covered(name))
            .chain(self.settings.names.clone())
            .collect();
        let known = self.names();
        let added: Vec<_> = names
            .difference(&known)
            .map(|name| {
                (
                    name.clone(),
                    Slot {
                        issued: self.load(name),
                        ..Slot::default()
                    },
                )
            })
            .collect();
        let mut slots = self.slots.write();
        slots.retain(|name, _| names.contains(name));
        slots.extend(added);
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        self.slots.read().keys().cloned().collect()
    }

    /// How to answer a client; `None` while there is no certificate for it. One that names no known
    /// host gets that of the node's first name.
    pub(crate) fn config(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let is_authority = hello
            .alpn()
            .is_some_and(|mut offered| offered.any(|protocol| protocol == CHALLENGE));
        let slots = self.slots.read();
        let of_name = |name| match slots.get(name) {
            Some(own) if is_authority || own.issued.is_some() => Some(own),
            own => slots
                .get(&wildcard_of(name))
                .filter(|slot| slot.issued.is_some())
                .or(own),
        };
        let slot = hello
            .server_name()
            .and_then(of_name)
            .or_else(|| slots.get(self.settings.names.first()?))?;
        if is_authority {
            slot.proof.clone()
        } else {
            slot.issued
                .as_ref()
                .map(|issued| Arc::clone(&issued.config))
        }
    }

    /// When the first of the certificates expires. While one is missing, this is the start of 1970,
    /// as if it had expired.
    pub(crate) fn expiry(&self) -> Option<WallTime> {
        // Previews work without the certificate of their wildcard.
        let slots = self.slots.read();
        let needed = slots
            .iter()
            .filter(|(name, slot)| slot.is_dependable() || !is_wildcard(name));
        needed
            .map(|(_, slot)| {
                slot.issued
                    .as_ref()
                    .map_or(WallTime(0), |issued| issued.until)
            })
            .min()
    }

    /// Whether a name has a certificate that is valid at that time.
    pub(crate) fn is_valid(&self, name: &str, now: WallTime) -> bool {
        self.has_valid(name, now) || self.has_valid(&wildcard_of(name), now)
    }

    fn has_valid(&self, name: &str, now: WallTime) -> bool {
        self.issued(name).is_some_and(|issued| issued.until > now)
    }

    /// Whether this node must not order a certificate for a name yet, because its last order has
    /// failed.
    pub(super) fn is_paused(&self, name: &str) -> bool {
        self.slots.read().get(name).is_some_and(Slot::is_paused)
    }

    pub(super) fn issued(&self, name: &str) -> Option<Arc<Issued>> {
        self.slots.read().get(name)?.issued.clone()
    }

    pub(super) fn change<T>(&self, name: &str, change: impl FnOnce(&mut Slot) -> T) -> Option<T> {
        self.slots.write().get_mut(name).map(change)
    }

    /// `None` unless this node gets a certificate for that name from that authority.
    pub(super) fn answer(
        &self,
        Question {
            name,
            directory,
            challenge,
        }: &Question,
    ) -> Option<Answer> {
        if *directory != self.settings.directory {
            return None;
        }
        let proof = challenge
            .as_ref()
            .and_then(|digest| issued::proof(name, digest).ok());
        self.change(name, |slot| {
            slot.proof = proof.or(slot.proof.take());
            Answer {
                is_ordering: slot.is_ordering,
                is_paused: slot.is_paused(),
                pem: slot.issued.as_ref().map(|issued| issued.pem.clone()),
            }
        })
    }

    /// The file of a name's certificate and key.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{}.pem", name.replace('*', "_")))
    }

    fn load(&self, name: &str) -> Option<Arc<Issued>> {
        let read = fs::read_to_string(self.file(name)).and_then(Issued::read);
        if let Some(error) = read
            .as_ref()
            .err()
            .filter(|error| error.kind() != io::ErrorKind::NotFound)
        {
            tracing::warn!(file = %self.file(name).display(), "replacing an unusable certificate: {error}");
        }
        read.ok().map(Arc::new)
    }
}
