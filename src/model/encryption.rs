//! Encryption of files and secrets under keys that come from an owner's secret (proposal 0084).
//!
//! 1. An owner's [`DataKey`] follows from its secret, so nodes need not agree on it.
//! 2. A data key encrypts nothing itself. Each value and each block has a key of its own, which is
//!    derived from the data key and a salt. So no key is used twice with one nonce.
//! 3. A [`Keyring`] opens only the records of its own owner.
//!
//! The cipher is AES-256-GCM, and keys are derived with BLAKE3.
//!
//! | module | subject |
//! |---|---|
//! | `keys` | data keys, and how they reach the other nodes of their owner |
//! | `value` | the encrypted fields of records |
//! | `block` | the encrypted blocks of files |
//! | `payload` | the digests and the headers of encrypted files |
//! | `folder` | the keys in a node's data folder |

mod block;
mod folder;
mod keys;
mod payload;
mod value;

use ring::aead::{AES_256_GCM, LessSafeKey, Nonce, UnboundKey};

pub use self::block::{BlockDecryptor, BlockEncryption, BlockEncryptor, BlockKey};
pub use self::folder::FolderKeys;
pub use self::keys::{DataKey, DataKeyId, EarlierKeys, KeyError, Keyring, SignedDataKey};
pub use self::payload::{Details, EncryptedFields, FileSummary, PayloadEncryption};
pub use self::value::{Confidential, Encrypted, SecretField};

/// The length of the tag that authenticates a ciphertext, in bytes.
const TAG: usize = 16;

/// Makes the key of one value or block different from all others.
pub type Salt = [u8; 16];

/// Returns AES-256-GCM with that key.
fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has 32 bytes"))
}

/// Returns the nonce of the chunk at `index`, as in age: a counter of 11 bytes, and a byte that
/// marks the last chunk.
fn nonce(index: u64, is_last: bool) -> Nonce {
    let mut bytes = [0; 12];
    // The index has only eight bytes, so the first three of the counter stay zero.
    bytes[3..11].copy_from_slice(&index.to_be_bytes());
    bytes[11] = u8::from(is_last);
    Nonce::assume_unique_for_key(bytes)
}
