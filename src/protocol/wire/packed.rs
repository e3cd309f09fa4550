//! Encodes a list of fixed-size values as one base64 string, which is a third larger than the raw
//! bytes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Deserializer, Serializer};

use crate::model::item::sketch::Cell;
use crate::model::item::{Item, KeyHash};
use crate::model::summary::Root;

/// A value of a fixed length in bytes, with its numbers in big-endian order.
pub(super) trait Packed: Sized {
    /// The length of a packed value, in bytes.
    const LENGTH: usize;

    /// Appends [`Self::LENGTH`] bytes to `bytes`.
    fn pack(&self, bytes: &mut Vec<u8>);

    /// Reads a value from [`Self::LENGTH`] bytes.
    fn unpack(bytes: &[u8]) -> Self;
}

/// Serializes a list as the base64 of its packed values.
pub(super) fn serialize<T: Packed, S: Serializer>(
    list: &[T],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let mut bytes = Vec::with_capacity(list.len() * T::LENGTH);
    for value in list {
        value.pack(&mut bytes);
    }
    serializer.serialize_str(&STANDARD_NO_PAD.encode(bytes))
}

/// Deserializes a list from the base64 of its packed values.
pub(super) fn deserialize<'de, T: Packed, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
    let bytes = STANDARD_NO_PAD
        .decode(text.as_bytes())
        .map_err(serde::de::Error::custom)?;
    if !bytes.len().is_multiple_of(T::LENGTH) {
        return Err(serde::de::Error::custom(format_args!(
            "list size {} is not a multiple of {} bytes",
            bytes.len(),
            T::LENGTH
        )));
    }
    Ok(bytes.chunks_exact(T::LENGTH).map(T::unpack).collect())
}

/// Copies the first `N` bytes into an array.
fn leading<const N: usize>(bytes: &[u8]) -> [u8; N] {
    std::array::from_fn(|n| bytes[n])
}

impl Packed for u8 {
    const LENGTH: usize = 1;

    fn pack(&self, bytes: &mut Vec<u8>) {
        bytes.push(*self);
    }

    fn unpack(bytes: &[u8]) -> Self {
        bytes[0]
    }
}

impl Packed for Cell {
    const LENGTH: usize = 26;

    fn pack(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.items.to_be_bytes());
        bytes.extend(self.checks.to_be_bytes());
        bytes.extend(self.count.to_be_bytes());
    }

    fn unpack(bytes: &[u8]) -> Self {
        // The layout is 16 bytes of items, 8 bytes of checks and 2 bytes of count, all big-endian.
        let items = leading(bytes);
        let checks = leading(&bytes[16..]);
        let count = leading(&bytes[24..]);
        Self {
            items: u128::from_be_bytes(items),
            checks: u64::from_be_bytes(checks),
            count: u16::from_be_bytes(count),
        }
    }
}

impl Packed for Root {
    const LENGTH: usize = 24;

    fn pack(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.sum.to_be_bytes());
        bytes.extend(self.count.to_be_bytes());
    }

    fn unpack(bytes: &[u8]) -> Self {
        // The layout is 16 bytes of sum and 8 bytes of count, both big-endian.
        Self {
            sum: u128::from_be_bytes(leading(bytes)),
            count: u64::from_be_bytes(leading(&bytes[16..])),
        }
    }
}

impl Packed for Item {
    const LENGTH: usize = 16;

    fn pack(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.bits().to_be_bytes());
    }

    fn unpack(bytes: &[u8]) -> Self {
        Self::from_bits(u128::from_be_bytes(leading(bytes)))
    }
}

impl Packed for KeyHash {
    const LENGTH: usize = 8;

    fn pack(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.0.to_be_bytes());
    }

    fn unpack(bytes: &[u8]) -> Self {
        Self(u64::from_be_bytes(leading(bytes)))
    }
}
