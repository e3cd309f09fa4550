//! The JSON form of records, which nodes send, store, hash and sign.
//!
//! A field that has its default value is left out. So a later release can add a field without
//! changing the hash or the signature of any existing record.

use std::io;

use serde::Serialize;

/// Whether a field is left out.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The JSON of a part of a record. Equal values have equal bytes, because all maps and sets are
/// ordered.
pub fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("a record serializes to JSON because all map keys are strings")
}

/// The length of [`to_bytes`].
pub fn size(value: &impl Serialize) -> usize {
    let mut counter = Counter(0);
    serde_json::to_writer(&mut counter, value)
        .expect("a record serializes to JSON because all map keys are strings");
    counter.0
}

struct Counter(usize);

impl io::Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
