//! Keeps the keys in the database from the thief of a disk (proposal 0085).
//!
//! 1. The values in [`SECRET_VALUES`] are encrypted if the node has a secret in its settings. Every
//!    start writes them again, so they follow a change of that secret in one commit.
//! 2. The file `encryption.json` names their key. So a wrong secret is refused before anything is
//!    opened for writing. The file is derived data, and every start corrects it.
//! 3. A missing key is never taken for damage, and no value is overwritten that could not be read.

use std::path::{Path, PathBuf};
use std::{fs, io};

use gossip_cdn_platform::file::{remove_if_present, replace};
use gossip_cdn_protocol::model::admission::NodeCredentials;
use gossip_cdn_protocol::model::encryption::{DataKeyId, FolderKeys, KeyError};
use gossip_cdn_protocol::{NetworkId, NodeId};
use redb::Error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{OpenError, checked_json, make_dir};
use crate::view::View;
use crate::{Identity, Options, Store, tables};

/// The values in [`tables::META`] that have keys.
const SECRET_VALUES: [&str; 3] = [tables::SECRET, tables::OWNER_SECRETS, tables::LEDGER];
const FILE_NAME: &str = "encryption.json";

/// What can be known of an encrypted folder without its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedFolder {
    key: DataKeyId,
    /// The key that the folder had before, if its secret was ever replaced.
    pub replaced: Option<DataKeyId>,
    /// The node that has last run in the folder.
    pub node: NodeId,
    /// Its network.
    pub network: NetworkId,
}

impl EncryptedFolder {
    fn new(key: DataKeyId, credentials: &NodeCredentials) -> Self {
        Self {
            key,
            replaced: None,
            node: NodeId::from_public_key(&credentials.first.0),
            network: credentials.network.id,
        }
    }

    fn read(dir: &Path) -> Option<Self> {
        checked_json::from_slice(&fs::read(dir.join(FILE_NAME)).ok()?).ok()
    }

    fn refusal(self, dir: &Path) -> OpenError {
        OpenError::WrongSecret {
            dir: dir.to_owned(),
            folder: self,
        }
    }
}

/// Returns the bytes to store for the value `name` in [`tables::META`].
pub(crate) fn encode(keys: &FolderKeys, name: &str, value: &[u8]) -> Vec<u8> {
    if SECRET_VALUES.contains(&name) {
        keys.encrypt(name, value)
    } else {
        value.to_vec()
    }
}

/// Returns the value `name` of [`tables::META`] that is stored as these bytes.
pub(crate) fn decode(keys: &FolderKeys, name: &str, stored: &[u8]) -> Result<Vec<u8>, Error> {
    if !SECRET_VALUES.contains(&name) {
        return Ok(stored.to_vec());
    }
    keys.decrypt(name, stored).map_err(|error| match error {
        KeyError::Mismatch => Error::Corrupted(format!("the value {name} cannot be decrypted")),
        KeyError::NoKey | KeyError::Missing(_) | KeyError::OtherOwner => {
            Error::Io(io::Error::other(error))
        }
    })
}

impl View {
    /// Returns one of the [`SECRET_VALUES`]. A value whose key is missing counts as absent if the
    /// `options` give it up.
    pub(crate) fn secret_value(
        &self,
        options: &Options,
        name: &str,
    ) -> Result<Option<Vec<u8>>, Error> {
        let Some(row) = self.get(tables::META, name)? else {
            return Ok(None);
        };
        let keys = &options.folder_keys;
        if options.sets_keys_aside.is_some() && missing_key(keys, row.value()).is_some() {
            return Ok(None);
        }
        decode(keys, name, row.value()).map(Some)
    }

    /// Like [`Self::secret_value`], for JSON. An absent value is the default.
    pub(crate) fn secret_json<T: DeserializeOwned + Default>(
        &self,
        options: &Options,
        name: &str,
    ) -> Result<T, Error> {
        match self.secret_value(options, name)? {
            Some(json) => tables::from_json(&json),
            None => Ok(T::default()),
        }
    }
}

/// Returns the key that opens `stored`, if it is not among `keys`.
fn missing_key(keys: &FolderKeys, stored: &[u8]) -> Option<DataKeyId> {
    FolderKeys::key_of(stored).filter(|id| !keys.contains(*id))
}

/// Fails if the file in `dir` names a key that the `options` lack. Only reads.
pub(crate) fn check_file(dir: &Path, options: &Options) -> Result<(), OpenError> {
    match EncryptedFolder::read(dir) {
        Some(folder)
            if !options.folder_keys.contains(folder.key)
                && options.sets_keys_aside.is_none()
                && !Store::is_new(dir) =>
        {
            Err(folder.refusal(dir))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the error for a database with values that the `options` cannot open. If they give those
/// values up, saves them as files instead.
pub(crate) fn check_values(
    dir: &Path,
    view: &View,
    options: &Options,
) -> Result<Option<OpenError>, Error> {
    for name in SECRET_VALUES {
        let Some(row) = view.get(tables::META, name)? else {
            continue;
        };
        let Some(key) = missing_key(&options.folder_keys, row.value()) else {
            continue;
        };
        if let Some(aside) = &options.sets_keys_aside {
            save(aside.join(name), row.value())?;
        } else if let Some(credentials) = view.meta(tables::CREDENTIALS)? {
            return Ok(Some(EncryptedFolder::new(key, &credentials).refusal(dir)));
        }
    }
    Ok(None)
}

/// Makes the file in `dir` describe the values that were just written for `identity`.
pub(crate) fn update_file(dir: &Path, identity: &Identity, keys: &FolderKeys) -> io::Result<()> {
    let path = dir.join(FILE_NAME);
    let (Some(key), Some(credentials)) = (keys.current(), &identity.node_credentials) else {
        return remove_if_present(&path);
    };
    let before = EncryptedFolder::read(dir);
    let mut folder = EncryptedFolder::new(key.id(), credentials);
    folder.replaced = match before {
        Some(before) if before.key != folder.key => Some(before.key),
        Some(before) => before.replaced,
        None => None,
    };
    if before == Some(folder) {
        return Ok(());
    }
    // If the new file cannot be written, the old one must not refuse the right secret.
    remove_if_present(&path)?;
    save(path, &checked_json::to_vec(&folder)?)
}

fn save(path: PathBuf, bytes: &[u8]) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        make_dir(parent)?;
    }
    replace(&path, &path.with_extension("new"), bytes).map(drop)
}

/// Returns whether the disk has, or has had, the present key of `identity` in plain form. Freed
/// pages keep their bytes, so encrypting a key later does not end that.
pub(crate) fn is_key_exposed(
    view: &View,
    identity: &Identity,
    keys: &FolderKeys,
) -> Result<bool, Error> {
    let stored = view.get(tables::META, tables::SECRET)?;
    Ok(keys.current().is_none() || stored.is_some_and(|row| row.value() == identity.secret))
}

impl Store {
    /// Returns whether the thief of this folder's disk could get the current data key.
    pub fn has_had_plain_keys(&self) -> Result<bool, gossip_cdn_protocol::StoreError> {
        let Some(credentials) = self.identity().node_credentials else {
            return Ok(true);
        };
        let exposed = crate::reading(|| self.shared.view()?.meta(tables::EXPOSED_UNDER))?;
        Ok(exposed == Some(credentials.owner_public_key()))
    }
}
