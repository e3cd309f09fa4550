//! Stored links: shared links that are records, so that they can be listed and have a password and
//! a quota (proposal 0072).
//!
//! Records reach the nodes of guests too. So a record has only the hash of its link's secret.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use super::link::Creator;
use super::{Invalid, Secret};
use crate::ids::{BlobId, ContentHash, NameError};
use crate::item::first_eight;
use crate::owner::OwnerId;
use crate::owner::system::SystemRecord;
use crate::record::Record;
use crate::time::WallTime;

/// The token of a stored link: 128 bits, written as 22 characters. It has no `Debug`, so that it is
/// never logged.
#[derive(Clone, Copy)]
pub struct LinkSecret(pub [u8; 16]);

/// The name of a stored link in lists and logs: 16 hexadecimal digits from its digest. It is not
/// secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkId(u64);

/// The record of a link. Only `used` ever changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredLink {
    /// The hash of the link's secret.
    pub digest: ContentHash,
    /// The random bytes from which a node with the network secret can derive the link's secret
    /// again.
    pub seed: ContentHash,
    /// What it opens: see [`super::link::LinkClaims::target`].
    pub target: BlobId,
    /// If it opens a folder: the length of the folder's key prefix, in bytes.
    pub folder: Option<u16>,
    /// The path of its URL.
    pub path: String,
    /// What it is for; may be empty.
    pub name: String,
    /// The key that created it. The link ends with that key.
    pub creator: Creator,
    /// The fingerprint of the owner's key, and the number of expulsions, at its creation. It ends
    /// as an access key does.
    pub generation: (u32, usize),
    /// When it was created.
    pub created: WallTime,
    /// When it expires.
    pub until: WallTime,
    /// A slow hash of the link's secret and its password, if it has one.
    pub password: Option<Secret>,
    /// Whether it allows downloads and lists.
    pub may_read: bool,
    /// How many bytes may be uploaded with it in total; `None` if it allows no uploads.
    pub quota: Option<u64>,
    /// How many bytes have been uploaded with it.
    pub used: u64,
}

impl LinkSecret {
    /// What the record has of it.
    pub fn digest(&self) -> ContentHash {
        ContentHash(blake3::derive_key("gossip-cdn link digest 1", &self.0))
    }

    /// The id of its link.
    pub fn id(&self) -> LinkId {
        LinkId::of(self.digest())
    }
}

impl LinkId {
    fn of(digest: ContentHash) -> Self {
        Self(first_eight(&digest.0.into()))
    }

    /// The GUID of the link's record.
    pub fn blob(self, owner: OwnerId) -> BlobId {
        BlobId::hidden(owner, &format!("link {self}"), true)
    }
}

impl StoredLink {
    /// The link in a record. If a recovery has left concurrent versions, a revocation counts, or
    /// else the greatest use.
    pub fn of(record: &Record) -> Result<&Self, Invalid> {
        let links = record
            .versions()
            .iter()
            .map(|version| match version.content.system() {
                Some(SystemRecord::Link(link)) => Ok(link),
                _ => Err(Invalid::Revoked),
            });
        links
            .collect::<Result<Vec<_>, _>>()?
            .into_iter()
            .max_by_key(|link| link.used)
            .ok_or(Invalid::Unknown)
    }

    /// Its id.
    pub fn id(&self) -> LinkId {
        LinkId::of(self.digest)
    }

    /// How many more bytes may be uploaded with it.
    pub fn bytes_left(&self) -> u64 {
        self.quota.unwrap_or(0).saturating_sub(self.used)
    }
}

impl FromStr for LinkSecret {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        URL_SAFE_NO_PAD
            .decode(text)
            .ok()
            .and_then(|bytes| bytes.try_into().ok())
            .map(Self)
            .ok_or(Invalid::Unknown)
    }
}

impl fmt::Display for LinkSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl FromStr for LinkId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let id = u64::from_str_radix(text, 16)
            .ok()
            .map(Self)
            .filter(|id| id.to_string() == text);
        id.ok_or_else(|| NameError::new(text, "the id of a link, such as 5f0a9fa17c1c8d6e"))
    }
}

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
