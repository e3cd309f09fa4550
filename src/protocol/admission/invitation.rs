//! Invitations, and the text that a person copies.
//!
//! The text is [`FORMAT`], then these bytes in base64url:
//!
//! ```text
//! invitation  network (32), secret (32), kind (1), what the kind names, addresses on one line each, checksum (4)
//! kind 0      for nodes: charter, terms
//! kind 1      for a guest: guest, terms
//! kind 2      the backup of an owner's key: charter
//! charter     0 for the founder; or 1, the key of the guest's invitation (32), its terms, guest, key (32), signature (64)
//! terms       until (8), uses (4), signature (64)
//! guest       number (4), votes (1), length of the name (1), name
//! ```

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{Charter, Terms};
use crate::ids::PublicKey;
use crate::member::is_base_url;
use crate::owner::{Guest, OwnerId};
use crate::signing::{SecretKey, Signature};
use crate::time::WallTime;

/// Most addresses in an invitation.
pub const MAX_ADDRESSES: usize = 5;
/// What the text of an invitation begins with: its format.
pub const FORMAT: &str = "gcdn1";

/// An invitation to a closed network. Its text is what a person copies to the new node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation {
    /// The key of the network.
    pub network: PublicKey,
    /// Base URLs of members; at most [`MAX_ADDRESSES`].
    pub addresses: Vec<String>,
    pub(super) secret: SecretKey,
    pub(super) invited: Box<Invited>,
}

/// What a node becomes with an invitation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Invited {
    /// One more node of the owner with that charter.
    Node(Option<Charter>, Terms),
    /// The first node of a new owner.
    Guest(Guest, Terms),
    /// A node that has the key of the owner with that charter. The secret is that key.
    KeyHolder(Option<Charter>),
}

/// A text that is no invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is no invitation, or not all of it: copy the whole text that `gossip-cdn invite` prints after --join")]
pub struct BadInvitation;

impl Invitation {
    /// The owner of the nodes that come with it.
    pub fn owner(&self) -> OwnerId {
        match &*self.invited {
            Invited::Node(charter, _) | Invited::KeyHolder(charter) => {
                charter.as_ref().map_or(OwnerId::FOUNDER, |charter| charter.guest.id)
            }
            Invited::Guest(guest, _) => guest.id,
        }
    }

    /// When it ends; `None` unless it is for nodes, and gives no key of an owner.
    pub fn for_nodes_until(&self) -> Option<WallTime> {
        match &*self.invited {
            Invited::Node(_, terms) => Some(terms.until),
            Invited::Guest(..) | Invited::KeyHolder(_) => None,
        }
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let invited = match &*self.invited {
            Invited::Node(charter, terms) => [vec![0], charter_bytes(charter.as_ref()), terms_bytes(terms)].concat(),
            Invited::Guest(guest, terms) => [vec![1], guest_bytes(guest), terms_bytes(terms)].concat(),
            Invited::KeyHolder(charter) => [vec![2], charter_bytes(charter.as_ref())].concat(),
        };
        let mut bytes = [&self.network.0[..], &self.secret.to_bytes(), &invited, self.addresses.join("\n").as_bytes()].concat();
        bytes.extend(checksum(&bytes));
        write!(f, "{FORMAT}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Invitation {
    type Err = BadInvitation;

    fn from_str(text: &str) -> Result<Self, BadInvitation> {
        let bytes = text.trim().strip_prefix(FORMAT).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok()).ok_or(BadInvitation)?;
        let whole = bytes.split_last_chunk().filter(|(bytes, sum)| checksum(bytes) == **sum);
        whole.and_then(|(bytes, _)| Unread(bytes).invitation()).ok_or(BadInvitation)
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = *blake3::hash(bytes).as_bytes();
    [a, b, c, d]
}

fn terms_bytes(terms: &Terms) -> Vec<u8> {
    [&terms.until.0.to_be_bytes()[..], &terms.uses.to_be_bytes(), &terms.signature.0].concat()
}

pub(super) fn guest_bytes(guest: &Guest) -> Vec<u8> {
    let length = u8::try_from(guest.name.len()).unwrap_or(u8::MAX);
    [&guest.id.0.to_be_bytes()[..], &[u8::from(guest.votes), length], guest.name.as_bytes()].concat()
}

fn charter_bytes(charter: Option<&Charter>) -> Vec<u8> {
    let Some(Charter { guest, key, terms, accepted }) = charter else { return vec![0] };
    [&[1][..], &terms.key.0, &terms_bytes(terms), &guest_bytes(guest), &key.0, &accepted.0].concat()
}

/// The bytes of an invitation that are still to be read. Each method returns `None` if they end early.
struct Unread<'a>(&'a [u8]);

impl Unread<'_> {
    fn invitation(mut self) -> Option<Invitation> {
        let (network, secret) = (PublicKey(self.array()?), SecretKey::from(self.array::<32>()?));
        let invited = Box::new(match self.array()? {
            [0] => Invited::Node(self.charter()?, self.terms(secret.public())?),
            [1] => Invited::Guest(self.guest()?, self.terms(secret.public())?),
            [2] => Invited::KeyHolder(self.charter()?),
            _ => return None,
        });
        let addresses: Vec<String> = std::str::from_utf8(self.0).ok()?.lines().map(str::to_owned).collect();
        let is_usable = (1..=MAX_ADDRESSES).contains(&addresses.len()) && addresses.iter().all(|address| is_base_url(address));
        is_usable.then_some(Invitation { network, addresses, secret, invited })
    }

    fn charter(&mut self) -> Option<Option<Charter>> {
        if self.array()? == [0] {
            return Some(None);
        }
        let invitation = PublicKey(self.array()?);
        let (terms, guest) = (self.terms(invitation)?, self.guest()?);
        Some(Some(Charter { terms, guest, key: PublicKey(self.array()?), accepted: Signature(self.array()?) }))
    }

    fn terms(&mut self, key: PublicKey) -> Option<Terms> {
        let (until, uses) = (WallTime(u64::from_be_bytes(self.array()?)), u32::from_be_bytes(self.array()?));
        Some(Terms { key, until, uses, signature: Signature(self.array()?) })
    }

    fn guest(&mut self) -> Option<Guest> {
        let (id, [votes, length]) = (OwnerId(u32::from_be_bytes(self.array()?)), self.array()?);
        let name = std::str::from_utf8(self.0.split_off(..usize::from(length))?).ok()?.to_owned();
        Some(Guest { id, name, votes: votes != 0 })
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }
}
