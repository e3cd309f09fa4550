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

use super::invitation::{FieldReader, charter_bytes, network_bytes};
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

/// The error for a text that is not a valid network secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is not a network secret, or it is incomplete: copy the whole value that `gossip-cdn \
     secret` prints"
)]
pub struct SecretError;

impl NetworkSecret {
    /// Creates the secret of a founder. `random` must come from a secure random source.
    pub fn new(random: [u8; 32]) -> Self {
        Self {
            key: random.into(),
            guest: None,
        }
    }

    /// Returns the key that signs for the owner.
    pub fn key(&self) -> &SecretKey {
        &self.key
    }

    /// Returns the public key of the network to which this secret belongs.
    pub fn network_key(&self) -> PublicKey {
        match &self.guest {
            Some((network, _)) => network.key,
            // The founder's key is the network's key.
            None => self.key.public(),
        }
    }

    /// Returns the id of the network if this is a guest's secret. A founder's secret does not name
    /// its network.
    pub fn network_of_guest(&self) -> Option<NetworkId> {
        self.guest.as_ref().map(|(network, _)| network.id)
    }

    /// Returns the owner's key in the network with that id.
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

    /// Encodes this secret as the text for a node's configuration.
    pub fn reveal(&self) -> String {
        let mut bytes = self.key.to_bytes().to_vec();
        if let Some((network, charter)) = &self.guest {
            bytes.extend(network_bytes(*network));
            bytes.extend(charter_bytes(Some(charter)));
        }
        let digits = Hex(&bytes).to_string();
        format!("{PREFIX}{digits}{}", checksum(&digits))
    }

    /// Parses the text that [`Self::reveal`] returns. Returns `None` if the text is malformed or
    /// has the wrong checksum.
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim().strip_prefix(PREFIX)?;
        if !is_lower_hex(text) || !text.len().is_multiple_of(2) {
            return None;
        }
        let checksum_start = text.len().checked_sub(CHECKSUM_DIGITS)?;
        let (digits, expected_checksum) = text.split_at_checked(checksum_start)?;
        if checksum(digits) != expected_checksum {
            return None;
        }

        let mut bytes = Vec::new();
        for start in (0..digits.len()).step_by(2) {
            let pair = digits.get(start..start + 2)?;
            bytes.push(u8::from_str_radix(pair, 16).ok()?);
        }
        Self::decode(&bytes)
    }

    /// Decodes the key of a secret, and the network and charter that follow it in a guest's secret.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = FieldReader(bytes);
        let key = SecretKey::from(reader.array::<32>()?);
        if reader.is_at_end() {
            return Some(Self { key, guest: None });
        }

        let network = reader.network()?;
        let charter = reader.charter().flatten()?;
        let guest = Some((network, Box::new(charter)));
        reader.is_at_end().then_some(Self { key, guest })
    }
}

impl FromStr for NetworkSecret {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        Self::parse(text).ok_or(SecretError)
    }
}

struct Hex<'a>(&'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in self.0 {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

fn checksum(digits: &str) -> String {
    Hex(&Sha256::digest(digits)[..CHECKSUM_DIGITS / 2]).to_string()
}
