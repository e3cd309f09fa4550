//! JSON with a checksum, for the files that are outside the database.
//!
//! The JSON is followed by its CRC-32C, as eight hexadecimal digits. So the result is text, and has
//! no line break.

use std::io;

use crc_fast::crc32_iscsi;
use serde::Serialize;
use serde::de::DeserializeOwned;

const DIGITS: usize = 8;

/// Encodes a value.
pub fn to_vec(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut bytes = serde_json::to_vec(value)?;
    bytes.extend(checksum(&bytes).into_bytes());
    Ok(bytes)
}

/// Decodes a value. Fails with [`io::ErrorKind::InvalidData`] if the bytes have changed.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    match bytes.split_last_chunk::<DIGITS>() {
        Some((json, sum)) if sum == checksum(json).as_bytes() => Ok(serde_json::from_slice(json)?),
        Some(_) | None => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a file in the data folder does not match its checksum",
        )),
    }
}

fn checksum(json: &[u8]) -> String {
    format!("{:0DIGITS$x}", crc32_iscsi(json))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn no_flipped_bit_goes_unnoticed() {
        let value = json!({"sum": "1000 euro"});
        let bytes = to_vec(&value).unwrap();
        assert_eq!(from_slice::<Value>(&bytes).unwrap(), value);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(from_slice::<Value>(&flipped).is_err(), "{bit}");
        }
    }
}
