//! Ed25519 signatures (RFC 8032).
//!
//! 1. Every signed message starts with a purpose string (domain separation), so a signature cannot
//!    be reused for another purpose.
//! 2. Verification is strict. More lenient verifiers disagree about some signatures, and all nodes
//!    must reach the same result.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signer as _, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};

use crate::ids::{NameError, PublicKey};
use crate::text_serde;

/// A key that signs. `Debug` shows only its public half.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u8; 32]", into = "[u8; 32]")]
pub struct SecretKey(Box<SigningKey>);

/// A signature. Its text is base64url.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Signature(pub [u8; 64]);

impl SecretKey {
    /// Returns this key's public half.
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.verifying_key().to_bytes())
    }

    /// Returns the 32 secret bytes.
    pub fn to_bytes(&self) -> [u8; 32] {
        self.0.to_bytes()
    }

    /// Signs `message`.
    pub fn sign(&self, message: &[u8]) -> Signature {
        Signature(self.0.sign(message).to_bytes())
    }

    /// Derives another key from this one and from `purpose`. The result does not reveal this key.
    pub fn derive(&self, purpose: &str) -> Self {
        blake3::derive_key(purpose, &self.to_bytes()).into()
    }
}

impl PublicKey {
    /// Returns whether the secret half of this key made `signature` for `message`.
    pub fn has_signed(&self, message: &[u8], signature: Signature) -> bool {
        let signature = ed25519_dalek::Signature::from_bytes(&signature.0);
        VerifyingKey::from_bytes(&self.0)
            .is_ok_and(|key| key.verify_strict(message, &signature).is_ok())
    }
}

impl From<[u8; 32]> for SecretKey {
    fn from(secret: [u8; 32]) -> Self {
        Self(Box::new(SigningKey::from_bytes(&secret)))
    }
}

impl From<SecretKey> for [u8; 32] {
    fn from(key: SecretKey) -> Self {
        key.to_bytes()
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the secret key for public key {}", self.public())
    }
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl FromStr for Signature {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let invalid = || NameError::new(text, "a signature of 64 bytes in base64url");
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| invalid())?;
        bytes.try_into().map(Self).map_err(|_| invalid())
    }
}

text_serde!(Signature);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_holds_for_one_key_and_one_text() {
        let key = SecretKey::from([1; 32]);
        let signature: Signature = key.sign(b"this").to_string().parse().unwrap();
        assert!(key.public().has_signed(b"this", signature));
        assert!(!key.public().has_signed(b"that", signature));
        assert!(
            !key.derive("another")
                .public()
                .has_signed(b"this", signature)
        );
    }
}
