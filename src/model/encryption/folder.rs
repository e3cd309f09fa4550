//! Encrypts the keys in a node's data folder with the secret in its settings.
//!
//! An encrypted value begins with [`MAGIC`], and continues like the field of a record. So a reader
//! can tell it from the plain value that a node without that secret has written.

use super::{DataKey, DataKeyId, KeyError};
use crate::admission::NetworkSecret;

const MAGIC: &[u8] = b"gossip-cdn encrypted\n";

/// The field of a record is bound to that record as its place. A value in the data folder has no
/// place, and is bound only to its name.
const NO_PLACE: &[u8] = b"";

/// The keys of a data folder, the current one first. A node without a secret in its settings has
/// none, and its folder is plain.
///
/// These are not the data keys, because invited nodes have those, and must not learn the secret.
#[derive(Debug, Clone, Default)]
pub struct FolderKeys(Vec<DataKey>);

impl FolderKeys {
    /// Derives the keys from `secrets`, of which the first is the current one.
    pub fn of<'a>(secrets: impl IntoIterator<Item = &'a NetworkSecret>) -> Self {
        let purpose = "gossip-cdn 2027 key of a data folder";
        let derive = |secret: &NetworkSecret| DataKey::derived(purpose, secret.key());
        Self(secrets.into_iter().map(derive).collect())
    }

    /// Returns the key under which values are written, or `None` if they stay plain.
    pub fn current(&self) -> Option<&DataKey> {
        self.0.first()
    }

    /// Returns whether one of these keys has that id.
    pub fn contains(&self, id: DataKeyId) -> bool {
        self.0.iter().any(|key| key.id() == id)
    }

    /// Returns the id of the key that opens `stored`, or `None` if that value is plain.
    pub fn key_of(stored: &[u8]) -> Option<DataKeyId> {
        let id = stored.strip_prefix(MAGIC)?.first_chunk()?;
        Some(DataKeyId(*id))
    }

    /// Returns the bytes to store for the value `name`: encrypted with the current key, or
    /// unchanged if the node has no key.
    pub fn encrypt(&self, name: &str, plain: &[u8]) -> Vec<u8> {
        match self.current() {
            Some(key) => [MAGIC, &key.encrypt_bytes(NO_PLACE, name, plain)].concat(),
            None => plain.to_vec(),
        }
    }

    /// Returns the value `name` that is stored as these bytes. Bytes that are not encrypted are
    /// returned unchanged. Fails if their key is not among these, or if they were altered.
    pub fn decrypt(&self, name: &str, stored: &[u8]) -> Result<Vec<u8>, KeyError> {
        let Some(id) = Self::key_of(stored) else {
            return Ok(stored.to_vec());
        };
        let key = self.0.iter().find(|key| key.id() == id);
        let key = key.ok_or(KeyError::Missing(id))?;
        key.decrypt_bytes(NO_PLACE, name, &stored[MAGIC.len()..])
    }

    /// Returns whether `stored` is in the form in which [`Self::encrypt`] would write it now.
    pub fn is_current(&self, stored: &[u8]) -> bool {
        Self::key_of(stored) == self.current().map(DataKey::id)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn keys(secrets: &[u8]) -> FolderKeys {
        let secret = |byte: &u8| NetworkSecret::new([*byte; 32]);
        FolderKeys::of(&Vec::from_iter(secrets.iter().map(secret)))
    }

    #[test]
    fn a_value_opens_with_its_secret_in_either_place_and_with_no_other() {
        let stored = keys(&[1]).encrypt("a", b"plain");
        assert_eq!(keys(&[2, 1]).decrypt("a", &stored).unwrap(), b"plain");
        assert!(keys(&[1]).is_current(&stored) && !keys(&[2, 1]).is_current(&stored));
        assert_eq!(keys(&[1]).decrypt("b", &stored), Err(KeyError::Mismatch));
        for others in [keys(&[]), keys(&[2])] {
            let error = others.decrypt("a", &stored);
            assert_matches!(error, Err(KeyError::Missing(_)));
        }
        let data_key = DataKey::of_owner(&[1; 32].into());
        assert!(!keys(&[1]).contains(data_key.id()));
    }
}
