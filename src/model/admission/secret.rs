//! The network secret: the text in a node's configuration from which the key of its owner is made.
//!
//! The text is `gcdn-secret-`, then the secret in hexadecimal, then the first eight digits of the
//! SHA-256 of these digits. The checksum catches typing errors, and passwords that a person has
//! made up. A Helm template can compute it.
//!
//! The founder's secret has 32 random bytes. A guest's also has the network and the guest's
//! charter.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

use super::invitation::{Unread, charter_bytes, network_bytes};
use super::{Charter, Network, OwnerKey};
use crate::ids::{NetworkId, PublicKey, is_lower_hex};
use crate::signing::SecretKey;

const PREFIX: &str = "gcdn-secret-";
const CHECKSUM_DIGITS: usize = 8;

/// The secret of an owner. `Debug` shows only its public half.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkSecret {
    pub(super) key: SecretKey,
    pub(super) guest: Option<(Network, Box<Charter>)>,
}

/// A text that this program has not generated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a network secret, or it is incomplete: copy the whole value that `gossip-cdn \
     secret` prints"
)]
pub struct SecretError;

impl NetworkSecret {
    /// The secret of a founder. `random` comes from a secure random source.
    pub fn new(random: [u8; 32]) -> Self {
        Self {
            key: random.into(),
            guest: None,
        }
    }

    /// The key that signs for the owner.
    pub fn key(&self) -> &SecretKey {
        &self.key
    }

    /// The key of the network in which the secret counts.
    pub fn network_key(&self) -> PublicKey {
        self.guest
            .as_ref()
            .map_or_else(|| self.key.public(), |(network, _)| network.key)
    }

    /// The network of a guest. A founder's secret does not tell its network.
    pub fn network_of_guest(&self) -> Option<NetworkId> {
        self.guest.as_ref().map(|(network, _)| network.id)
    }

    /// The owner's key in the network with that id.
    pub fn owner_key(&self, id: NetworkId) -> OwnerKey {
        let charter = self.guest.as_ref().map(|(_, charter)| charter.clone());
        OwnerKey {
            network: Network {
                id,
                key: self.network_key(),
            },
            charter,
            secret: self.key.clone(),
        }
    }

    /// The text for the configuration.
    pub fn reveal(&self) -> String {
        let guest = self.guest.as_ref().map(|(network, charter)| {
            [network_bytes(*network), charter_bytes(Some(charter))].concat()
        });
        let digits =
            Hex(&[self.key.to_bytes().to_vec(), guest.unwrap_or_default()].concat()).to_string();
        format!("{PREFIX}{digits}{}", checksum(&digits))
    }

    fn read(text: &str) -> Option<Self> {
        let text = text
            .trim()
            .strip_prefix(PREFIX)
            .filter(|text| is_lower_hex(text) && text.len().is_multiple_of(2))?;
        let (digits, _) = text
            .split_at_checked(text.len().checked_sub(CHECKSUM_DIGITS)?)
            .filter(|(digits, sum)| checksum(digits) == *sum)?;
        let bytes: Vec<u8> = (0..digits.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok())
            .collect::<Option<_>>()?;
        let mut unread = Unread(&bytes);
        let key = SecretKey::from(unread.array::<32>()?);
        let guest = if unread.0.is_empty() {
            None
        } else {
            Some((unread.network()?, Box::new(unread.charter()??)))
        };
        unread.0.is_empty().then_some(Self { key, guest })
    }
}

impl FromStr for NetworkSecret {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        Self::read(text).ok_or(SecretError)
    }
}

struct Hex<'a>(&'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

fn checksum(digits: &str) -> String {
    Hex(&Sha256::digest(digits)[..CHECKSUM_DIGITS / 2]).to_string()
}
