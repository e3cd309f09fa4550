//! The two requests for a temporary key: with the token of a provider, and with a lasting key.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gossip_cdn_world::time::wall_time;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use ring::{digest, hmac};
use serde_json::{Value, json};

use crate::network::Node;
use crate::request::{Reply, Request, Sender, elements};

const ISSUER: &str = "https://ci.example.org";
const AUDIENCE: &str = "swarm";
/// For how long a temporary key lasts: longer than a run, and shorter than a day.
const SECONDS: u32 = 12 * 3600;

fn provider_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

/// Returns the settings of the provider, which no node needs to call.
pub(super) fn provider() -> Value {
    let public_key = URL_SAFE_NO_PAD.encode(provider_key().public_key());
    let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": public_key}]});
    json!({"issuer": ISSUER, "audience": AUDIENCE, "jwks": keys.to_string()})
}

/// Asks the container endpoint for a key of the role that admits `subject`.
pub(super) fn assume_role(subject: &str) -> Request {
    let claims = json!({"iss": ISSUER, "aud": AUDIENCE, "sub": subject, "exp": u32::MAX});
    let parts = [json!({"alg": "EdDSA"}), claims];
    let signed = parts
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = URL_SAFE_NO_PAD.encode(provider_key().sign(signed.as_bytes()));
    Request::get(&format!("/-/credentials?role={subject}&seconds={SECONDS}"))
        .header("authorization", format!("{signed}.{signature}"))
        .by(Sender::Invited)
}

/// Asks STS at `node` for a key with the rights of the key `id`, narrowed to reading.
pub(super) fn assume_own_rights(node: &Node, id: &str, secret: &str) -> Request {
    let reading = json!({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"});
    let policy = json!({"Version": "2012-10-17", "Statement": [reading]});
    let form = format!("Action=AssumeRole&DurationSeconds={SECONDS}&Policy={policy}");

    // The library for S3 signs only URLs, and only for that service.
    let now = jiff::Timestamp::try_from(wall_time()).unwrap();
    let date = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/gossip/sts/aws4_request", now.strftime("%Y%m%d"));
    let url = node.url();
    let host = url.trim_start_matches("http://");
    let headers = format!("host:{host}\nx-amz-date:{date}\n\nhost;x-amz-date");
    let canonical = format!("POST\n/\n\n{headers}\n{}", sha256(&form));
    let signed = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{}", sha256(&canonical));
    let mut tag = format!("AWS4{secret}").into_bytes();
    for input in scope.split('/').chain([signed.as_str()]) {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &tag);
        tag = hmac::sign(&key, input.as_bytes()).as_ref().to_vec();
    }
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders=host;x-amz-date, Signature={}",
        hex(&tag)
    );
    Request::post("/")
        .header("authorization", authorization)
        .header("content-type", "application/x-www-form-urlencoded")
        .header("x-amz-date", date)
        .body(form)
        .by(Sender::Invited)
}

/// Returns the holder of the key in a successful reply to either request.
pub(super) fn holder_in(reply: &Reply) -> Sender {
    let text = reply.text();
    let json = reply.json();
    let field = |in_json: &str, in_xml: &str| match json[in_json].as_str() {
        Some(value) => value.to_owned(),
        None => elements(&text, in_xml).concat(),
    };
    Sender::Key(format!(
        "{}/{}:{}",
        field("AccessKeyId", "AccessKeyId"),
        field("Token", "SessionToken"),
        field("SecretAccessKey", "SecretAccessKey")
    ))
}

fn sha256(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}
