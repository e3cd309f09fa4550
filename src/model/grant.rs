//! Access keys: the credentials that the nodes of a closed network issue to clients.
//!
//! 1. A key has an id, a secret and a [`scope`], which lists its permissions and the names of
//!    its policies.
//! 2. The nodes of one owner replicate their keys in the [`ledger`], so a key works on all of these
//!    nodes. The ledger includes the secrets, because a node needs the secret to verify an S3
//!    signature.
//! 3. A key is valid until it expires or is revoked. It also becomes invalid when any node of its
//!    owner is expelled, because that node knows the secret.
//! 4. A key can create a shared [`link`], which opens one blob or folder without a key.
//! 5. A [`policy`] says what is allowed or denied. Named policies, roles and providers are in
//!    [`identity`].

pub mod author;
pub mod identity;
pub mod ledger;
pub mod link;
pub mod policy;
pub mod scope;
pub mod stored_link;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use self::author::Author;
use self::scope::KeyScope;
use crate::ids::{NameError, NodeId};
use crate::text_serde;
use crate::time::WallTime;

/// The expiry time of a key that is valid until it is revoked.
pub const NEVER: WallTime = WallTime(u64::MAX);
/// The maximum length of a key's name, and of a chosen id, in bytes.
pub const MAX_NAME: usize = 64;
/// The maximum length of a secret, in bytes. A quotation mark or a backslash counts twice.
pub const MAX_SECRET: usize = 128;
/// The prefix by which the id of an issued key is recognised.
const ID_PREFIX: &str = "GCDN";

/// The id of an issued key or of a shared link. It is not secret. Its text is `GCDN` and 16
/// hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u64);

/// The fingerprint of an owner's key, and the number of expulsions under that key. Every access key
/// and stored link names the generation in which it was made.
pub type KeyGeneration = (u32, usize);

/// The key that created a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Creator {
    /// The admin key of the node that signed the link. The node revokes this id when the key is
    /// replaced.
    AdminKey(KeyId),
    /// The root key of the node that signed the link. The node revokes this id when the key is
    /// changed or removed.
    RootKey(KeyId),
    /// An issued key.
    Issued(KeyId),
    /// A person who has signed in, by [`crate::grant::identity::Subject::number`]. Only a stored
    /// link has room for their roles.
    Subject(KeyId),
}

impl Creator {
    /// Returns the id under which the key's revocation is recorded.
    pub fn id(self) -> KeyId {
        let (Self::AdminKey(id) | Self::RootKey(id) | Self::Issued(id) | Self::Subject(id)) = self;
        id
    }
}

/// A key that a node has issued. None of its fields ever changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IssuedKey {
    /// The id, which S3 calls the access key id, unless the key has a chosen one.
    pub id: KeyId,
    /// The id that clients send, if the operator has chosen it and the secret: see
    /// [`is_chosen_id`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen_id: Option<String>,
    /// The secret.
    pub secret: Secret,
    /// What the key is for: see [`is_key_name`].
    pub name: String,
    /// What the key may do.
    pub scope: KeyScope,
    /// When the key expires, or [`NEVER`].
    pub until: WallTime,
    /// How many bytes the key may upload in total; `None` for no limit.
    pub bytes: Option<u64>,
    /// The node that issued the key.
    pub issuer: NodeId,
    /// How many nodes of the owner had been expelled when the key was issued. The next expulsion
    /// invalidates the key.
    pub expulsions: usize,
    /// The fingerprint of the owner's key when the key was issued. Replacing the owner's secret
    /// invalidates the key, unless that change is routine.
    pub owner_key: u32,
    /// Who has issued the key, and when.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Author>,
    /// If the key is the successor of another: the name by which policies know them both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_name: Option<String>,
}

/// The secret of a key. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Secret(String);

/// Why a key or a shared link is not valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invalid {
    /// The id is unknown, or the secret or signature is wrong.
    Unknown,
    /// The link was not signed by a node of this node's owner.
    Foreign,
    /// The key or link expired at this time.
    Expired(WallTime),
    /// The key or link was revoked.
    Revoked,
    /// A node that knew the secret, or that signed the link, was expelled; or the network secret
    /// was replaced.
    Exposed,
}

/// Returns whether a key may have this name: at most [`MAX_NAME`] bytes, without control
/// characters.
pub fn is_key_name(name: &str) -> bool {
    name.len() <= MAX_NAME && !name.contains(char::is_control)
}

/// Returns whether an operator may choose `id` as the id of a key. It must fit into the header of
/// an S3 signature, and must not look like a generated id.
pub fn is_chosen_id(id: &str) -> bool {
    const RESERVED: &[u8] = br#":/,="\"#;
    let has_valid_characters = id
        .bytes()
        .all(|byte| byte.is_ascii_graphic() && !RESERVED.contains(&byte));
    (3..=MAX_NAME).contains(&id.len()) && has_valid_characters && id.parse::<KeyId>().is_err()
}

impl IssuedKey {
    /// Returns the id that clients send.
    pub fn public_id(&self) -> String {
        self.chosen_id
            .clone()
            .unwrap_or_else(|| self.id.to_string())
    }

    /// Returns the name by which policies know this key, which is `aws:username`.
    pub fn username(&self) -> String {
        let inherited = self.inherited_name.clone();
        inherited.unwrap_or_else(|| self.public_id())
    }

    /// Returns the generation in which this key was issued.
    pub fn generation(&self) -> KeyGeneration {
        (self.owner_key, self.expulsions)
    }

    /// Returns whether this key belongs to the nodes themselves, which its empty scope shows. No
    /// client gets its secret. While it is valid, it signs temporary keys.
    pub fn is_signer(&self) -> bool {
        self.scope.is_empty()
    }

    /// Returns whether the name, the id and the secret are within their limits.
    pub fn is_well_formed(&self) -> bool {
        let is_id = |name: &str| is_chosen_id(name) || name.parse::<KeyId>().is_ok();
        is_key_name(&self.name)
            && self.author.as_ref().is_none_or(Author::is_well_formed)
            && self.inherited_name.as_deref().is_none_or(is_id)
            && self.chosen_id.as_deref().is_none_or(is_chosen_id)
            && self.secret.is_well_formed()
    }
}

impl Secret {
    /// Wraps a secret.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the secret itself.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns whether this secret is within [`MAX_SECRET`], and has no control character.
    pub fn is_well_formed(&self) -> bool {
        let json_escapes = self.0.matches(['"', '\\']).count();
        self.0.len() + json_escapes <= MAX_SECRET && !self.0.contains(char::is_control)
    }

    /// Compares in constant time. Comparing hashes also hides the length of the secret.
    pub fn matches(&self, given: &str) -> bool {
        blake3::hash(given.as_bytes()) == blake3::hash(self.0.as_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ID_PREFIX}{:016X}", self.0)
    }
}

impl FromStr for KeyId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        const EXPECTED: &str = "the id of an issued key, such as GCDN5F0A9FA17C1C8D6E";
        let invalid = || NameError::new(text, EXPECTED);

        let digits = text.strip_prefix(ID_PREFIX).ok_or_else(invalid)?;
        let is_upper_hex = digits
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'));
        if digits.len() != 16 || !is_upper_hex {
            return Err(invalid());
        }
        u64::from_str_radix(digits, 16)
            .map(Self)
            .map_err(|_| invalid())
    }
}

text_serde!(KeyId);

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    pub(super) fn key(id: u64, until: u64) -> IssuedKey {
        let secret = Secret::new("secret");
        let scope = KeyScope::parse(["read,write"]).unwrap();
        let id = KeyId(id);
        let issuer = NodeId(Uuid::max());
        IssuedKey {
            chosen_id: None,
            id,
            secret,
            name: String::new(),
            scope,
            until: WallTime(until),
            bytes: Some(100),
            issuer,
            expulsions: 0,
            owner_key: u32::MAX,
            author: None,
            inherited_name: None,
        }
    }

    #[test]
    fn an_id_has_one_spelling() {
        assert_eq!("GCDN00000000000000AB".parse(), Ok(KeyId(0xab)));
        for other in [
            "GCDN00000000000000ab",
            "GCDN+0000000000000AB",
            "GCDNAB",
            "00000000000000AB",
            "admin",
        ] {
            assert!(other.parse::<KeyId>().is_err(), "{other}");
        }
    }
}
