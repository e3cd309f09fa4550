//! Data keys, and how they reach the other nodes of their owner.
//!
//! 1. A node encrypts with the key of the secret that has admitted it. A node with that secret
//!    derives the key, and an invited node gets it as a [`SignedDataKey`] in the ledger.
//! 2. The keys of replaced secrets are in a system record, [`EarlierKeys`], encrypted under each
//!    later key. So the newest secret opens everything, and an older one opens nothing new.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Encrypted, SecretField};
use crate::ids::{BlobId, ContentHash, PublicKey};
use crate::owner::OwnerId;
use crate::owner::system::SystemRecord;
use crate::record::{Record, json};
use crate::signing::{SecretKey, Signature};

/// Most keys that a node takes from those entries of [`EarlierKeys`] that the thief of an earlier
/// secret may have written. A precondition grows with each key.
const MAX_KEYS: usize = 64;
/// Most bytes of JSON in the entries under other keys that a node keeps when it writes its own.
const MAX_OTHER_BYTES: usize = 256 << 10;
const SIGNED: &[u8] = b"gossip-cdn: this is the data key of my secret";

/// A key from which the keys of values and blocks are derived. `Debug` shows only its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "ContentHash", into = "ContentHash")]
pub struct DataKey {
    id: DataKeyId,
    secret: [u8; 32],
}

/// Names a [`DataKey`] in what it has encrypted. It is not secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DataKeyId(pub [u8; 16]);

/// A data key with the signature of the secret from which it comes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SignedDataKey {
    /// The key.
    pub key: DataKey,
    signature: Signature,
}

/// The content of the system record with the data keys of replaced secrets. Each entry has the keys
/// that came before the one under which it is encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EarlierKeys(BTreeSet<Encrypted<BTreeSet<DataKey>>>);

/// The data keys that a node has of its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring {
    owner: OwnerId,
    current: Option<DataKey>,
    earlier: BTreeSet<DataKey>,
}

/// Why something cannot be encrypted or decrypted. None of this is a sign of damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The node has not got the key of the secret that has admitted it.
    #[error("this node has no key to encrypt with")]
    NoKey,
    /// The content names a key that the node lacks.
    #[error("this node lacks the key {0}")]
    Missing(DataKeyId),
    /// The record belongs to another owner, or to none.
    #[error("this node has no keys of the record's owner")]
    OtherOwner,
    /// The key does not open the content. No honest node has written it like that.
    #[error("the encrypted content does not match its key")]
    Mismatch,
}

impl DataKey {
    /// Returns the data key of the owner whose key is `owner`.
    pub fn of_owner(owner: &SecretKey) -> Self {
        Self::derived("gossip-cdn 2027 data key of an owner", owner)
    }

    /// Derives a key from the secret key of an owner. Different purposes give unrelated keys.
    pub(super) fn derived(purpose: &str, owner: &SecretKey) -> Self {
        ContentHash(blake3::derive_key(purpose, &owner.to_bytes())).into()
    }

    /// Returns the name of this key.
    pub fn id(&self) -> DataKeyId {
        self.id
    }

    /// Returns a hash of `inputs` that nobody can compute without this key. Different purposes give
    /// unrelated results.
    pub fn keyed_hash(&self, purpose: &str, inputs: &[&[u8]]) -> [u8; 32] {
        self.hasher(purpose, inputs).finalize().into()
    }

    /// Returns a BLAKE3 hasher that derives a key for `purpose` from this key and `inputs`. Each
    /// input is preceded by its length, so that different lists never give the same bytes.
    pub(super) fn hasher(&self, purpose: &str, inputs: &[&[u8]]) -> blake3::Hasher {
        let mut hasher = blake3::Hasher::new_derive_key(purpose);
        hasher.update(&self.secret);
        for input in inputs {
            hasher.update(&(input.len() as u64).to_be_bytes());
            hasher.update(input);
        }
        hasher
    }
}

impl From<ContentHash> for DataKey {
    /// Makes a key of 32 secret bytes. Its id is derived from them, and does not reveal them.
    fn from(ContentHash(secret): ContentHash) -> Self {
        let hash = blake3::derive_key("gossip-cdn 2027 id of a key", &secret);
        Self {
            id: DataKeyId(ContentHash(hash).tag()),
            secret,
        }
    }
}

impl From<DataKey> for ContentHash {
    fn from(key: DataKey) -> Self {
        Self(key.secret)
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the data key {}", self.id)
    }
}

impl fmt::Display for DataKeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl SignedDataKey {
    /// Derives the data key of `owner`, and signs it.
    pub fn of_owner(owner: &SecretKey) -> Self {
        let key = DataKey::of_owner(owner);
        let signature = owner.sign(&[SIGNED, &key.id.0, &key.secret].concat());
        Self { key, signature }
    }

    /// Returns whether the secret half of `owner` has signed this key.
    pub fn is_signed_by(&self, owner: PublicKey) -> bool {
        let signed = [SIGNED, &self.key.id.0, &self.key.secret].concat();
        owner.has_signed(&signed, self.signature)
    }
}

impl SecretField for BTreeSet<DataKey> {
    const NAME: &str = "earlier keys";
}

impl EarlierKeys {
    /// Returns the GUID of the record that has the earlier keys of `owner`.
    pub fn blob(owner: OwnerId) -> BlobId {
        BlobId::hidden(owner, "earlier keys", true)
    }

    /// Returns the entries of all concurrent versions in `record`.
    pub fn of(record: &Record) -> Self {
        let mut merged = Self::default();
        for version in record.versions() {
            if let Some(SystemRecord::EarlierKeys(Self(entries))) = version.content.system() {
                merged.0.extend(entries.iter().cloned());
            }
        }
        merged
    }

    /// Returns these entries with one that has all earlier keys of `keyring`, encrypted under its
    /// current key. Returns `None` if that entry is there already, or if there are no earlier keys.
    pub fn updated(&self, keyring: &Keyring) -> Result<Option<Self>, KeyError> {
        if keyring.earlier.is_empty() {
            return Ok(None);
        }
        let entry = keyring.encrypt(Self::blob(keyring.owner), &keyring.earlier)?;
        if self.0.contains(&entry) {
            return Ok(None);
        }
        // The new entry replaces any other under the current key. The entries under other keys stay
        // for the nodes that have only those keys, unless they have grown too large.
        let mut entries = self.0.clone();
        entries.retain(|other| other.key() != entry.key());
        if json::size(&entries) > MAX_OTHER_BYTES {
            entries.clear();
        }
        entries.insert(entry);
        Ok(Some(Self(entries)))
    }
}

impl Keyring {
    /// Creates the keyring of a node of `owner`. It encrypts with `current`, and can also decrypt
    /// with the keys in `known`, and with those of `stored` that any of them opens.
    pub fn new(
        owner: OwnerId,
        current: Option<DataKey>,
        known: &BTreeSet<DataKey>,
        stored: &EarlierKeys,
    ) -> Self {
        let mut keyring = Self {
            owner,
            current,
            earlier: known.clone(),
        };
        let current_id = keyring.current.as_ref().map(DataKey::id);
        // The thief of an earlier secret can write entries under that key, but not under the
        // current one. So only a limited number of keys is taken from the other entries. An entry
        // that no known key opens is skipped.
        let mut trusted = Vec::new();
        let mut doubtful = Vec::new();
        for entry in &stored.0 {
            let keys = keyring.decrypt(EarlierKeys::blob(owner), entry);
            let is_under_current_key = Some(entry.key()) == current_id;
            if is_under_current_key {
                trusted.extend(keys.unwrap_or_default());
            } else {
                doubtful.extend(keys.unwrap_or_default());
            }
        }
        doubtful.truncate(MAX_KEYS);
        keyring.earlier.extend(trusted.into_iter().chain(doubtful));
        keyring.earlier.retain(|key| Some(key.id) != current_id);
        keyring
    }

    /// Returns the owner of these keys.
    pub fn owner(&self) -> OwnerId {
        self.owner
    }

    /// Returns the key with which this node encrypts.
    pub fn current(&self) -> Result<&DataKey, KeyError> {
        self.current.as_ref().ok_or(KeyError::NoKey)
    }

    /// Returns all keys, the current one first.
    pub fn keys(&self) -> impl Iterator<Item = &DataKey> {
        self.current.iter().chain(&self.earlier)
    }

    /// Returns the key with which this node encrypts the content of the record `blob`.
    pub fn key_for(&self, blob: BlobId) -> Result<&DataKey, KeyError> {
        self.check_owner(blob)?;
        self.current()
    }

    /// Returns the key `id`, to decrypt the content of the record `blob`.
    pub(super) fn find(&self, blob: BlobId, id: DataKeyId) -> Result<&DataKey, KeyError> {
        self.check_owner(blob)?;
        let mut keys = self.keys();
        keys.find(|key| key.id == id).ok_or(KeyError::Missing(id))
    }

    /// Fails unless the record `blob` belongs to the owner of these keys. Without this check, a
    /// guest could copy encrypted content into a record of its own, and have a node decrypt it.
    fn check_owner(&self, blob: BlobId) -> Result<(), KeyError> {
        if blob.owner() == Some(self.owner) {
            Ok(())
        } else {
            Err(KeyError::OtherOwner)
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::encryption) fn key(secret: u8) -> DataKey {
        DataKey::of_owner(&[secret; 32].into())
    }

    /// The keyring of a founder's node with these secrets, the current one first.
    pub(in crate::encryption) fn keyring(secrets: &[u8]) -> Keyring {
        reading(secrets, &EarlierKeys::default())
    }

    fn reading(secrets: &[u8], stored: &EarlierKeys) -> Keyring {
        let known = secrets.iter().copied().map(key).collect();
        Keyring::new(OwnerId::FOUNDER, Some(key(secrets[0])), &known, stored)
    }

    #[test]
    fn the_newest_secret_opens_all_keys_and_an_older_one_no_later_key() {
        let mut stored = EarlierKeys::default();
        assert_eq!(stored.updated(&keyring(&[1])), Ok(None));
        for secrets in [[2, 1], [3, 2]] {
            stored = stored
                .updated(&reading(&secrets, &stored))
                .unwrap()
                .unwrap();
        }
        for (secret, expected) in [(3, &[1, 2, 3][..]), (2, &[1, 2]), (1, &[1]), (4, &[4])] {
            let keyring = reading(&[secret], &stored);
            let keys = BTreeSet::from_iter(keyring.keys().cloned());
            assert_eq!(keys, expected.iter().copied().map(key).collect());
            assert_eq!(stored.updated(&keyring), Ok(None));
        }
    }

    #[test]
    fn a_thief_who_fills_the_entry_of_an_old_secret_displaces_no_key() {
        let stored = EarlierKeys::default().updated(&keyring(&[3, 2, 1]));
        let mut stored = stored.unwrap().unwrap();
        let junk = Vec::from_iter([2].into_iter().chain(10..=255));
        stored = stored.updated(&keyring(&junk)).unwrap().unwrap();
        let keyring = reading(&[3, 2], &stored);
        assert!(keyring.keys().any(|found| *found == key(1)));
        assert!(keyring.keys().count() <= MAX_KEYS + 3);
    }

    #[test]
    fn keys_that_a_thief_has_stored_before_the_change_displace_no_real_one() {
        let junk = Vec::from_iter([1].into_iter().chain(10..=255));
        let mut stored = EarlierKeys::default()
            .updated(&keyring(&junk))
            .unwrap()
            .unwrap();
        for other in 10..40 {
            let padding = keyring(&[&[other], &junk[..]].concat());
            stored
                .0
                .extend(EarlierKeys::default().updated(&padding).unwrap().unwrap().0);
        }

        let stored = stored.updated(&reading(&[2, 1], &stored)).unwrap().unwrap();
        assert!(json::size(&stored) < MAX_OTHER_BYTES);
        let newcomer = reading(&[2], &stored);
        assert!(newcomer.keys().any(|found| *found == key(1)));
        assert_eq!(stored.updated(&newcomer), Ok(None));
    }

    #[test]
    fn a_signed_key_belongs_to_one_secret() {
        let [own, other] = [1, 2].map(|secret| SecretKey::from([secret; 32]));
        let mut signed = SignedDataKey::of_owner(&own);
        assert!(signed.is_signed_by(own.public()) && !signed.is_signed_by(other.public()));
        signed.key = key(2);
        assert!(!signed.is_signed_by(own.public()));
    }
}
