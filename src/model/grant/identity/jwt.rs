//! Verifies the JSON Web Tokens of an identity provider (RFC 7519), with its JSON Web Keys (RFC
//! 7517), as RFC 8725 advises.
//!
//! 1. Only RS256, ES256 and EdDSA are accepted, each with a key of its own type. So a token can be
//!    neither unsigned, nor signed with a public key as the secret.
//! 2. No header can bring a key, or name a place from which to fetch one.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents,
    UnparsedPublicKey,
};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::grant::policy::{Claim, Claims, each};
use crate::time::WallTime;

/// The longest token, in bytes, as at AWS.
pub const MAX_JWT: usize = 20_000;
/// By how many seconds the clock of a provider may be ahead.
const LEEWAY_SECONDS: f64 = 60.0;

/// A token whose signature has not been verified.
pub struct Jwt<'a> {
    /// The header and the payload, as they were signed.
    signed: &'a str,
    signature: Vec<u8>,
    header: Header,
    payload: Map<String, Value>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that a reader must understand.
    crit: Option<Value>,
}

/// The public keys of a provider.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct KeySet {
    keys: Vec<Jwk>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Jwk {
    kid: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    kty: String,
    crv: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

/// Why a token is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// It is no JSON Web Token, or it lacks `sub` or `exp`.
    #[error("is too long, or not a JSON Web Token with a subject and an expiry time")]
    Malformed,
    /// It is unsigned, has another algorithm, or requires an extension (`crit`).
    #[error("is not signed with RS256, ES256 or EdDSA, or requires an extension")]
    Algorithm,
    /// No key of the provider has signed it.
    #[error("was not signed by its provider")]
    Signature,
    /// It names another issuer or another audience.
    #[error("has another issuer or audience than the provider's settings")]
    Audience,
    /// Its time is over.
    #[error("has expired")]
    Expired,
    /// Its time has not begun.
    #[error("is not valid yet")]
    Early,
}

impl<'a> Jwt<'a> {
    /// Parses `HEADER.PAYLOAD.SIGNATURE`, without verifying it. Refuses an unsupported algorithm,
    /// and a header with `crit`, which lists extensions that a verifier must understand.
    pub fn parse(text: &'a str) -> Result<Self, JwtError> {
        let jwt = Self::from_compact(text).ok_or(JwtError::Malformed)?;
        // `Ed25519` is a newer name for EdDSA with that curve.
        let is_supported = ["RS256", "ES256", "EdDSA", "Ed25519"].contains(&&*jwt.header.alg);
        if !is_supported || jwt.header.crit.is_some() {
            return Err(JwtError::Algorithm);
        }
        Ok(jwt)
    }

    /// Decodes `HEADER.PAYLOAD.SIGNATURE`. Returns `None` if that is malformed or too long.
    fn from_compact(text: &'a str) -> Option<Self> {
        if text.len() > MAX_JWT {
            return None;
        }
        let (signed, signature) = text.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        Some(Self {
            signed,
            signature: decode_base64(signature)?,
            header: serde_json::from_slice(&decode_base64(header)?).ok()?,
            payload: serde_json::from_slice(&decode_base64(payload)?).ok()?,
        })
    }

    /// Returns whether the token claims to come from `issuer`, and to be meant for `audience`.
    pub fn is_addressed(&self, issuer: &str, audience: &str) -> bool {
        let audiences = self.payload.get("aud").map_or(&[][..], each);
        self.payload.get("iss").is_some_and(|own| own == issuer)
            && audiences.iter().any(|own| own == audience)
    }

    /// Returns the payload if one of `keys` has signed the token, `issuer` has made it for
    /// `audience`, it names a subject, and it is valid at `now`.
    pub fn verify(
        &self,
        keys: &KeySet,
        issuer: &str,
        audience: &str,
        now: WallTime,
    ) -> Result<&Map<String, Value>, JwtError> {
        let mut candidates = keys.keys.iter().filter(|key| self.is_candidate(key));
        if !candidates.any(|key| self.is_signed_by(key) == Some(true)) {
            return Err(JwtError::Signature);
        }
        if !self.is_addressed(issuer, audience) {
            return Err(JwtError::Audience);
        }

        let subject = self.payload.get("sub").and_then(Value::as_str);
        let expiry = self.payload.get("exp").and_then(Value::as_f64);
        // `nbf` ("not before") is optional, but must be a number if it is present.
        let start = self.payload.get("nbf").map_or(Some(0.0), Value::as_f64);
        if subject.is_none_or(str::is_empty) {
            return Err(JwtError::Malformed);
        }
        let (Some(expiry), Some(start)) = (expiry, start) else {
            return Err(JwtError::Malformed);
        };
        let now_seconds = now.0 as f64 / 1000.0;
        if now_seconds >= expiry {
            return Err(JwtError::Expired);
        }
        if now_seconds + LEEWAY_SECONDS < start {
            return Err(JwtError::Early);
        }
        Ok(&self.payload)
    }

    /// Returns whether `key` is worth trying: it is for signatures, and has the token's key id if
    /// the token names one.
    fn is_candidate(&self, key: &Jwk) -> bool {
        let is_for_signatures = key.purpose.as_ref().is_none_or(|purpose| purpose == "sig");
        is_for_signatures && (self.header.kid.is_none() || self.header.kid == key.kid)
    }

    /// Returns whether `key` has signed the token; `None` if the key is malformed, or does not fit
    /// the token's algorithm.
    fn is_signed_by(&self, key: &Jwk) -> Option<bool> {
        let message = self.signed.as_bytes();
        let result = match (&*self.header.alg, &*key.kty, &*key.crv) {
            ("RS256", "RSA", _) => {
                let n = decode_base64(&key.n)?;
                let e = decode_base64(&key.e)?;
                // RFC 7518 warns of libraries that put a zero before the modulus.
                let n = n.strip_prefix(&[0]).unwrap_or(&n);
                let public = RsaPublicKeyComponents { n, e: &e };
                public.verify(&RSA_PKCS1_2048_8192_SHA256, message, &self.signature)
            }
            ("ES256", "EC", "P-256") => {
                // The first byte marks an uncompressed point (SEC 1).
                let point = [vec![4], decode_base64(&key.x)?, decode_base64(&key.y)?].concat();
                let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point);
                public.verify(message, &self.signature)
            }
            ("EdDSA" | "Ed25519", "OKP", "Ed25519") => {
                UnparsedPublicKey::new(&ED25519, decode_base64(&key.x)?)
                    .verify(message, &self.signature)
            }
            _ => return None,
        };
        Some(result.is_ok())
    }
}

impl KeySet {
    /// Parses a JSON Web Key Set. Returns `None` if it is malformed or empty.
    pub fn parse(json: &[u8]) -> Option<Self> {
        let set: Self = serde_json::from_slice(json).ok()?;
        (!set.keys.is_empty()).then_some(set)
    }
}

/// Returns the claims in the payload of a token, or in a response of UserInfo.
///
/// A claim in an object is named by its path, such as `realm_access.roles`. The claim `email` is
/// left out unless the provider has verified it, because that address may be somebody else's.
pub fn claims_of(payload: &Map<String, Value>) -> Claims {
    let mut claims = Claims::new();
    add_claims(&mut claims, "", payload);
    let is_verified = claims.get("email_verified").and_then(Claim::text) == Some("true");
    if !is_verified {
        claims.remove("email");
    }
    claims
}

/// Adds the members of a JSON object to `claims`, with `prefix` before their names. Nested objects
/// are flattened. Nulls are skipped, and so are lists and objects within a list.
fn add_claims(claims: &mut Claims, prefix: &str, object: &Map<String, Value>) {
    let text_of = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    };
    for (name, value) in object {
        let name = format!("{prefix}{name}");
        if let Value::Object(inner) = value {
            add_claims(claims, &format!("{name}."), inner);
        } else if let Value::Array(list) = value {
            claims.insert(name, Claim::List(list.iter().filter_map(text_of).collect()));
        } else if let Some(text) = text_of(value) {
            claims.insert(name, Claim::Text(text));
        }
    }
}

fn decode_base64(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}
