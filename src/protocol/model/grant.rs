//! Access tokens and shared links in a closed network. A grant is the set of permissions that a client has, with an
//! expiry time.
//!
//! 1. An access token is a grant signed by the issuing node. Other nodes need only the issuer's public key to verify
//!    it, so a new token works everywhere immediately.
//! 2. A shared link (similar to a presigned URL) is a node's signature over one blob and an expiry time. No node stores
//!    it.
//! 3. Tokens and shared links are valid at all nodes that have the same owner as the issuing node, until they expire or
//!    the issuing node is expelled.
//! 4. The [`ledger`] holds the state that a signature cannot carry: revocations, bytes used, and the secrets of S3 key
//!    pairs.

pub mod ledger;

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::model::ids::{BlobId, NameError, NodeId, text_serde};
use crate::model::signing::{SecretKey, Signature};
use crate::model::time::WallTime;

/// Every token begins with this.
const FORMAT: &str = "gcdt1";

/// One thing that a client may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// Read blobs, lists, messages and the status; share blobs.
    Read = 1,
    /// Upload and replace blobs; send messages.
    Write = 2,
    /// Delete blobs.
    Delete = 4,
    /// Manage members and tokens. It includes the other rights, because its holder could issue them.
    Admin = 8,
}

/// A set of rights that is not empty. Its text is a list such as `read,write`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rights(u8);

/// The name of a grant, and the access key of a key pair: a random number that is no secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GrantId(pub u64);

/// What a client may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    /// Its name.
    pub id: GrantId,
    /// The node that issued it.
    pub issuer: NodeId,
    /// What it allows.
    pub rights: Rights,
    /// When it ends.
    pub until: WallTime,
    /// How many bytes the client may upload in all; `None` for any number.
    pub bytes: Option<u64>,
}

/// A token. Its text is a secret, so it has no `Debug`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SignedGrant {
    /// What it claims.
    pub grant: Grant,
    /// The issuer's signature of [`Grant::said`].
    pub signature: Signature,
}

/// The query of a shared link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Share {
    /// When it ends, in seconds since 1970.
    pub until: u64,
    /// The node that issued it.
    pub by: NodeId,
    /// The issuer's signature of [`Share::said`].
    pub sig: Signature,
}

/// Why a token, a key pair or a shared link does not hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invalid {
    /// It cannot be read, or its signature is wrong.
    Garbled,
    /// No node of this node's owner issued it.
    Foreign,
    /// Its issuer was expelled.
    IssuerExpelled,
    /// It ended at that time.
    Expired(WallTime),
    /// An administrator revoked it.
    Revoked,
    /// This node knows no such key pair.
    UnknownPair,
    /// A node that could know the secret of the key pair was expelled.
    Exposed,
}

impl Right {
    const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Delete, Self::Admin];

    /// Its name in JSON and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Delete => "delete",
            Self::Admin => "admin",
        }
    }
}

impl Rights {
    /// Whether they allow that.
    pub fn allow(self, right: Right) -> bool {
        self.0 & (right as u8 | Right::Admin as u8) != 0
    }
}

impl Grant {
    /// Makes the token. `key` is the issuer's.
    pub fn sign(self, key: &SecretKey) -> SignedGrant {
        SignedGrant { grant: self, signature: key.sign(&self.said()) }
    }

    /// The bytes that the issuer signs.
    pub fn said(&self) -> Vec<u8> {
        [&b"gossip-cdn token 1"[..], &self.fields()].concat()
    }

    fn fields(&self) -> Vec<u8> {
        let numbers = [self.id.0, self.until.0, self.bytes.unwrap_or(u64::MAX)].map(u64::to_be_bytes);
        [numbers.as_flattened(), self.issuer.0.as_bytes(), &[self.rights.0]].concat()
    }
}

impl SignedGrant {
    /// Reads a token, without checking its signature.
    pub fn read(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(FORMAT)?).ok()?;
        let (id, rest) = bytes.split_first_chunk()?;
        let (until, rest) = rest.split_first_chunk()?;
        let (most, rest) = rest.split_first_chunk()?;
        let (issuer, rest) = rest.split_first_chunk()?;
        let (rights, signature) = rest.split_first().filter(|(rights, _)| (1..16).contains(*rights))?;
        let grant = Grant {
            id: GrantId(u64::from_be_bytes(*id)),
            issuer: NodeId(Uuid::from_bytes(*issuer)),
            rights: Rights(*rights),
            until: WallTime(u64::from_be_bytes(*until)),
            bytes: Some(u64::from_be_bytes(*most)).filter(|most| *most != u64::MAX),
        };
        Some(Self { grant, signature: Signature(signature.try_into().ok()?) })
    }
}

impl Share {
    /// Shares a blob until that second. `key` is that of the node `by`.
    pub fn new(blob: BlobId, until: u64, by: NodeId, key: &SecretKey) -> Self {
        Self { until, by, sig: key.sign(&Self::said(blob, until)) }
    }

    /// The bytes that the issuer signs.
    pub fn said(blob: BlobId, until: u64) -> Vec<u8> {
        [&b"gossip-cdn share 1"[..], blob.0.as_bytes(), &until.to_be_bytes()].concat()
    }

    /// When it ends.
    pub fn end(&self) -> WallTime {
        WallTime(self.until.saturating_mul(1000))
    }
}

impl fmt::Display for SignedGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{FORMAT}{}", URL_SAFE_NO_PAD.encode([&self.grant.fields()[..], &self.signature.0].concat()))
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "until={}&by={}&sig={}", self.until, self.by, self.sig)
    }
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = Right::ALL.into_iter().filter(|right| self.0 & *right as u8 != 0).map(Right::name).collect();
        f.write_str(&names.join(","))
    }
}

impl FromStr for Rights {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        text.split(',').try_fold(Self(0), |rights, name| {
            let right = Right::ALL.into_iter().find(|right| right.name() == name.trim());
            right.map(|right| Self(rights.0 | right as u8)).ok_or_else(|| NameError::new(name, "one of read, write, delete or admin"))
        })
    }
}

impl fmt::Display for GrantId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for GrantId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let id = u64::from_str_radix(text, 16).ok().map(Self).filter(|id| id.to_string() == text);
        id.ok_or_else(|| NameError::new(text, "a token id (16 lower-case hexadecimal digits)"))
    }
}

text_serde!(Rights);
text_serde!(GrantId);

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn grant(id: u64, until: u64) -> Grant {
        Grant { id: GrantId(id), issuer: NodeId(Uuid::max()), rights: Rights(3), until: WallTime(until), bytes: Some(100) }
    }

    #[test]
    fn a_token_reads_back_and_no_letter_of_it_can_be_changed() {
        let key = SecretKey::from([1; 32]);
        let checked = |text: &str| {
            SignedGrant::read(text).filter(|token| key.public().has_signed(&token.grant.said(), token.signature)).map(|token| token.grant)
        };
        let text = grant(1, 2).sign(&key).to_string();
        assert_eq!(checked(&text), Some(grant(1, 2)));
        for place in 0..text.len() {
            let mut other = text.clone().into_bytes();
            other[place] = if other[place] == b'A' { b'B' } else { b'A' };
            assert_eq!(checked(str::from_utf8(&other).unwrap()), None, "{place}");
            assert_eq!(checked(text.split_at(place).0), None, "{place}");
        }
    }

    #[test]
    fn rights_allow_what_they_name_and_admin_allows_all() {
        let allowed = |text: &str| Right::ALL.map(|right| text.parse::<Rights>().unwrap().allow(right));
        assert_eq!((allowed("delete,read"), allowed("admin")), ([true, false, true, false], [true; 4]));
        assert!("".parse::<Rights>().is_err() && "read,fly".parse::<Rights>().is_err());
    }
}
