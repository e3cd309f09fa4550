//! The ids by which clients name the versions of an object.

use std::fmt;
use std::str::FromStr;

use crate::ids::NameError;
use crate::stamp::Stamp;
use crate::text_serde;

/// Longest version id of another server, in bytes. MinIO's have 36, and Amazon's 32.
const MAX_ID: usize = 64;

/// The id of a version of an object: `null`, 16 hexadecimal digits, or the id from another server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ObjectVersionId {
    /// The one version of a key that was written while versioning was off or suspended.
    Null,
    /// The stamp of the write.
    Stamp(Stamp),
    /// Any other text.
    Foreign(ForeignId),
}

/// A version id of another server: visible ASCII characters, padded with zeros.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ForeignId([u8; MAX_ID]);

impl fmt::Display for ObjectVersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Stamp(stamp) => stamp.fmt(f),
            Self::Foreign(id) => id.fmt(f),
        }
    }
}

impl FromStr for ObjectVersionId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text == "null" {
            return Ok(Self::Null);
        }
        if let Ok(stamp) = text.parse() {
            return Ok(Self::Stamp(stamp));
        }
        let id = ForeignId::new(text).ok_or_else(|| NameError::new(text, "a version id"))?;
        Ok(Self::Foreign(id))
    }
}

text_serde!(ObjectVersionId);

impl ForeignId {
    /// Returns `None` unless `text` has 1 to [`MAX_ID`] visible ASCII characters.
    fn new(text: &str) -> Option<Self> {
        let is_visible = text.bytes().all(|byte| byte.is_ascii_graphic());
        if text.is_empty() || text.len() > MAX_ID || !is_visible {
            return None;
        }
        let mut bytes = [0; MAX_ID];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Some(Self(bytes))
    }
}

impl fmt::Display for ForeignId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(String::from_utf8_lossy(&self.0).trim_end_matches('\0'))
    }
}
