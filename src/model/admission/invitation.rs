//! Invitations, and their encoding as text that a user can copy.
//!
//! An invitation admits either more nodes of an existing owner, or a new owner (a guest). The
//! format has these parts:
//!
//! - The *charter* is the certificate for a guest's key.
//! - The *terms* are the invitation's expiry time and number of uses, with a signature.
//! - An *entrance* is a member that the new node contacts first.
//!
//! The text is [`FORMAT`] followed by these fields in base64url, with sizes in bytes:
//!
//! ```text
//! invitation  network, secret (32), kind (1), what the kind names, entrances, checksum (3)
//! kind 0      for nodes: charter, terms
//! kind 1      for a guest: guest, terms
//! network     id (16), key (32)
//! charter     0 for the founder; or 1, the key of the guest's invitation (32), its terms, guest,
//!             key (32), signature (64)
//! terms       until (8), uses (4), signature (64)
//! entrance    the first half of a node id (8), the address without `http://`, a line feed
//! guest       number (4), length of the name (1), name
//! ```

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use super::{Charter, Network, Terms};
use crate::ids::{NetworkId, NodeId, PublicKey};
use crate::member::is_base_url;
use crate::owner::{Guest, OwnerId};
use crate::signing::{SecretKey, Signature};
use crate::time::WallTime;

/// Most entrances in an invitation.
pub const MAX_ENTRANCES: usize = 5;
/// The prefix of an invitation's text, which names the format.
pub const FORMAT: &str = "gcdn1";
/// The kind byte of an invitation for more nodes of an existing owner.
const KIND_NODE: u8 = 0;
/// The kind byte of an invitation for a new guest.
const KIND_GUEST: u8 = 1;

/// An invitation to a closed network. Its text is what a person copies to the new node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    /// The network.
    pub network: Network,
    /// Members through which the new node enters; at most [`MAX_ENTRANCES`].
    pub entrances: Vec<Entrance>,
    pub(super) secret: SecretKey,
    pub(super) invited: Box<Invited>,
    /// The key that a new guest has chosen. It is not part of the invitation's text.
    pub(super) guest_key: Option<SecretKey>,
}

/// A member that an invitation names. The new node accepts this member even if the member's own
/// invitation expired long ago.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entrance {
    /// The member's base URL.
    pub address: String,
    /// The first half of its id.
    node: u64,
}

impl Entrance {
    /// Creates an entrance for `node`, whose base URL is `address`.
    pub fn new(node: NodeId, address: String) -> Self {
        Self {
            address,
            node: node.0.as_u64_pair().0,
        }
    }

    /// Returns whether this entrance names `node`.
    pub fn is(&self, node: NodeId) -> bool {
        self.node == node.0.as_u64_pair().0
    }
}

/// What a node becomes with an invitation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a node holds one at a time")]
pub(super) enum Invited {
    /// One more node of the owner with that charter.
    Node(Option<Charter>, Terms),
    /// The first node of a new owner.
    Guest(Guest, Terms),
}

/// The error for a text that is not a valid invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the invitation is invalid or incomplete: copy the whole line that `gossip-cdn invite` prints"
)]
pub struct InvitationError;

impl Invitation {
    /// Returns this invitation with the key of `secret` as the new guest's key, in place of a
    /// derived one.
    #[must_use]
    pub fn for_guest_with(mut self, secret: &super::NetworkSecret) -> Self {
        self.guest_key = Some(secret.key().clone());
        self
    }

    /// Returns the key that [`Self::for_guest_with`] has set.
    pub fn guest_key(&self) -> Option<&SecretKey> {
        self.guest_key.as_ref()
    }

    /// Returns the public half of this invitation, which the nodes that use it show.
    pub fn public_key(&self) -> PublicKey {
        self.secret.public()
    }

    /// Returns the owner of the nodes that join with this invitation.
    pub fn owner(&self) -> OwnerId {
        match &*self.invited {
            Invited::Node(None, _) => OwnerId::FOUNDER,
            Invited::Node(Some(charter), _) => charter.guest.id,
            Invited::Guest(guest, _) => guest.id,
        }
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = network_bytes(self.network);
        bytes.extend(self.secret.to_bytes());
        match &*self.invited {
            Invited::Node(charter, terms) => {
                bytes.push(KIND_NODE);
                bytes.extend(charter_bytes(charter.as_ref()));
                bytes.extend(terms_bytes(terms));
            }
            Invited::Guest(guest, terms) => {
                bytes.push(KIND_GUEST);
                bytes.extend(guest_bytes(guest));
                bytes.extend(terms_bytes(terms));
            }
        }
        for Entrance { address, node } in &self.entrances {
            bytes.extend(node.to_be_bytes());
            bytes.extend(address.trim_start_matches("http://").as_bytes());
            bytes.push(b'\n');
        }
        bytes.extend(checksum(&bytes));
        write!(f, "{FORMAT}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Invitation {
    type Err = InvitationError;

    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let encoded = text.trim().strip_prefix(FORMAT).ok_or(InvitationError)?;
        let bytes = URL_SAFE_NO_PAD
            .decode(encoded)
            .map_err(|_| InvitationError)?;
        let (fields, expected_checksum) = bytes.split_last_chunk().ok_or(InvitationError)?;
        if checksum(fields) != *expected_checksum {
            return Err(InvitationError);
        }
        FieldReader(fields).invitation().ok_or(InvitationError)
    }
}

fn checksum(bytes: &[u8]) -> [u8; 3] {
    let [a, b, c, ..] = *blake3::hash(bytes).as_bytes();
    [a, b, c]
}

pub(super) fn network_bytes(network: Network) -> Vec<u8> {
    [&network.id.0.as_bytes()[..], &network.key.0].concat()
}

/// Encodes `terms` without their key, which the reader knows from an earlier field.
fn terms_bytes(terms: &Terms) -> Vec<u8> {
    [
        &terms.until.0.to_be_bytes()[..],
        &terms.uses.to_be_bytes(),
        &terms.signature.0,
    ]
    .concat()
}

/// Encodes a guest: its number, the length of its name, and the name.
pub(super) fn guest_bytes(guest: &Guest) -> Vec<u8> {
    let length = u8::try_from(guest.name.len()).unwrap_or(u8::MAX);
    [
        &guest.id.0.to_be_bytes()[..],
        &[length],
        guest.name.as_bytes(),
    ]
    .concat()
}

/// Encodes the charter of a guest. The founder has no charter, which is encoded as one zero byte.
pub(super) fn charter_bytes(charter: Option<&Charter>) -> Vec<u8> {
    let Some(charter) = charter else {
        return vec![0];
    };
    let mut bytes = vec![1];
    bytes.extend(charter.terms.key.0);
    bytes.extend(terms_bytes(&charter.terms));
    bytes.extend(guest_bytes(&charter.guest));
    bytes.extend(charter.key.0);
    bytes.extend(charter.accepted.0);
    bytes
}

/// Reads the fields of an invitation from the front of a slice. Each method returns `None` if the
/// bytes end early or are malformed.
pub(super) struct FieldReader<'a>(pub(super) &'a [u8]);

impl FieldReader<'_> {
    /// Reads a whole invitation, without its checksum.
    fn invitation(mut self) -> Option<Invitation> {
        let network = self.network()?;
        let secret = SecretKey::from(self.array::<32>()?);
        let invited = match self.array()? {
            [KIND_NODE] => Invited::Node(self.charter()?, self.terms(secret.public())?),
            [KIND_GUEST] => Invited::Guest(self.guest()?, self.terms(secret.public())?),
            _ => return None,
        };

        let mut entrances = Vec::new();
        while let Some(entrance) = self.entrance() {
            entrances.push(entrance);
        }
        if entrances.is_empty() || entrances.len() > MAX_ENTRANCES {
            return None;
        }
        Some(Invitation {
            network,
            entrances,
            secret,
            invited: Box::new(invited),
            guest_key: None,
        })
    }

    /// Reads one entrance, a member that the invitation names: half of its node id, and an address
    /// that ends at a line feed and may omit `http://`.
    fn entrance(&mut self) -> Option<Entrance> {
        let node = u64::from_be_bytes(self.array()?);
        let line_feed = self.0.iter().position(|byte| *byte == b'\n')?;
        let line = self.0.split_off(..=line_feed)?;
        let text = std::str::from_utf8(line).ok()?.trim_end();
        let address = if text.contains("://") {
            text.to_owned()
        } else {
            format!("http://{text}")
        };
        is_base_url(&address).then_some(Entrance { address, node })
    }

    pub(super) fn network(&mut self) -> Option<Network> {
        Some(Network {
            id: NetworkId(uuid::Uuid::from_bytes(self.array()?)),
            key: PublicKey(self.array()?),
        })
    }

    /// Reads what [`charter_bytes`] has written. Returns `Some(None)` for the founder, who has no
    /// charter.
    pub(super) fn charter(&mut self) -> Option<Option<Charter>> {
        if self.array()? == [0] {
            return Some(None);
        }
        let invitation = PublicKey(self.array()?);
        let terms = self.terms(invitation)?;
        let guest = self.guest()?;
        Some(Some(Charter {
            terms,
            guest,
            key: PublicKey(self.array()?),
            accepted: Signature(self.array()?),
        }))
    }

    /// Reads the terms of the invitation whose public key is `key`.
    fn terms(&mut self, key: PublicKey) -> Option<Terms> {
        let until = WallTime(u64::from_be_bytes(self.array()?));
        let uses = u32::from_be_bytes(self.array()?);
        Some(Terms {
            key,
            until,
            uses,
            signature: Signature(self.array()?),
        })
    }

    /// Reads what [`guest_bytes`] has written.
    fn guest(&mut self) -> Option<Guest> {
        let id = OwnerId(u32::from_be_bytes(self.array()?));
        let [name_length] = self.array()?;
        let name_bytes = self.0.split_off(..usize::from(name_length))?;
        let name = std::str::from_utf8(name_bytes).ok()?.to_owned();
        Some(Guest { id, name })
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}
