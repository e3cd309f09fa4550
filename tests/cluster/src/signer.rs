//! Signs URLs and cookies in CloudFront's format, as an application does.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::rand::SystemRandom;
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair};
use serde_json::{Value, json};

/// The beginning of the year 2200, in seconds.
pub const FAR_FUTURE: u64 = 7_258_118_400;

/// The public key of all signatures that are made here.
pub const PUBLIC_KEY: &str = "\
-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEA3vp+Q9j7LziY7UXFOzBQ
/nwg/agQGgl/XhlQMZAkQ4Ujhto4U8UEXuIy7r2WRi3spYLDn6uAlIdswYnG4c6g
MtnU1IA1Spg4R2j/DrTn+6OpjG+BYXMuEFHCdNALL6r2DFW7F5HgxfMVYMAf4+VA
va1qDTLbeVJ7vUrQ6XyIy2YKQQuO16APgl8GOFSZYUUO2tQhEobU4ufe7sThvU9x
7qlHjtI2MriHA1DDJ6zqwk1HetpTzX7N/dQ7FR0Kn3UkeXxKTvuJGah3IwNCrovH
OAYaRrqnV19Jemjz4zDkdqDPe4Mxe46IKs+N7Pj1xtMGMS5btV3A33salofidSvo
DQIDAQAB
-----END PUBLIC KEY-----
";

/// A key that has signed nothing.
pub const OTHER_PUBLIC_KEY: &str = "\
-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAnAY1VV2m2BZO+yHXXPpP
GAeIJnxPJjNXAirIMEVf4+pkpkR9bErdlOpGJnN9L+TH4B7/M1PcOnuJIZIdYkOo
6n4T5Klnge7fDL0zjsBfDxcrCz6jRYXVXGOmCvV2kk21ITNlYudDbLCSYPbZbvxG
fY2Jnmdp7o+yHPQL26yUkHVhldep75/I/YIYi4bb5DR8R7jcjBOp0EzST/yU/5+n
ImrPFQv3sMjxQtdQGlEjhlFcX4PXjh1JOW41r5zwDQhXPYIp/4qyRVVVZPC0BKes
onhLqhCTWtl5xBRAEjFVZVFYFFgZpCxswAsXJ8gi+FQ/3Ywzo43F85gxiPXm5VI3
TQIDAQAB
-----END PUBLIC KEY-----
";

/// The private key, in PKCS #8. It was made for these tests, and protects nothing.
const PRIVATE_KEY: &str = "\
    MIIEvQIBADANBgkqhkiG9w0BAQEFAASCBKcwggSjAgEAAoIBAQDe+n5D2PsvOJjtRcU7MFD+fCD9qBAaCX9eGVAx\
    kCRDhSOG2jhTxQRe4jLuvZZGLeylgsOfq4CUh2zBicbhzqAy2dTUgDVKmDhHaP8OtOf7o6mMb4Fhcy4QUcJ00Asv\
    qvYMVbsXkeDF8xVgwB/j5UC9rWoNMtt5Unu9StDpfIjLZgpBC47XoA+CXwY4VJlhRQ7a1CEShtTi597uxOG9T3Hu\
    qUeO0jYyuIcDUMMnrOrCTUd62lPNfs391DsVHQqfdSR5fEpO+4kZqHcjA0Kui8c4BhpGuqdXX0l6aPPjMOR2oM97\
    gzF7jogqz43s+PXG0wYxLlu1XcDfexqWh+J1K+gNAgMBAAECggEADmqhL8dPZDvzTUH50MwcrHt/kY7kbZ6IFOAr\
    mmzAn3nz9FPXGPlvwSe8Vcm9tc9h0cis1725rEC+RBwhlvdqTadeVpfseiRx3RIZjYyeRBuOioUqFxAgng7/NNi/\
    pGcYDe+cD1fP8dR34R/C4BPyNeFIrk5HuOYfmHtGGxaBbK8PGck0/YRg0WTbQWNsth9orEx0r4eHjEInfnCjRO/z\
    X18KSqNk+R4xcUAc5/mYORgQDEW1xBiFkSVLNJeFo9BC3ZcaujqO8mXkrSU5uWmnVAcs8Nh0WP3Qi0XTz8P+ShjH\
    +Bd8LmzvI6fURJNOOueQqp4Mz5dMs3Y7auGyKBqZOQKBgQD17Vbs03Bc8VVYLu6wgBFkSu2UrZRRSsDOrRonDv6M\
    iv6M/dZZpcpdvJ3MPBk4IbLdXwUnL18i+GWhunniEkDGZ0HF4OmZaNo3AowV7z1w9YkOiLgiUgRw9MlrJPwPhI+y\
    ai8P4SrNR56urxD7wHX26USZ4pk4i+/Be/X3BNgHOQKBgQDoHIbV5o9YzSRIx2WxM/cYjZEXFNZLeu3RlXEMinIL\
    x5nklyKU8OjfAzXgslzIQpuk+sERgJuiCgwVcQIHUTtlKf08WRaXxai2VFbMpXw9LQZ3Fgco9ufPf+BTZ5iPpHFD\
    Mr3jl0VpgD7g0YOyayaTJON+RONMD2YEltrmisJzdQKBgAePr4+ChL7m0KfwcXhNx7scrqdWmuvQ75KrMdWnmV36\
    3A67sz54YXt2VCe2ZVQbfSNfS4pD45nwpzdMw3iW9RTkkdoiqywDVEpCssnt3Ca/9eHThE3R1b8fV54KuhFEEyL6\
    Ls4/LxC2tgNK8Ku85COeUnSkye86Jjn9tLdOl9HJAoGBAIWHU7JeLv0BFuyfeUsWAAKp/lvu6tEFaSb299AlHTLV\
    oxy0LXrNlMonCKm5MlMqrmucrdEp0V7ItObo2ifnfWnXXA2Jmsu5NDOgFUcptG1lJ6D+lSPl1rmycRTKNiP8kAP+\
    fusdLRtiYcnn/gF4Tvq7b/xGGRS6jw/40Plrvi25AoGAeNEB8H4n2e65qVnFFGZwfq0pSVpr4ZXYDyb7WpXauqYF\
    8KrcqR9WSiCzbp5GmmJPMW6eikeDkeK3LLepHBGFAqa3TV3EnmvEAHGZc9pnUqATg9rYEoXlywviKcMnDk86wc4s\
    qMU4pwoDWl1mz5NbaAsu4P67pk8Q09SISqem0gE=";

/// Returns the query that signs `url` with a canned policy, as the signer `shop`.
pub fn canned(url: &str, expires: u64) -> String {
    let condition = format!(r#"{{"DateLessThan":{{"AWS:EpochTime":{expires}}}}}"#);
    let policy = format!(r#"{{"Statement":[{{"Resource":"{url}","Condition":{condition}}}]}}"#);
    format!("Expires={expires}&{}", sign(&policy))
}

/// Returns the query with a custom policy for `resource`, which holds until [`FAR_FUTURE`].
pub fn custom(resource: &str) -> String {
    custom_with(resource, json!({}))
}

/// Returns the query with a custom policy for `resource`, which has further `conditions`.
pub fn custom_with(resource: &str, mut conditions: Value) -> String {
    conditions["DateLessThan"] = json!({"AWS:EpochTime": FAR_FUTURE});
    let statement = json!({"Resource": resource, "Condition": conditions});
    let policy = json!({"Statement": [statement]}).to_string();
    format!("Policy={}&{}", encode(policy.as_bytes()), sign(&policy))
}

/// Returns the `Cookie` header with the same signature as a query.
pub fn as_cookies(query: &str) -> String {
    format!("CloudFront-{}", query.replace('&', "; CloudFront-"))
}

fn sign(policy: &str) -> String {
    let key = RsaKeyPair::from_pkcs8(&BASE64_STANDARD.decode(PRIVATE_KEY).unwrap()).unwrap();
    let mut signature = vec![0; key.public().modulus_len()];
    key.sign(
        &RSA_PKCS1_SHA256,
        &SystemRandom::new(),
        policy.as_bytes(),
        &mut signature,
    )
    .unwrap();
    let signature = encode(&signature);
    format!("Signature={signature}&Key-Pair-Id=shop&Hash-Algorithm=SHA256")
}

fn encode(bytes: &[u8]) -> String {
    let standard = BASE64_STANDARD.encode(bytes);
    standard
        .replace('+', "-")
        .replace('=', "_")
        .replace('/', "~")
}
