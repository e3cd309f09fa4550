//! Shared links: URLs that open one blob or folder without a key until they expire. People get
//! [stored links](super::stored_link). The **signed links** here cost no write, like the presigned
//! URLs of S3.
//!
//! 1. A link carries a token that a node has signed. No node stores the token. All nodes of the
//!    same owner can verify it, so a new link works on all of them immediately.
//! 2. The token identifies the shared blob or folder, which must match the rest of the URL.
//! 3. The token names the key that created the link. The link stops working when that key does.
//! 4. Each link also has an id, by which it can be revoked on its own.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use uuid::Uuid;

use super::stored_link::LinkSecret;
use super::{Creator, Invalid, KeyId};
use crate::ids::{BlobId, NodeId, first_eight};
use crate::signing::{SecretKey, Signature};
use crate::time::WallTime;

/// The query parameter that carries the token.
pub const PARAMETER: &str = "share";
/// The bit that is clear in the id of an issued key. It is set in the id of a link, an admin key or
/// a root key.
pub const LINK_BIT: u64 = 1 << 63;
/// The bits that the ids of all links from one key share, so that the ledger can count the
/// revocations of each key.
pub const CREATOR_BITS: u64 = 0xffff << 47;
/// The encoded length of the folder's prefix in a link that opens no folder.
const NO_FOLDER: u16 = u16::MAX;

/// The signed contents of a link's token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkContents {
    /// The GUID of the shared blob. For an object or a folder, a hash of its GUID and its bucket's
    /// incarnation.
    pub target: BlobId,
    /// When the link expires.
    pub until: WallTime,
    /// The key that created the link.
    pub creator: Creator,
    /// The node that signed the link.
    pub signer: NodeId,
    /// If the link opens a folder: the length of the folder's key prefix, in bytes.
    pub folder: Option<u16>,
    /// A random number, so that two links to the same blob can be revoked separately.
    pub nonce: u32,
}

/// The token of a signed link. Its text is a secret, so it has no `Debug`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SignedLink {
    /// The contents of the token.
    pub contents: LinkContents,
    /// The signer's signature of [`LinkContents::signed_bytes`].
    pub signature: Signature,
}

/// The value of [`PARAMETER`]. The two kinds differ in their length.
#[derive(Clone, Copy)]
pub enum LinkCredential {
    /// The token of a signed link, which carries its own proof.
    Signed(SignedLink),
    /// The secret of a stored link, which leads to a record.
    Stored(LinkSecret),
}

impl FromStr for LinkCredential {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match text.parse() {
            Ok(secret) => Ok(Self::Stored(secret)),
            Err(_) => text.parse().map(Self::Signed),
        }
    }
}

impl LinkContents {
    /// Signs the link with `key`, which must be the key of the node `self.signer`.
    pub fn sign(self, key: &SecretKey) -> SignedLink {
        SignedLink {
            contents: self,
            signature: key.sign(&self.signed_bytes()),
        }
    }

    /// Returns the bytes that the signature covers.
    pub fn signed_bytes(&self) -> Vec<u8> {
        [&b"gossip-cdn share 2"[..], &self.encode()].concat()
    }

    /// Encodes all fields in the order in which [`SignedLink::decode`] reads them.
    fn encode(&self) -> Vec<u8> {
        let creator_kind = match self.creator {
            Creator::AdminKey(_) => 0,
            Creator::RootKey(_) => 1,
            Creator::Issued(_) => 2,
            Creator::Subject(_) => 3, // No node signs or accepts such a link.
        };
        [
            &self.nonce.to_be_bytes()[..],
            &self.until.0.to_be_bytes(),
            &[creator_kind],
            &self.creator.id().0.to_be_bytes(),
            self.signer.0.as_bytes(),
            self.target.0.as_bytes(),
            &self.folder.unwrap_or(NO_FOLDER).to_be_bytes(),
        ]
        .concat()
    }
}

impl SignedLink {
    /// Returns the id by which the link is revoked. Its [`CREATOR_BITS`] come from the creator, and
    /// the rest is a hash.
    pub fn id(&self) -> KeyId {
        let hash = first_eight(&blake3::hash(&self.encode()));
        let creator = self.contents.creator.id().0;
        KeyId(LINK_BIT | (creator & CREATOR_BITS) | (hash & !CREATOR_BITS))
    }

    fn encode(&self) -> Vec<u8> {
        [&self.contents.encode()[..], &self.signature.0].concat()
    }

    /// Decodes a token, without checking its signature. Returns `None` if it is malformed.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (nonce, rest) = bytes.split_first_chunk()?;
        let (until, rest) = rest.split_first_chunk()?;
        let (kind, rest) = rest.split_first()?;
        let (creator, rest) = rest.split_first_chunk()?;
        let (signer, rest) = rest.split_first_chunk()?;
        let (target, rest) = rest.split_first_chunk()?;
        let (folder, signature) = rest.split_first_chunk()?;

        let folder = u16::from_be_bytes(*folder);
        let contents = LinkContents {
            target: BlobId(Uuid::from_bytes(*target)),
            until: WallTime(u64::from_be_bytes(*until)),
            creator: match (kind, KeyId(u64::from_be_bytes(*creator))) {
                (0, id) => Creator::AdminKey(id),
                (1, id) => Creator::RootKey(id),
                (2, id) => Creator::Issued(id),
                _ => return None,
            },
            signer: NodeId(Uuid::from_bytes(*signer)),
            folder: (folder != NO_FOLDER).then_some(folder),
            nonce: u32::from_be_bytes(*nonce),
        };
        Some(Self {
            contents,
            signature: Signature(signature.try_into().ok()?),
        })
    }
}

/// Parses a token, without checking its signature.
impl FromStr for SignedLink {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| Invalid::Unknown)?;
        Self::decode(&bytes).ok_or(Invalid::Unknown)
    }
}

impl fmt::Display for SignedLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.encode()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_letter_of_a_token_can_be_changed() {
        let key = SecretKey::from([1; 32]);
        let verified = |text: &str| {
            let token = text.parse::<SignedLink>().ok()?;
            key.public()
                .has_signed(&token.contents.signed_bytes(), token.signature)
                .then_some(token.contents)
        };
        for creator in [Creator::AdminKey(KeyId(6)), Creator::Issued(KeyId(7))] {
            let target = BlobId(Uuid::nil());
            let signer = NodeId(Uuid::max());
            let contents = LinkContents {
                target,
                until: WallTime(2),
                creator,
                signer,
                folder: Some(3),
                nonce: 4,
            };
            let text = contents.sign(&key).to_string();
            assert_eq!(verified(&text), Some(contents));
            for at in 0..text.len() {
                let mut other = text.clone().into_bytes();
                other[at] = if other[at] == b'A' { b'B' } else { b'A' };
                assert_eq!(verified(str::from_utf8(&other).unwrap()), None, "{at}");
                assert_eq!(verified(text.split_at(at).0), None, "{at}");
            }
        }
    }
}
