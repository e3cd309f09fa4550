//! Adds a key to a request. A SigV4 signature covers the request after its mutation, so the node
//! accepts it.

use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use sha2::{Digest as _, Sha256};

use crate::requests::Request;

/// The characters that SigV4 escapes in a query, and in a path.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

/// A way to send a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scheme {
    Bearer,
    Basic,
    SigV4,
    Presigned,
}

impl Scheme {
    pub(crate) const ALL: [Self; 4] = [Self::Bearer, Self::Basic, Self::SigV4, Self::Presigned];

    pub(crate) fn is_signed(self) -> bool {
        matches!(self, Self::SigV4 | Self::Presigned)
    }

    pub(crate) fn apply(self, key: &str, request: &Request) -> Request {
        let mut request = request.clone();
        match self {
            Self::Bearer => request.set("authorization", format!("Bearer {key}")),
            Self::Basic => request.set("authorization", format!("Basic {}", STANDARD.encode(key))),
            Self::SigV4 | Self::Presigned => sign(&mut request, key, self == Self::Presigned),
        }
        request
    }
}

fn sign(request: &mut Request, key: &str, is_presigned: bool) {
    let (id, secret) = key.split_once(':').unwrap();
    let now = Timestamp::try_from(SystemTime::now()).unwrap();
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{time:.8}/us-east-1/s3/aws4_request");
    if !is_presigned {
        request.set("x-amz-date", time.clone());
        request.set("x-amz-content-sha256", UNSIGNED.to_owned());
    }
    let names = request
        .headers
        .keys()
        .copied()
        .collect::<Vec<_>>()
        .join(";");
    if is_presigned {
        let credential = canonical(&format!("{id}/{scope}"), IN_QUERY);
        let names = canonical(&names, IN_QUERY);
        let fields = [
            ("Algorithm", ALGORITHM),
            ("Credential", &credential),
            ("Date", &time),
            ("Expires", "60"),
            ("SignedHeaders", &names),
        ];
        request
            .query
            .extend(fields.map(|(name, value)| format!("X-Amz-{name}={value}")));
    }
    let headers: String = request
        .headers
        .iter()
        .map(|(name, value)| format!("{name}:{value}\n"))
        .collect();
    let path = canonical(&request.path, IN_PATH);
    let query = canonical_query(&request.query);
    let hash = Sha256::digest(format!(
        "{}\n{path}\n{query}\n{headers}\n{names}\n{UNSIGNED}",
        request.method
    ));
    let signing_key = scope
        .split('/')
        .fold(format!("AWS4{secret}").into_bytes(), |key, part| {
            hmac(&key, part)
        });
    let signature = hex(&hmac(
        &signing_key,
        &format!("{ALGORITHM}\n{time}\n{scope}\n{}", hex(&hash)),
    ));
    if is_presigned {
        request.query.push(format!("X-Amz-Signature={signature}"));
    } else {
        request.set(
            "authorization",
            format!(
                "{ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"
            ),
        );
    }
}

fn canonical_query(query: &[String]) -> String {
    let pairs = query
        .iter()
        .flat_map(|pair| pair.split('&'))
        .filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| <[&str; 2]>::from(pair.split_once('=').unwrap_or((pair, ""))));
    let mut pairs: Vec<_> = pairs
        .map(|pair| pair.map(|text| canonical(&text.replace('+', " "), IN_QUERY)))
        .collect();
    pairs.sort();
    pairs
        .iter()
        .map(|pair| pair.join("="))
        .collect::<Vec<_>>()
        .join("&")
}

/// Decodes the text once, and escapes it in the one way that SigV4 allows.
fn canonical(text: &str, escaped: &'static AsciiSet) -> String {
    percent_encode(&percent_decode_str(text).collect::<Vec<_>>(), escaped).to_string()
}

/// HMAC-SHA256 (RFC 2104).
fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mut block = if key.len() > 64 {
        Sha256::digest(key).to_vec()
    } else {
        key.to_vec()
    };
    block.resize(64, 0);
    let padded =
        |pad: u8| Sha256::new_with_prefix(block.iter().map(|byte| byte ^ pad).collect::<Vec<_>>());
    padded(0x5c)
        .chain_update(padded(0x36).chain_update(text).finalize())
        .finalize()
        .to_vec()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
