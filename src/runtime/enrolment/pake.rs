//! A password-authenticated key exchange (PAKE), with which two nodes prove that they have the same root key.
//!
//! The construction is that of CPace (draft-irtf-cfrg-cpace) on ristretto255, with BLAKE3 as the hash function. It is a
//! Diffie-Hellman exchange whose generator is derived from the password. A share is a random group element whatever the
//! password is, so it allows no offline guessing. An attacker who takes part in an exchange can test one password.

use curve25519_dalek::ristretto::{CompressedRistretto, RistrettoPoint};
use curve25519_dalek::scalar::Scalar;
use curve25519_dalek::traits::IsIdentity as _;
use gossip_cdn_protocol::NodeId;

/// The public value that one side sends: a compressed group element.
pub(crate) type PublicShare = [u8; 32];

/// The hash of a root key.
#[derive(Clone)]
pub struct Password([u8; 32]);

impl Password {
    /// The password for a root key. The id contains no colon.
    pub fn new(id: &str, secret: &str) -> Self {
        Self(blake3::derive_key("gossip-cdn 2026 enrolment password", format!("{id}:{secret}").as_bytes()))
    }
}

/// One side's state in one exchange.
pub(crate) struct KeyExchange {
    /// The fingerprint of the new node's TLS key.
    joiner: NodeId,
    scalar: Scalar,
    pub(crate) share: PublicShare,
}

/// The values with which each side proves that it knows the password. They are compared in constant time.
pub(crate) struct Proofs {
    pub(crate) of_joiner: blake3::Hash,
    pub(crate) of_member: blake3::Hash,
}

impl KeyExchange {
    /// Starts either side. `seed` comes from a secure random source.
    pub(crate) fn new(password: &Password, joiner: NodeId, seed: [u8; 32]) -> Self {
        let input = [&password.0[..], joiner.0.as_bytes()].concat();
        let generator = RistrettoPoint::from_uniform_bytes(&expand("gossip-cdn 2026 enrolment generator", &input));
        let scalar = Scalar::from_bytes_mod_order_wide(&expand("gossip-cdn 2026 enrolment scalar", &seed));
        Self { joiner, scalar, share: (generator * scalar).compress().to_bytes() }
    }

    /// Finishes the new node's side. Returns `None` if the member's share is invalid.
    pub(crate) fn finish_as_joiner(self, member: NodeId, theirs: PublicShare) -> Option<Proofs> {
        self.proofs(member, theirs, [self.share, theirs])
    }

    /// Finishes the member's side. Returns `None` if the new node's share is invalid.
    pub(crate) fn finish_as_member(self, member: NodeId, theirs: PublicShare) -> Option<Proofs> {
        self.proofs(member, theirs, [theirs, self.share])
    }

    fn proofs(&self, member: NodeId, theirs: PublicShare, [first, second]: [PublicShare; 2]) -> Option<Proofs> {
        // With the identity element as a share, the shared secret would not depend on the password.
        let secret = (CompressedRistretto(theirs).decompress().filter(|point| !point.is_identity())? * self.scalar).compress();
        let transcript = [&secret.as_bytes()[..], self.joiner.0.as_bytes(), &first, member.0.as_bytes(), &second].concat();
        let key = blake3::derive_key("gossip-cdn 2026 enrolment session key", &transcript);
        Some(Proofs { of_joiner: blake3::keyed_hash(&key, b"joiner"), of_member: blake3::keyed_hash(&key, b"member") })
    }
}

fn expand(context: &str, input: &[u8]) -> [u8; 64] {
    let mut output = [0; 64];
    blake3::Hasher::new_derive_key(context).update(input).finalize_xof().fill(&mut output);
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId::from_public_key(&[number; 32])
    }

    /// Whether the proofs match, if the new node 1 has `root:secret` and calls node 2, and the member has this view.
    fn agree(password: &Password, joiner: NodeId, member: NodeId) -> [bool; 2] {
        let ours = KeyExchange::new(&Password::new("root", "secret"), node(1), [1; 32]);
        let theirs = KeyExchange::new(password, joiner, [2; 32]);
        let shares = (ours.share, theirs.share);
        let (ours, theirs) = (ours.finish_as_joiner(node(2), shares.1).unwrap(), theirs.finish_as_member(member, shares.0).unwrap());
        assert_ne!(ours.of_joiner, ours.of_member, "a proof cannot be sent back");
        [ours.of_joiner == theirs.of_joiner, ours.of_member == theirs.of_member]
    }

    #[test]
    fn proofs_match_only_with_the_same_root_key_and_the_same_tls_keys() {
        let password = Password::new("root", "secret");
        assert_eq!(agree(&password, node(1), node(2)), [true; 2]);
        assert_eq!(agree(&Password::new("root", "other"), node(1), node(2)), [false; 2]);
        assert_eq!(agree(&Password::new("other", "secret"), node(1), node(2)), [false; 2]);
        // A relay shows its own TLS key to one side at least.
        assert_eq!(agree(&password, node(3), node(2)), [false; 2]);
        assert_eq!(agree(&password, node(1), node(3)), [false; 2]);
    }

    #[test]
    fn the_identity_element_and_an_invalid_encoding_are_refused() {
        for share in [[0; 32], [0xff; 32]] {
            assert!(KeyExchange::new(&Password::new("root", "secret"), node(1), [1; 32]).finish_as_member(node(2), share).is_none());
        }
    }
}
