//! Parses the certificate that an ACME authority issued, and creates the self-signed certificate
//! for the TLS-ALPN-01 challenge.

use std::io;
use std::sync::Arc;

use gossip_cdn_platform::tls::HTTP;
use gossip_cdn_platform::tls::provider;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_server::certificate::{showing, validity};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// A certificate of an authority, with its key.
pub(super) struct Issued {
    /// The key and the chain.
    pub(super) pem: String,
    pub(super) config: Arc<ServerConfig>,
    /// When to renew it.
    pub(super) due: WallTime,
    /// When it ends.
    pub(super) until: WallTime,
    /// When its key was made.
    pub(super) generation: Generation,
}

/// Changes whenever a node that knew the keys of the certificates has lost the owner's trust.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Generation {
    /// The fingerprint of the owner's key.
    pub(super) owner_key: u32,
    pub(super) expulsions: usize,
}

impl Generation {
    /// The line that records it before the PEM blocks, where other programs ignore it (RFC 7468
    /// section 2).
    pub(super) fn label(self) -> String {
        format!("Generation: {} {}\n", self.owner_key, self.expulsions)
    }

    fn of(pem: &str) -> Option<Self> {
        let (owner_key, expulsions) = pem
            .lines()
            .next()?
            .strip_prefix("Generation: ")?
            .split_once(' ')?;
        Some(Self {
            owner_key: owner_key.parse().ok()?,
            expulsions: expulsions.parse().ok()?,
        })
    }

    /// Whether a key of this generation must be replaced in the `present` one.
    pub(super) fn is_exposed_in(self, present: Self) -> bool {
        self.owner_key != present.owner_key || self.expulsions < present.expulsions
    }
}

impl Issued {
    /// Reads a key and a chain of certificates.
    pub(super) fn read(pem: String) -> io::Result<Self> {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(io::Error::other)?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(io::Error::other)?;
        let certified =
            CertifiedKey::from_der(chain, key, &provider()).map_err(io::Error::other)?;
        let (from, until) = validity(&certified)?;
        Ok(Self {
            generation: Generation::of(&pem).unwrap_or_default(),
            pem,
            config: showing(certified, HTTP),
            due: WallTime(until.0 - until.0.saturating_sub(from.0) / 3),
            until,
        })
    }
}

/// How to answer an authority that checks the name. `digest` is the SHA-256 of the key
/// authorization.
pub(super) fn proof(name: &str, digest: &[u8]) -> io::Result<Arc<ServerConfig>> {
    let key = KeyPair::generate().map_err(io::Error::other)?;
    let mut wanted = CertificateParams::new([name.to_owned()]).map_err(io::Error::other)?;
    wanted
        .custom_extensions
        .push(CustomExtension::new_acme_identifier(digest));
    let certificate = wanted.self_signed(&key).map_err(io::Error::other)?;
    // `CertifiedKey::from_der` would read the certificate, and refuse its critical extension.
    let key = provider()
        .key_provider
        .load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into()))
        .map_err(io::Error::other)?;
    Ok(showing(
        CertifiedKey::new(vec![certificate.into()], key),
        super::CHALLENGE,
    ))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::time::rfc3339;

    use super::*;

    #[test]
    fn a_certificate_is_due_after_two_thirds_of_its_life_and_needs_its_own_key() {
        let key = KeyPair::generate().unwrap();
        let mut wanted = CertificateParams::new(["a.example".to_owned()]).unwrap();
        // Times are written in another form from 2050 on.
        (wanted.not_before, wanted.not_after) = (
            rcgen::date_time_ymd(2049, 12, 1),
            rcgen::date_time_ymd(2050, 3, 1),
        );
        let certificate = wanted.self_signed(&key).unwrap().pem();
        let issued = Issued::read(key.serialize_pem() + &certificate).unwrap();
        assert!(
            rfc3339(issued.due).starts_with("2050-01-30T00:00")
                && rfc3339(issued.until).starts_with("2050-03-01T00:00")
        );
        for bad in [
            KeyPair::generate().unwrap().serialize_pem() + &certificate,
            key.serialize_pem(),
            certificate,
        ] {
            assert!(Issued::read(bad).is_err());
        }
    }
}
