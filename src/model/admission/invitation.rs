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
//! charter     0 for the founder; or 1, the key of the guest's invitation (32), its terms, guest, key (32),
//!             signature (64)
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
/// What the text of an invitation begins with: its format.
pub const FORMAT: &str = "gcdn1";

/// An invitation to a closed network. Its text is what a person copies to the new node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    /// The network.
    pub network: Network,
    /// Members through which the new node enters; at most [`MAX_ENTRANCES`].
    pub entrances: Vec<Entrance>,
    pub(super) secret: SecretKey,
    pub(super) invited: Box<Invited>,
}

/// A member that an invitation names. The new node takes it for a member although its own
/// invitation ended long ago.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entrance {
    /// Its base URL.
    pub address: String,
    /// The first half of its id.
    node: u64,
}

impl Entrance {
    /// That node at that base URL.
    pub fn new(node: NodeId, address: String) -> Self {
        Self {
            address,
            node: node.0.as_u64_pair().0,
        }
    }

    /// Whether it names that node.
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

/// A text that is no invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the invitation is invalid or incomplete: copy the whole line that `gossip-cdn invite` prints"
)]
pub struct InvitationError;

impl Invitation {
    /// The owner of the nodes that come with it.
    pub fn owner(&self) -> OwnerId {
        match &*self.invited {
            Invited::Node(charter, _) => charter
                .as_ref()
                .map_or(OwnerId::FOUNDER, |charter| charter.guest.id),
            Invited::Guest(guest, _) => guest.id,
        }
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let invited = match &*self.invited {
            Invited::Node(charter, terms) => {
                [vec![0], charter_bytes(charter.as_ref()), terms_bytes(terms)].concat()
            }
            Invited::Guest(guest, terms) => {
                [vec![1], guest_bytes(guest), terms_bytes(terms)].concat()
            }
        };
        let mut bytes = [
            &network_bytes(self.network)[..],
            &self.secret.to_bytes(),
            &invited,
        ]
        .concat();
        for Entrance { address, node } in &self.entrances {
            bytes.extend(
                [
                    &node.to_be_bytes()[..],
                    address.trim_start_matches("http://").as_bytes(),
                    b"\n",
                ]
                .concat(),
            );
        }
        bytes.extend(checksum(&bytes));
        write!(f, "{FORMAT}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Invitation {
    type Err = InvitationError;

    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let bytes = text
            .trim()
            .strip_prefix(FORMAT)
            .and_then(|text| URL_SAFE_NO_PAD.decode(text).ok())
            .ok_or(InvitationError)?;
        let whole = bytes
            .split_last_chunk()
            .filter(|(bytes, sum)| checksum(bytes) == **sum);
        whole
            .and_then(|(bytes, _)| Unread(bytes).invitation())
            .ok_or(InvitationError)
    }
}

fn checksum(bytes: &[u8]) -> [u8; 3] {
    let [a, b, c, ..] = *blake3::hash(bytes).as_bytes();
    [a, b, c]
}

pub(super) fn network_bytes(network: Network) -> Vec<u8> {
    [&network.id.0.as_bytes()[..], &network.key.0].concat()
}

fn terms_bytes(terms: &Terms) -> Vec<u8> {
    [
        &terms.until.0.to_be_bytes()[..],
        &terms.uses.to_be_bytes(),
        &terms.signature.0,
    ]
    .concat()
}

pub(super) fn guest_bytes(guest: &Guest) -> Vec<u8> {
    let length = u8::try_from(guest.name.len()).unwrap_or(u8::MAX);
    [
        &guest.id.0.to_be_bytes()[..],
        &[length],
        guest.name.as_bytes(),
    ]
    .concat()
}

pub(super) fn charter_bytes(charter: Option<&Charter>) -> Vec<u8> {
    let Some(Charter {
        guest,
        key,
        terms,
        accepted,
    }) = charter
    else {
        return vec![0];
    };
    [
        &[1][..],
        &terms.key.0,
        &terms_bytes(terms),
        &guest_bytes(guest),
        &key.0,
        &accepted.0,
    ]
    .concat()
}

/// The bytes of an invitation that are still to be read. Each method returns `None` if they end
/// early.
pub(super) struct Unread<'a>(pub(super) &'a [u8]);

impl Unread<'_> {
    fn invitation(mut self) -> Option<Invitation> {
        let network = self.network()?;
        let secret = SecretKey::from(self.array::<32>()?);
        let invited = Box::new(match self.array()? {
            [0] => Invited::Node(self.charter()?, self.terms(secret.public())?),
            [1] => Invited::Guest(self.guest()?, self.terms(secret.public())?),
            _ => return None,
        });
        let entrances: Vec<Entrance> = std::iter::from_fn(|| self.entrance()).collect();
        (1..=MAX_ENTRANCES)
            .contains(&entrances.len())
            .then_some(Invitation {
                network,
                entrances,
                secret,
                invited,
            })
    }

    fn entrance(&mut self) -> Option<Entrance> {
        let node = u64::from_be_bytes(self.array()?);
        let end = self.0.iter().position(|byte| *byte == b'\n')?;
        let text = std::str::from_utf8(self.0.split_off(..=end)?)
            .ok()?
            .trim_end();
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

    fn guest(&mut self) -> Option<Guest> {
        let id = OwnerId(u32::from_be_bytes(self.array()?));
        let [length] = self.array()?;
        let name = std::str::from_utf8(self.0.split_off(..usize::from(length))?)
            .ok()?
            .to_owned();
        Some(Guest { id, name })
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}
