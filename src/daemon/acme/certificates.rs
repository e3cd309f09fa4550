//! The certificates that a node has at the moment, by their names, and their files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::encryption::FolderKeys;
use gossip_cdn_sites::checks::CertificateState;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::server::ClientHello;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::issued::{self, Issued};
use super::{AcmeSettings, CHALLENGE, files};

/// The certificates that a node obtains by itself, by their host names.
pub(crate) struct Certificates {
    pub(super) settings: AcmeSettings,
    /// The folder of the files. Each authority has its own, so that a certificate from a test
    /// authority is not mistaken for a real one.
    pub(super) folder: PathBuf,
    pub(super) folder_keys: FolderKeys,
    slots: RwLock<BTreeMap<String, Slot>>,
}

/// The state of one name.
#[derive(Default)]
pub(super) struct Slot {
    pub(super) issued: Option<Arc<Issued>>,
    /// The TLS configuration that answers the pending TLS-ALPN-01 challenge.
    pub(super) proof: Option<Arc<ServerConfig>>,
    /// Whether this node is ordering a certificate at the moment.
    pub(super) is_ordering: bool,
    /// After a failed order, the earliest time for the next one.
    pub(super) paused_until: Option<Instant>,
    /// Whether a certificate is due, and could not be obtained.
    pub(super) is_overdue: bool,
    /// Why no new certificate could be obtained, until one is installed.
    pub(super) last_error: Option<String>,
}

/// What a node asks another one about a name.
#[derive(Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) name: String,
    /// The URL of the authority. A certificate from a test authority must not spread to nodes that
    /// use a real one.
    pub(super) directory: String,
    /// The digest with which to answer a TLS-ALPN-01 challenge, if the asking node has one pending.
    pub(super) challenge: Option<Vec<u8>>,
}

/// The answer of a node that serves the name.
#[derive(Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) is_ordering: bool,
    /// Whether the node is pausing after a failed order.
    pub(super) is_paused: bool,
    /// The key and the chain of the node's certificate.
    pub(super) pem: Option<String>,
}

pub(super) fn is_wildcard(name: &str) -> bool {
    name.starts_with('*')
}

/// Returns the wildcard that covers `name`: `*.example.org` for `a.example.org`.
fn wildcard_of(name: &str) -> String {
    format!("*{}", name.trim_start_matches(|letter| letter != '.'))
}

impl Slot {
    /// Returns whether the name has a certificate, and its renewal has not failed.
    fn is_dependable(&self) -> bool {
        self.issued.is_some() && !self.is_overdue
    }

    fn is_paused(&self) -> bool {
        self.paused_until
            .is_some_and(|until| Instant::now() < until)
    }
}

/// Returns the slot that serves clients who ask for `name`: the name's own, or that of its wildcard
/// if only the wildcard has a certificate.
fn slot_for_client<'a>(slots: &'a BTreeMap<String, Slot>, name: &str) -> Option<&'a Slot> {
    let exact = slots.get(name);
    if exact.is_some_and(|slot| slot.issued.is_some()) {
        return exact;
    }
    match slots.get(&wildcard_of(name)) {
        Some(wildcard) if wildcard.issued.is_some() => Some(wildcard),
        _ => exact,
    }
}

impl Certificates {
    /// Creates an empty set of certificates. Their files are below the data folder `data`, in a
    /// separate folder for each certificate authority.
    pub(crate) fn new(settings: AcmeSettings, data: &Path, folder_keys: FolderKeys) -> Arc<Self> {
        let authority_hash = blake3::hash(settings.directory.as_bytes()).to_hex();
        let folder_name = format!("{:.16}", authority_hash.as_str());
        Arc::new(Self {
            settings,
            folder: data.join(files::FOLDER).join(folder_name),
            folder_keys,
            slots: RwLock::default(),
        })
    }

    /// Sets the names that need a certificate, in addition to the node's own names. A new name
    /// starts with the certificate in its file, if there is one.
    pub(crate) fn set_names(&self, site_names: Vec<String>) {
        let names: BTreeSet<String> = site_names
            .into_iter()
            .filter(|name| !self.is_covered_by_wildcard(name))
            .chain(self.settings.names.clone())
            .collect();

        // Read the files before taking the lock, which every TLS handshake needs.
        let mut added = Vec::new();
        for name in names.difference(&self.names()) {
            let slot = Slot {
                issued: self.load(name),
                ..Slot::default()
            };
            added.push((name.clone(), slot));
        }

        let mut slots = self.slots.write();
        slots.retain(|name, _| names.contains(name));
        slots.extend(added);
    }

    /// Returns whether `name` needs no certificate of its own, because its wildcard has one that is
    /// being kept valid.
    fn is_covered_by_wildcard(&self, name: &str) -> bool {
        if is_wildcard(name) {
            return false;
        }
        let slots = self.slots.read();
        slots
            .get(&wildcard_of(name))
            .is_some_and(Slot::is_dependable)
    }

    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.slots.read().keys().cloned().collect()
    }

    /// Returns the TLS configuration for a client, or `None` while there is no certificate for it.
    ///
    /// The certificate authority, which is recognized by its ALPN protocol, gets the answer to its
    /// TLS-ALPN-01 challenge. A client that names no known host gets the certificate of the node's
    /// first name.
    pub(crate) fn config(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let is_authority = hello
            .alpn()
            .is_some_and(|mut offered| offered.any(|protocol| protocol == CHALLENGE));

        let slots = self.slots.read();
        let named_slot = match hello.server_name() {
            // A challenge is for the exact name, even if a wildcard serves its clients.
            Some(name) if is_authority && slots.contains_key(name) => slots.get(name),
            Some(name) => slot_for_client(&slots, name),
            None => None,
        };
        let slot = match named_slot {
            Some(slot) => slot,
            None => slots.get(self.settings.names.first()?)?,
        };

        if is_authority {
            return slot.proof.clone();
        }
        let issued = slot.issued.as_ref()?;
        Some(Arc::clone(&issued.config))
    }

    /// Returns when the first of the certificates expires. A missing certificate counts as having
    /// expired at the start of 1970.
    pub(crate) fn expiry(&self) -> Option<WallTime> {
        let slots = self.slots.read();
        slots
            .iter()
            // Skip a wildcard whose certificate is missing or overdue: the previews of sites below
            // it then get certificates of their own.
            .filter(|(name, slot)| slot.is_dependable() || !is_wildcard(name))
            .map(|(_, slot)| match &slot.issued {
                Some(issued) => issued.until,
                None => WallTime(0),
            })
            .min()
    }

    /// Returns whether `name` or its wildcard has a certificate that is valid at `now`.
    pub(crate) fn is_valid(&self, name: &str, now: WallTime) -> bool {
        self.has_valid(name, now) || self.has_valid(&wildcard_of(name), now)
    }

    /// Describes the certificate that a client gets under `name`: when it expires, if one is
    /// issued, and the last error in ordering it.
    pub(crate) fn state(&self, name: &str) -> CertificateState {
        let slots = self.slots.read();
        let slot = slot_for_client(&slots, name);
        CertificateState::Ordered {
            until: slot.and_then(|slot| Some(slot.issued.as_ref()?.until)),
            error: slot.and_then(|slot| slot.last_error.clone()),
        }
    }

    fn has_valid(&self, name: &str, now: WallTime) -> bool {
        self.issued(name).is_some_and(|issued| issued.until > now)
    }

    /// Returns whether this node must not order a certificate for `name` yet, because its last
    /// order has failed.
    pub(super) fn is_paused(&self, name: &str) -> bool {
        self.slots.read().get(name).is_some_and(Slot::is_paused)
    }

    pub(super) fn issued(&self, name: &str) -> Option<Arc<Issued>> {
        self.slots.read().get(name)?.issued.clone()
    }

    /// Applies `change` to the slot of `name`. Returns `None` if the name is unknown.
    pub(super) fn change<T>(&self, name: &str, change: impl FnOnce(&mut Slot) -> T) -> Option<T> {
        self.slots.write().get_mut(name).map(change)
    }

    /// Answers another node's question, and prepares for the challenge in it, if there is one.
    /// Returns `None` if this node does not serve that name, or uses another authority.
    pub(super) fn answer(&self, question: &Question) -> Option<Answer> {
        if question.directory != self.settings.directory {
            return None;
        }
        let proof = match &question.challenge {
            Some(digest) => issued::proof(&question.name, digest).ok(),
            None => None,
        };

        self.change(&question.name, |slot| {
            if proof.is_some() {
                slot.proof = proof;
            }
            Answer {
                is_ordering: slot.is_ordering,
                is_paused: slot.is_paused(),
                pem: slot.issued.as_ref().map(|issued| issued.pem.clone()),
            }
        })
    }

    /// Returns the path of the file with the certificate and the key of `name`.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.folder.join(format!("{}.pem", name.replace('*', "_")))
    }

    /// Reads the certificate of `name` from its file. Returns `None` if the file is missing or
    /// unusable.
    fn load(&self, name: &str) -> Option<Arc<Issued>> {
        let file = self.file(name);
        let parse = |pem| Issued::parse(String::from_utf8(pem).map_err(io::Error::other)?);
        match files::read(&self.folder_keys, &file).and_then(parse) {
            Ok(issued) => Some(Arc::new(issued)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(
                    file = %file.display(),
                    "replacing an unusable certificate: {error}"
                );
                None
            }
        }
    }
}
