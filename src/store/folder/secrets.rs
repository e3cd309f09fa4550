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
    /// Describes the folder of the node with these `credentials`, which is encrypted with `key`.
    fn new(key: DataKeyId, credentials: &NodeCredentials) -> Self {
        Self {
            key,
            replaced: None,
            // A node's id comes from its first key, even if it has another one now.
            node: NodeId::from_public_key(&credentials.first.0),
            network: credentials.network.id,
        }
    }

    fn read(dir: &Path) -> Option<Self> {
        checked_json::from_slice(&fs::read(dir.join(FILE_NAME)).ok()?).ok()
    }

    /// Returns the error for an attempt to open this folder, at `dir`, without its key.
    fn refusal(self, dir: &Path) -> OpenError {
        OpenError::WrongSecret {
            dir: dir.to_owned(),
            folder: self,
        }
    }
}

/// Returns the bytes to store for the value `name` in [`tables::META`]. Only the [`SECRET_VALUES`]
/// are encrypted, and only if `keys` has a current key.
pub(crate) fn encode(keys: &FolderKeys, name: &str, value: &[u8]) -> Vec<u8> {
    if SECRET_VALUES.contains(&name) {
        keys.encrypt(name, value)
    } else {
        value.to_vec()
    }
}

/// Undoes [`encode`]: returns the plain form of the value `name`, whose bytes in [`tables::META`]
/// are `stored`.
pub(crate) fn decode(keys: &FolderKeys, name: &str, stored: &[u8]) -> Result<Vec<u8>, Error> {
    if !SECRET_VALUES.contains(&name) {
        return Ok(stored.to_vec());
    }
    keys.decrypt(name, stored).map_err(|error| match error {
        KeyError::Mismatch => Error::Corrupted(format!("the value {name} cannot be decrypted")),
        // A missing key is no damage, so it must not be reported as corruption.
        KeyError::NoKey | KeyError::Missing(_) | KeyError::OtherOwner => {
            Error::Io(io::Error::other(error))
        }
    })
}

impl View {
    /// Reads and decrypts one of the [`SECRET_VALUES`], or returns `None` if it is absent. A value
    /// that is encrypted with an unknown key is an error, but counts as absent if
    /// [`Options::set_aside_keys_in`] names a folder.
    pub(crate) fn secret_value(
        &self,
        options: &Options,
        name: &str,
    ) -> Result<Option<Vec<u8>>, Error> {
        let Some(row) = self.get(tables::META, name)? else {
            return Ok(None);
        };
        let keys = &options.folder_keys;
        if options.set_aside_keys_in.is_some() && missing_key(keys, row.value()).is_some() {
            return Ok(None);
        }
        decode(keys, name, row.value()).map(Some)
    }

    /// Reads one of the [`SECRET_VALUES`] with [`Self::secret_value`], and parses it as JSON.
    /// Returns the default if the value is absent.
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

/// Returns the id of the key with which `stored` is encrypted, if `keys` lacks that key. Returns
/// `None` if `stored` can be read.
fn missing_key(keys: &FolderKeys, stored: &[u8]) -> Option<DataKeyId> {
    FolderKeys::key_of(stored).filter(|id| !keys.contains(*id))
}

/// Checks that the `options` have the key that `encryption.json` in `dir` names, and otherwise
/// fails with [`OpenError::WrongSecret`]. Writes nothing.
pub(crate) fn check_file(dir: &Path, options: &Options) -> Result<(), OpenError> {
    let Some(folder) = EncryptedFolder::read(dir) else {
        return Ok(());
    };
    let has_key = options.folder_keys.contains(folder.key);
    // The key is not needed if its values will be set aside, or if there is no store yet.
    if has_key || options.set_aside_keys_in.is_some() || Store::is_new(dir) {
        return Ok(());
    }
    Err(folder.refusal(dir))
}

/// Handles the [`SECRET_VALUES`] that are encrypted with a key that the `options` lack. Copies them
/// to the folder [`Options::set_aside_keys_in`] if there is one. Otherwise returns the error with
/// which the opening must fail.
///
/// That error needs the node's id from its credentials. A store without credentials gets no error
/// here, and fails later, when the value is read.
pub(crate) fn set_aside_or_refuse(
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
        if let Some(aside) = &options.set_aside_keys_in {
            save(aside.join(name), row.value())?;
        } else if let Some(credentials) = view.meta(tables::CREDENTIALS)? {
            return Ok(Some(EncryptedFolder::new(key, &credentials).refusal(dir)));
        }
    }
    Ok(None)
}

/// Updates `encryption.json` in `dir`, so that it names the current key and the node `identity`.
/// Removes the file if the folder is not encrypted.
pub(crate) fn update_file(dir: &Path, identity: &Identity, keys: &FolderKeys) -> io::Result<()> {
    let path = dir.join(FILE_NAME);
    let (Some(key), Some(credentials)) = (keys.current(), &identity.node_credentials) else {
        return remove_if_present(&path);
    };
    let before = EncryptedFolder::read(dir);
    let mut folder = EncryptedFolder::new(key.id(), credentials);
    // The previous key stays on record until the key changes again.
    folder.replaced = match before {
        Some(before) if before.key != folder.key => Some(before.key),
        Some(before) => before.replaced,
        None => None,
    };
    if before == Some(folder) {
        return Ok(());
    }
    // Remove the old file first. If it outlasted a failed write, it would name the old key, and the
    // next start would refuse the right secret.
    remove_if_present(&path)?;
    save(path, &checked_json::to_vec(&folder)?)
}

/// Replaces the file at `path` atomically, and creates its folder if necessary.
fn save(path: PathBuf, bytes: &[u8]) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        make_dir(parent)?;
    }
    replace(&path, &path.with_extension("new"), bytes).map(drop)
}

/// Returns whether the private key of `identity` is on the disk in plain form, or is about to be
/// written so. A key that this start encrypts stays exposed, because freed pages keep their bytes.
pub(crate) fn is_key_exposed(
    view: &View,
    identity: &Identity,
    keys: &FolderKeys,
) -> Result<bool, Error> {
    let stored = view.get(tables::META, tables::SECRET)?;
    // An encrypted row would differ from the key itself.
    let is_stored_plain = stored.is_some_and(|row| row.value() == identity.secret);
    let will_be_stored_plain = keys.current().is_none();
    Ok(is_stored_plain || will_be_stored_plain)
}

impl Store {
    /// Returns whether this folder has had unencrypted keys under the owner's present secret, so
    /// that the thief of its disk could get the current data key. Also returns true if the node has
    /// no credentials.
    pub fn has_had_plain_keys(&self) -> Result<bool, gossip_cdn_protocol::StoreError> {
        let Some(credentials) = self.identity().node_credentials else {
            return Ok(true);
        };
        // This is the public key of the last secret under which the folder had plain keys.
        let exposed_under = crate::reading(|| self.shared.view()?.meta(tables::EXPOSED_UNDER))?;
        Ok(exposed_under == Some(credentials.owner_public_key()))
    }
}
