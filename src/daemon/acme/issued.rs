//! Parses the certificate that an ACME authority issued, and creates the self-signed certificate
//! for the TLS-ALPN-01 challenge.

use std::io;
use std::sync::Arc;

use gossip_cdn_platform::tls::HTTP;
use gossip_cdn_platform::tls::provider;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_server::certificate::{server_config, validity};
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
    /// When it expires.
    pub(super) until: WallTime,
    /// The generation in which its key was made.
    pub(super) generation: Generation,
}

/// A period in which the keys of certificates stay secret. A new generation begins whenever a node
/// that knew the keys has lost the owner's trust.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Generation {
    /// The fingerprint of the owner's key.
    pub(super) owner_key: u32,
    /// How many nodes have been expelled under that key.
    pub(super) expulsions: usize,
}

impl Generation {
    /// Returns the line that records the generation before the PEM blocks, where other programs
    /// ignore it (RFC 7468 section 2).
    pub(super) fn label(self) -> String {
        format!("Generation: {} {}\n", self.owner_key, self.expulsions)
    }

    /// Parses the line of [`Self::label`] at the start of `pem`.
    fn parse_label(pem: &str) -> Option<Self> {
        let label = pem.lines().next()?;
        let (owner_key, expulsions) = label.strip_prefix("Generation: ")?.split_once(' ')?;
        Some(Self {
            owner_key: owner_key.parse().ok()?,
            expulsions: expulsions.parse().ok()?,
        })
    }

    /// Returns whether a key of this generation must be replaced in the `present` one.
    pub(super) fn is_exposed_in(self, present: Self) -> bool {
        self.owner_key != present.owner_key || self.expulsions < present.expulsions
    }
}

impl Issued {
    /// Parses a key and a chain of certificates. The certificate is due for renewal when a third of
    /// its lifetime is left.
    pub(super) fn parse(pem: String) -> io::Result<Self> {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(io::Error::other)?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(io::Error::other)?;
        let certified =
            CertifiedKey::from_der(chain, key, &provider()).map_err(io::Error::other)?;

        let (from, until) = validity(&certified)?;
        let lifetime = until.0.saturating_sub(from.0);
        Ok(Self {
            generation: Generation::parse_label(&pem).unwrap_or_default(),
            pem,
            config: server_config(certified, HTTP),
            due: WallTime(until.0 - lifetime / 3),
            until,
        })
    }
}

/// Returns the TLS configuration that answers a TLS-ALPN-01 challenge for `name`. It has a
/// self-signed certificate that contains `digest`, the SHA-256 of the key authorization.
pub(super) fn proof(name: &str, digest: &[u8]) -> io::Result<Arc<ServerConfig>> {
    let key_pair = KeyPair::generate().map_err(io::Error::other)?;
    let mut params = CertificateParams::new([name.to_owned()]).map_err(io::Error::other)?;
    let extension = CustomExtension::new_acme_identifier(digest);
    params.custom_extensions.push(extension);
    let certificate = params.self_signed(&key_pair).map_err(io::Error::other)?;

    // `CertifiedKey::from_der` would parse the certificate, and refuse its critical extension.
    let signing_key = provider()
        .key_provider
        .load_private_key(PrivateKeyDer::Pkcs8(key_pair.serialize_der().into()))
        .map_err(io::Error::other)?;
    let certified = CertifiedKey::new(vec![certificate.into()], signing_key);
    Ok(server_config(certified, super::CHALLENGE))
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
        let issued = Issued::parse(key.serialize_pem() + &certificate).unwrap();
        assert!(
            rfc3339(issued.due).starts_with("2050-01-30T00:00")
                && rfc3339(issued.until).starts_with("2050-03-01T00:00")
        );
        for bad in [
            KeyPair::generate().unwrap().serialize_pem() + &certificate,
            key.serialize_pem(),
            certificate,
        ] {
            assert!(Issued::parse(bad).is_err());
        }
    }
}
