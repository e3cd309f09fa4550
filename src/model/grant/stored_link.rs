//! Stored links: shared links that are records, so that they can be listed and have a password and
//! a quota (proposal 0072).
//!
//! Records reach the nodes of guests too. So a record has only the hash of its link's secret.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use super::{Creator, Invalid, KeyGeneration, Secret};
use crate::admission::NetworkSecret;
use crate::encryption::Encrypted;
use crate::grant::author::Authors;
use crate::grant::identity::Subject;
use crate::ids::{BlobId, ContentHash, NameError, first_eight};
use crate::owner::OwnerId;
use crate::owner::system::SystemRecord;
use crate::record::Record;
use crate::time::WallTime;

/// The token of a stored link: 128 bits, written as 22 characters. It has no `Debug`, so that it is
/// never logged.
#[derive(Clone, Copy)]
pub struct LinkSecret(pub [u8; 16]);

/// The key from which the tokens of stored links are derived, so that their URLs can be shown
/// again. It has no `Debug`, so that it is never logged.
#[derive(Clone, Copy)]
pub struct LinkKey(pub(super) ContentHash);

/// The name of a stored link in lists and logs: 16 hexadecimal digits from its digest. It is not
/// secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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
    /// What the link opens: see [`super::link::LinkContents::target`].
    pub target: BlobId,
    /// If the link opens a folder: the length of the folder's key prefix, in bytes.
    pub folder: Option<u16>,
    /// The path of the link's URL.
    pub path: String,
    /// What the link is for; may be empty.
    pub name: String,
    /// The key that created the link. The link stops working when that key does.
    pub creator: Creator,
    /// The roles and the claims of the creator, if that is a person who has signed in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Encrypted<Subject>>,
    /// The creator by the name that people know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authors: Option<Encrypted<Authors>>,
    /// The generation in which the link was created. The link ends with it, like an access key.
    pub generation: KeyGeneration,
    /// When the link was created.
    pub created: WallTime,
    /// When the link expires.
    pub until: WallTime,
    /// A slow hash of the link's secret and its password, if it has one.
    pub password: Option<Secret>,
    /// Whether the link allows downloads and lists.
    pub may_read: bool,
    /// How many bytes may be uploaded with the link in total; `None` if it allows no uploads.
    pub quota: Option<u64>,
    /// How many bytes have been uploaded with the link.
    pub used: u64,
}

impl LinkSecret {
    /// Returns the hash of this secret, which is what the link's record stores.
    pub fn digest(&self) -> ContentHash {
        ContentHash(blake3::derive_key("gossip-cdn link digest 1", &self.0))
    }

    /// Returns the id of this secret's link.
    pub fn id(&self) -> LinkId {
        LinkId::of(self.digest())
    }
}

impl LinkKey {
    /// Derives the key of the links that are created under the secret of an owner.
    pub fn of(secret: &NetworkSecret) -> Self {
        let text = secret.reveal();
        let key = blake3::derive_key("gossip-cdn link secret 1", text.as_bytes());
        Self(ContentHash(key))
    }

    /// Derives the token of the link that has this `seed`.
    pub fn token_for(self, seed: ContentHash) -> LinkSecret {
        let Self(ContentHash(key)) = self;
        let mut token = [0; 16];
        blake3::Hasher::new_keyed(&key)
            .update(&seed.0)
            .finalize_xof()
            .fill(&mut token);
        LinkSecret(token)
    }
}

impl LinkId {
    fn of(digest: ContentHash) -> Self {
        Self(first_eight(&digest.0.into()))
    }

    /// Returns the GUID of the link's record.
    pub fn blob(self, owner: OwnerId) -> BlobId {
        BlobId::hidden(owner, &format!("link {self}"), true)
    }
}

impl StoredLink {
    /// Returns the link in `record`. A recovery may have left concurrent versions. The link is then
    /// revoked if any of them is a delete, and otherwise the version with the most uploaded bytes
    /// counts.
    pub fn of(record: &Record) -> Result<&Self, Invalid> {
        let mut links = Vec::new();
        for version in record.versions() {
            let Some(SystemRecord::Link(link)) = version.content.system() else {
                return Err(Invalid::Revoked);
            };
            links.push(link);
        }
        links
            .into_iter()
            .max_by_key(|link| link.used)
            .ok_or(Invalid::Unknown)
    }

    /// Returns this link's id.
    pub fn id(&self) -> LinkId {
        LinkId::of(self.digest)
    }

    /// Returns how many more bytes may be uploaded with this link.
    pub fn bytes_left(&self) -> u64 {
        self.quota.unwrap_or(0).saturating_sub(self.used)
    }
}

impl FromStr for LinkSecret {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| Invalid::Unknown)?;
        bytes.try_into().map(Self).map_err(|_| Invalid::Unknown)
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
        // Accept only the spelling that `Display` writes.
        match u64::from_str_radix(text, 16).map(Self) {
            Ok(id) if id.to_string() == text => Ok(id),
            Ok(_) | Err(_) => Err(NameError::new(
                text,
                "the id of a link, such as 5f0a9fa17c1c8d6e",
            )),
        }
    }
}

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
