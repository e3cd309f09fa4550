//! The JSON form of records, which nodes send, store, hash and sign.
//!
//! A field that has its default value is left out. So a later release can add a field without
//! changing the hash or the signature of any existing record.

use serde::Serialize;

/// Serializes a value from a record or a message. Equal values have equal bytes, because all maps
/// and sets are ordered.
pub fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all map keys of records and messages serialize as strings")
}

/// Returns the length of `value` as JSON, in bytes.
pub fn size(value: &impl Serialize) -> usize {
    to_bytes(value).len()
}
