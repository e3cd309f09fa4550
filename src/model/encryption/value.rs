//! The encrypted fields of records.
//!
//! ```text
//!  id of the data key (16) | salt (16) | the value's JSON, encrypted | tag (16)
//! ```
//!
//! The salt is a keyed hash of the value and its place, as in the SIV construction (RFC 5297). So
//! equal values in one place stay equal, and the leader can compare them without a key. Whoever may
//! upload to another place learns nothing about this one.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{Aad, LessSafeKey, Nonce};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{DataKey, DataKeyId, KeyError, Keyring, Salt, TAG, cipher, nonce};
use crate::ids::{BlobId, ContentHash};
use crate::record::json;

/// The bytes before the ciphertext: the id of the data key, and the salt.
const HEAD: usize = 32;

/// Returns the nonce of every value, which is that of a stream's first and last chunk. It can be
/// constant because each salt gives another key.
fn constant_nonce() -> Nonce {
    let is_last = true;
    nonce(0, is_last)
}

/// A type whose values records have in encrypted form.
pub trait SecretField: Serialize + DeserializeOwned {
    /// Distinguishes this field from the other encrypted fields of its record.
    const NAME: &str;
}

/// A value that only the nodes of its record's owner can read. Its text is base64.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Encrypted<T> {
    /// At least a head and a tag.
    bytes: Arc<[u8]>,
    value: PhantomData<fn() -> T>,
}

/// A setting with secrets. It is encrypted unless the network is open, and so has no keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Confidential<T> {
    /// The setting of an open network.
    Plain(T),
    /// The setting of a closed network.
    Encrypted(Encrypted<T>),
}

impl DataKey {
    /// Encrypts `plain` as the field `name` of `place`, which identifies what has that field, such
    /// as a record. Equal arguments give equal results.
    pub fn encrypt_bytes(&self, place: &[u8], name: &str, plain: &[u8]) -> Vec<u8> {
        let inputs = [place, name.as_bytes(), plain];
        let salt = ContentHash(self.keyed_hash("gossip-cdn 2027 salt of a value", &inputs)).tag();
        let mut bytes = Vec::with_capacity(HEAD + plain.len() + TAG);
        bytes.extend_from_slice(&self.id().0);
        bytes.extend_from_slice(&salt);
        bytes.extend_from_slice(plain);
        let tag = self
            .cipher_of_value(place, name, &salt)
            .seal_in_place_separate_tag(constant_nonce(), Aad::empty(), &mut bytes[HEAD..])
            .expect("a value is far below the limit of AES-GCM");
        bytes.extend_from_slice(tag.as_ref());
        bytes
    }

    /// Decrypts what [`Self::encrypt_bytes`] has returned for the same `place` and `name`. Fails
    /// with [`KeyError::Missing`] if the bytes name another data key.
    pub fn decrypt_bytes(
        &self,
        place: &[u8],
        name: &str,
        encrypted: &[u8],
    ) -> Result<Vec<u8>, KeyError> {
        let (id, rest) = encrypted.split_first_chunk().ok_or(KeyError::Mismatch)?;
        let (salt, ciphertext) = rest.split_first_chunk().ok_or(KeyError::Mismatch)?;
        if *id != self.id().0 {
            return Err(KeyError::Missing(DataKeyId(*id)));
        }
        let mut bytes = ciphertext.to_vec();
        let plain = self
            .cipher_of_value(place, name, salt)
            .open_in_place(constant_nonce(), Aad::empty(), &mut bytes)
            .map_err(|_| KeyError::Mismatch)?;
        let length = plain.len();
        bytes.truncate(length);
        Ok(bytes)
    }

    /// Encrypts a field of the record `blob`.
    pub fn encrypt<T: SecretField>(&self, blob: BlobId, value: &T) -> Encrypted<T> {
        let bytes = self.encrypt_bytes(blob.0.as_bytes(), T::NAME, &json::to_bytes(value));
        Encrypted {
            bytes: bytes.into(),
            value: PhantomData,
        }
    }

    /// Returns the cipher for the field `name` of `place`. Each salt gives another key, so the
    /// nonce can be constant.
    fn cipher_of_value(&self, place: &[u8], name: &str, salt: &Salt) -> LessSafeKey {
        let inputs = [place, name.as_bytes(), salt];
        cipher(&self.keyed_hash("gossip-cdn 2027 key of a value", &inputs))
    }
}

impl Keyring {
    /// Encrypts a field of the record `blob` with the current key.
    pub fn encrypt<T: SecretField>(
        &self,
        blob: BlobId,
        value: &T,
    ) -> Result<Encrypted<T>, KeyError> {
        Ok(self.key_for(blob)?.encrypt(blob, value))
    }

    /// Decrypts a field of the record `blob`.
    pub fn decrypt<T: SecretField>(
        &self,
        blob: BlobId,
        value: &Encrypted<T>,
    ) -> Result<T, KeyError> {
        let key = self.find(blob, value.key())?;
        let json = key.decrypt_bytes(blob.0.as_bytes(), T::NAME, &value.bytes)?;
        serde_json::from_slice(&json).map_err(|_| KeyError::Mismatch)
    }
}

impl<T> Encrypted<T> {
    /// Wraps the result of [`Self::as_bytes`]. Returns `None` if it is too short.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        (bytes.len() >= HEAD + TAG).then(|| Self {
            bytes: bytes.into(),
            value: PhantomData,
        })
    }

    /// Returns the encrypted value in binary.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the id of the data key that opens this value.
    pub fn key(&self) -> DataKeyId {
        DataKeyId(self.bytes.first_chunk().copied().unwrap_or_default())
    }

    /// Returns the length of the plain value as JSON, in bytes.
    pub fn plain_size(&self) -> usize {
        self.bytes.len() - HEAD - TAG
    }
}

impl<T: Serialize> Confidential<T> {
    /// Returns the length of the plain value as JSON, in bytes.
    pub fn plain_size(&self) -> usize {
        match self {
            Self::Plain(value) => json::size(value),
            Self::Encrypted(value) => value.plain_size(),
        }
    }
}

impl<T> fmt::Debug for Encrypted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(&self.bytes))
    }
}

impl<T> Serialize for Encrypted<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.bytes))
    }
}

impl<'de, T> Deserialize<'de> for Encrypted<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let bytes = STANDARD.decode(text).map_err(D::Error::custom)?;
        Self::from_bytes(&bytes).ok_or_else(|| D::Error::custom("an encrypted value is too short"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encryption::keys::tests::{key, keyring};
    use crate::owner::OwnerId;

    #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
    struct Word(String);

    impl SecretField for Word {
        const NAME: &str = "word";
    }

    fn place(key: &str) -> BlobId {
        BlobId::of_key(OwnerId::FOUNDER, "app", key)
    }

    #[test]
    fn equal_values_stay_equal_only_in_one_place_and_under_one_key() {
        let encrypt = |secret, at, text: &str| key(secret).encrypt(place(at), &Word(text.into()));
        let value = encrypt(1, "a", "yes");
        assert_eq!(value, encrypt(1, "a", "yes"));
        for other in [
            encrypt(1, "a", "no!"),
            encrypt(1, "b", "yes"),
            encrypt(2, "a", "yes"),
        ] {
            assert_ne!(value.as_bytes()[16..HEAD], other.as_bytes()[16..HEAD]);
        }
    }

    #[test]
    fn a_value_opens_only_unchanged_in_its_own_record_and_with_its_key() {
        let word = Word("secret".into());
        let value = keyring(&[1]).encrypt(place("a"), &word).unwrap();
        assert_eq!(keyring(&[2, 1]).decrypt(place("a"), &value), Ok(word));

        let of_guest = BlobId::of_key(OwnerId(7), "app", "a");
        for (secret, blob, error) in [
            (2, place("a"), KeyError::Missing(key(1).id())),
            (1, place("b"), KeyError::Mismatch),
            (1, of_guest, KeyError::OtherOwner),
            (1, BlobId(uuid::Uuid::nil()), KeyError::OtherOwner),
        ] {
            assert_eq!(keyring(&[secret]).decrypt(blob, &value), Err(error));
        }
        for index in 0..value.as_bytes().len() {
            let mut bytes = value.as_bytes().to_vec();
            bytes[index] ^= 1;
            let changed = Encrypted::<Word>::from_bytes(&bytes).unwrap();
            assert!(keyring(&[1]).decrypt(place("a"), &changed).is_err());
        }
    }
}
