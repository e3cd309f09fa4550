//! Encrypts and decrypts with the data keys of this node's owner (proposal 0084).
//!
//! 1. A node that lacks a key fails the request, and stores nothing in plain form instead.
//! 2. An open node has no keys. Its settings stay plain.
//!
//! | module | subject |
//! |---|---|
//! | `choice` | which new files are encrypted |
//! | `files` | the digests and headers of encrypted files, on their way into records and out |
//! | `settings` | the secrets of sites, webhooks and setups |
//! | `upkeep` | the job that stores the keys of replaced secrets |

mod choice;
mod files;
mod settings;
mod upkeep;

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip_cdn_protocol::model::encryption::{DataKey, DataKeyId, EarlierKeys, KeyError, Keyring};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::{Revision, Store};
use parking_lot::RwLock;

pub use self::choice::StoragePlan;
pub(crate) use self::choice::began_plain;
pub use self::upkeep::keep_data_keys;
use crate::Error;

/// The data keys of a node. Clones share them.
#[derive(Clone)]
pub struct Encryption(Arc<KeySources>);

struct KeySources {
    store: Store,
    driver: Handle,
    owner: OwnerId,
    /// The keys that the node had at its start; `None` at an open node.
    keys_at_start: Option<BTreeSet<DataKey>>,
    /// The keyring as of a revision of the store, once it has a current key.
    cached: RwLock<Option<(Revision, Arc<Keyring>)>>,
    /// The key that a read or a list has last failed to find.
    last_missing_key: RwLock<Option<DataKeyId>>,
}

impl Encryption {
    pub(crate) fn new(store: Store, driver: Handle) -> Self {
        let identity = store.identity();
        Self(Arc::new(KeySources {
            store,
            driver,
            owner: identity.owner(),
            keys_at_start: identity
                .node_credentials
                .map(|credentials| credentials.secrets.data_keys),
            cached: RwLock::default(),
            last_missing_key: RwLock::default(),
        }))
    }

    /// Returns whether this node can encrypt at all, which an open node cannot.
    pub fn is_available(&self) -> bool {
        self.0.keys_at_start.is_some()
    }

    /// Fails if this node is open, and so cannot encrypt.
    pub fn check_available(&self) -> Result<(), Error> {
        if self.is_available() {
            return Ok(());
        }
        let why = "An open network has no secret from which a key could come, so it cannot \
                   encrypt. Give the nodes a network secret or a root key.";
        Err(Error::Conflict("no-encryption", why.to_owned()))
    }

    /// Returns the keys that this node has now: the current one from the ledger, those that it had
    /// at its start, and the earlier ones from their record. The result is cached.
    pub(crate) fn keyring(&self) -> Result<Arc<Keyring>, Error> {
        let sources = &*self.0;
        let blob = EarlierKeys::blob(sources.owner);
        if let Some((revision, keyring)) = &*sources.cached.read()
            && sources.store.is_unchanged(blob, *revision)
        {
            return Ok(Arc::clone(keyring));
        }

        let revision = sources.store.revision();
        let current = sources.driver.access()?.ledger().data_key().cloned();
        let keys_at_start = sources.keys_at_start.clone().unwrap_or_default();
        let keyring = Keyring::new(
            sources.owner,
            current,
            &keys_at_start,
            &self.earlier_keys()?,
        );
        let keyring = Arc::new(keyring);
        // Do not cache a keyring that lacks the current key. That key arrives with the ledger, and
        // a change of the ledger does not renew the cache.
        if keyring.current().is_ok() {
            *sources.cached.write() = Some((revision, Arc::clone(&keyring)));
        }
        Ok(keyring)
    }

    /// Remembers for `doctor` if `error` is about a key that this node lacks.
    fn note_missing_key(&self, error: &KeyError) {
        if let KeyError::Missing(id) = error {
            *self.0.last_missing_key.write() = Some(*id);
        }
    }

    /// Reads the record with the keys of replaced secrets.
    fn earlier_keys(&self) -> Result<EarlierKeys, Error> {
        let record = self.0.store.blob(EarlierKeys::blob(self.0.owner))?;
        Ok(EarlierKeys::of(&record.unwrap_or_default()))
    }
}

impl From<KeyError> for Error {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::NoKey => Self::MissingKey(
                "This node has not got the key for encrypting from another node of its owner yet. \
                 Try again, or run `gossip-cdn doctor`."
                    .to_owned(),
            ),
            KeyError::Missing(id) => Self::MissingKey(format!(
                "This is encrypted under a network secret that this node does not have (key {id}). \
                 It is not damaged. If the secret was replaced, restart the node with the new one \
                 in GOSSIP_CDN_SECRET, and the old one in GOSSIP_CDN_OLD_SECRET."
            )),
            KeyError::OtherOwner => Self::UnknownBlob,
            KeyError::Mismatch => Self::internal(error),
        }
    }
}
