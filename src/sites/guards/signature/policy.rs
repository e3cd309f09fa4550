//! The policy that a signer has signed: a resource, a period and a range of addresses.

use std::fmt::Write as _;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_server::transport::AddressRange;
use percent_encoding::percent_decode_str;
use serde::Deserialize;

use super::{SignatureError, SignedRequest, resource};

/// A condition that we do not know might restrict the request, so no type here accepts an unknown
/// field.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Policy {
    statement: [Statement; 1],
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Statement {
    resource: String,
    condition: Condition,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Condition {
    date_less_than: Date,
    date_greater_than: Option<Date>,
    ip_address: Option<Address>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Date {
    #[serde(rename = "AWS:EpochTime")]
    seconds: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Address {
    #[serde(rename = "AWS:SourceIp")]
    range: String,
}

/// Checks that a custom policy, whose signature is valid, covers `request`.
pub(super) fn check_custom(json: &[u8], request: &SignedRequest<'_>) -> Result<(), SignatureError> {
    let Policy {
        statement: [statement],
    } = serde_json::from_slice(json).map_err(|why| SignatureError::BadPolicy(why.to_string()))?;
    let condition = statement.condition;

    check_expiry(condition.date_less_than.seconds, request.now)?;
    if let Some(start) = condition.date_greater_than
        && request.now < time_of(start.seconds)
    {
        return Err(SignatureError::NotBefore(time_of(start.seconds)));
    }
    if let Some(address) = condition.ip_address {
        let range = address.range.parse::<AddressRange>();
        let range = range.map_err(|why| SignatureError::BadPolicy(why.to_owned()))?;
        if !range.contains(request.address) {
            return Err(SignatureError::OtherAddress);
        }
    }
    if !resource::covers(&statement.resource, request) {
        return Err(SignatureError::OtherUrl);
    }
    Ok(())
}

/// Fails if `now` has reached `expires`, which is in seconds since 1970.
pub(super) fn check_expiry(expires: u64, now: WallTime) -> Result<(), SignatureError> {
    if now >= time_of(expires) {
        return Err(SignatureError::Expired(time_of(expires)));
    }
    Ok(())
}

fn time_of(seconds: u64) -> WallTime {
    // The last second of the year 9999. No later time can be printed.
    WallTime(seconds.min(253_402_300_799) * 1000)
}

/// Returns the up to three texts that a canned policy for `request` may have.
///
/// A signer may have signed a URL with a raw space or umlaut, which the browser has escaped since.
/// So the URL in the policy may be:
///
/// 1. as it was sent;
/// 2. as it was typed, in UTF-8, as in the cookies of AWS's signer for JavaScript;
/// 3. as it was typed, with JSON escapes such as `\u00fc`, as botocore 1.45 writes it.
pub(super) fn canned(request: &SignedRequest<'_>, expires: u64) -> Vec<String> {
    let policy_for = |path: &str| {
        let url = serde_json::json!(format!("{}://{}{path}", request.scheme, request.host));
        let condition = format!(r#"{{"DateLessThan":{{"AWS:EpochTime":{expires}}}}}"#);
        format!(r#"{{"Statement":[{{"Resource":{url},"Condition":{condition}}}]}}"#)
    };
    let typed = policy_for(&as_typed(request.sent_path));
    let typed_in_ascii = with_ascii_only(&typed);
    let mut policies = vec![policy_for(request.sent_path), typed, typed_in_ascii];
    policies.dedup();
    policies
}

/// Returns a URL as a person would type it: with spaces and letters beyond ASCII decoded. All other
/// escapes stay, because decoding them could change what the URL means.
pub(super) fn as_typed(url: &str) -> String {
    // Each `%` that must stay is first escaped as `%25`, so that decoding the whole URL restores
    // it.
    let mut parts = url.split('%');
    let mut protected = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let byte = part.get(..2).map(|digits| u8::from_str_radix(digits, 16));
        let should_decode = matches!(byte, Some(Ok(b' ' | 0x80..)));
        protected += if should_decode { "%" } else { "%25" };
        protected += part;
    }
    match percent_decode_str(&protected).decode_utf8() {
        Ok(typed) => typed.into_owned(),
        // Nobody has typed bytes that are not UTF-8.
        Err(_) => url.to_owned(),
    }
}

/// Escapes the letters beyond ASCII in a JSON text.
fn with_ascii_only(json: &str) -> String {
    let mut ascii = String::new();
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => ascii.push(byte.into()),
            Ok(_) | Err(_) => write!(ascii, "\\u{unit:04x}").expect("a string takes any text"),
        }
    }
    ascii
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A request from 192.0.2.1 at the second 100.
    pub(in super::super) fn request(path: &str) -> SignedRequest<'_> {
        SignedRequest {
            scheme: "https",
            host: "a.test",
            sent_path: path,
            canonical_path: path,
            address: [192, 0, 2, 1].into(),
            now: WallTime(100_000),
        }
    }

    fn verdict(conditions: &str) -> Result<(), SignatureError> {
        let json = format!(r#"{{"Statement":[{{"Resource":"*","Condition":{{{conditions}}}}}]}}"#);
        check_custom(json.as_bytes(), &request("/"))
    }

    #[test]
    fn every_condition_must_hold() {
        let until = |second: u64| format!(r#""DateLessThan":{{"AWS:EpochTime":{second}}}"#);
        let from = |second: u64| format!(r#""DateGreaterThan":{{"AWS:EpochTime":{second}}}"#);
        let at = |range: &str| format!(r#""IpAddress":{{"AWS:SourceIp":"{range}"}}"#);
        for (conditions, expected) in [
            (vec![until(101), from(100), at("192.0.2.9/24")], Ok(())),
            (vec![until(u64::MAX)], Ok(())),
            (vec![until(100)], Err(SignatureError::Expired(time_of(100)))),
            (
                vec![until(200), from(101)],
                Err(SignatureError::NotBefore(time_of(101))),
            ),
            (
                vec![until(200), at("192.0.2.2/32")],
                Err(SignatureError::OtherAddress),
            ),
        ] {
            assert_eq!(verdict(&conditions.join(",")), expected, "{conditions:?}");
        }
        for conditions in [
            from(1),
            format!("{},{}", until(1), until(200)),
            format!("{},{}", until(200), at("anywhere")),
            format!(r#"{},"NotIpAddress":{{}}"#, until(200)),
        ] {
            let is_refused = matches!(verdict(&conditions), Err(SignatureError::BadPolicy(_)));
            assert!(is_refused, "{conditions}");
        }
    }

    #[test]
    fn a_canned_policy_may_have_spaces_and_umlauts_as_they_were_typed() {
        let policies = canned(&request("/%C3%BC%20%3F%2520?a=\"%26"), 7);
        let expected = [
            r#"/%C3%BC%20%3F%2520?a=\"%26"#,
            r#"/ü %3F%2520?a=\"%26"#,
            r#"/\u00fc %3F%2520?a=\"%26"#,
        ];
        let expected = expected.map(|path| {
            r#"{"Statement":[{"Resource":"https://a.test"#.to_owned()
                + path
                + r#"","Condition":{"DateLessThan":{"AWS:EpochTime":7}}}]}"#
        });
        assert_eq!(policies, expected);
        assert_eq!(canned(&request("/a%ff"), 7).len(), 1);
    }
}
