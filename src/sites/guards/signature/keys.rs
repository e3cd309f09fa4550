//! The public keys of a site's signers.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use ring::signature::{
    RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey,
};
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use yasna::ASN1Result;

use crate::setting::SiteError;

/// The identifier of RSA keys (RFC 8017, appendix C).
const RSA_ENCRYPTION: [u64; 7] = [1, 2, 840, 113_549, 1, 1, 1];

/// The keys of a site's signers, by their names.
pub(crate) type Signers = BTreeMap<String, PublicKey>;

/// An `RSAPublicKey` in DER (RFC 8017, appendix A.1.1).
pub(crate) struct PublicKey(Vec<u8>);

/// The hash function of a signature.
#[derive(Clone, Copy)]
pub(super) enum Hash {
    /// The default of AWS's SDKs.
    Sha1,
    Sha256,
}

/// Validates and returns the signers of a site.
pub(crate) fn parse_signers(site: &SiteSettings) -> Result<Signers, SiteError> {
    let mut signers = Signers::new();
    for (name, pem) in &site.signers {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let key = if name.is_empty() || !name.bytes().all(is_plain) {
            Err("the name of a signer has only letters, digits, dots, hyphens and underscores")
        } else {
            PublicKey::parse(pem)
        };
        let key = key.map_err(|why| SiteError {
            place: vec!["signers".to_owned(), name.clone()],
            why: why.to_owned(),
        })?;
        signers.insert(name.clone(), key);
    }
    Ok(signers)
}

impl PublicKey {
    /// Parses one RSA public key in PEM, whose lines may be indented. The error says what was
    /// expected.
    fn parse(pem: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "expected the text of one RSA key that begins with \
                                -----BEGIN PUBLIC KEY-----, as `openssl pkey -pubout` prints it";
        if pem.contains("PRIVATE KEY") {
            return Err(
                "this is a private key; nodes need only what `openssl pkey -pubout` prints",
            );
        }
        if pem.matches("-----BEGIN").count() != 1 {
            return Err(EXPECTED);
        }
        let lines = Vec::from_iter(pem.lines().map(str::trim)).join("\n");
        let info = SubjectPublicKeyInfoDer::from_pem_slice(lines.as_bytes());
        let info = info.map_err(|_| EXPECTED)?;
        let Ok(Some(key)) = rsa_key_in(&info) else {
            return Err(EXPECTED);
        };
        match modulus_bits(&key) {
            Ok(2048..=8192) => Ok(Self(key)),
            Ok(_) => Err("the key must have 2,048 to 8,192 bits"),
            Err(_) => Err(EXPECTED),
        }
    }

    /// Returns whether `signature` is this key's signature of `message` (RSASSA-PKCS1-v1_5).
    pub(super) fn has_signed(&self, message: &[u8], hash: Hash, signature: &[u8]) -> bool {
        let algorithm = match hash {
            Hash::Sha1 => &RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY,
            Hash::Sha256 => &RSA_PKCS1_2048_8192_SHA256,
        };
        let key = UnparsedPublicKey::new(algorithm, &self.0);
        key.verify(message, signature).is_ok()
    }
}

/// Returns the key in a `SubjectPublicKeyInfo` (RFC 5280 section 4.1), or `None` unless it is one
/// for RSA.
fn rsa_key_in(info: &[u8]) -> ASN1Result<Option<Vec<u8>>> {
    yasna::parse_der(info, |reader| {
        reader.read_sequence(|reader| {
            let algorithm = reader.next().read_sequence(|reader| {
                let algorithm = reader.next().read_oid()?;
                // The parameters are not needed, but a sequence must be read to its end.
                reader.read_optional(|parameters| parameters.read_der())?;
                Ok(algorithm)
            })?;
            let (key, _bits) = reader.next().read_bitvec_bytes()?;
            Ok((*algorithm.components() == RSA_ENCRYPTION).then_some(key))
        })
    })
}

/// Returns the size of an `RSAPublicKey`: the number of bits in its modulus.
fn modulus_bits(key: &[u8]) -> ASN1Result<usize> {
    let (modulus, _is_positive) = yasna::parse_der(key, |reader| {
        reader.read_sequence(|reader| {
            let modulus = reader.next().read_bigint_bytes()?;
            let _exponent = reader.next().read_u64()?;
            Ok(modulus)
        })
    })?;
    // The modulus is big-endian, so the zero bits at the start of its first byte do not count.
    let unused_bits = modulus.first().map_or(0, |byte| byte.leading_zeros());
    Ok(modulus.len() * 8 - unused_bits as usize)
}
