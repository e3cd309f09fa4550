//! Reads an access key that a client has sent in plain form. Both APIs accept it.

use std::borrow::Cow;

use actix_web::http::header::{self, HeaderMap};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

/// Returns the `ID:SECRET` in `Authorization`, which may be a bearer token or HTTP Basic (RFC
/// 7617). Other schemes are meant for a proxy, and give `None`.
pub fn credential(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let line = str::from_utf8(headers.get(header::AUTHORIZATION)?.as_bytes()).ok()?;
    let (scheme, value) = line.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(value.trim().into());
    }
    if scheme.eq_ignore_ascii_case("basic") {
        let decoded = STANDARD.decode(value.trim()).ok()?;
        return String::from_utf8(decoded).ok().map(Cow::Owned);
    }
    None
}

/// Returns, for each `Authorization` line, the text that another server could read as a key,
/// whether or not [`credential`] would accept it.
pub fn possible_credentials(headers: &HeaderMap) -> impl Iterator<Item = String> {
    headers
        .get_all(header::AUTHORIZATION)
        .map(|line| read_leniently(line.as_bytes()))
}

/// Returns an `Authorization` line without its scheme, and decoded if that scheme is HTTP Basic. It
/// tolerates a missing scheme, wrong padding, and a line break after the password.
fn read_leniently(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let (scheme, value) = line.split_once([' ', '\t']).unwrap_or(("", &line));
    let value = value.trim();
    if scheme.eq_ignore_ascii_case("basic")
        && let Ok(decoded) = STANDARD_NO_PAD.decode(value.trim_end_matches('='))
    {
        let text = String::from_utf8_lossy(&decoded);
        return text.trim_end_matches(['\r', '\n']).to_owned();
    }
    value.to_owned()
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    #[test]
    fn a_key_comes_as_a_bearer_token_or_as_a_password() {
        let read = |value: &str| {
            let request = TestRequest::get()
                .insert_header((header::AUTHORIZATION, value))
                .to_http_request();
            credential(request.headers()).map(Cow::into_owned)
        };
        for value in [
            "Bearer id:secret",
            "bearer  id:secret",
            "Basic aWQ6c2VjcmV0",
        ] {
            assert_eq!(read(value).as_deref(), Some("id:secret"), "{value}");
        }
        for other in [
            "",
            "Bearer",
            "Basic id:secret",
            "Digest aWQ6c2VjcmV0",
            "id:secret",
        ] {
            assert_eq!(read(other), None, "{other}");
        }
    }

    #[test]
    fn a_possible_credential_is_found_in_any_line_and_under_any_scheme() {
        for value in [
            "Basic aWQ6c2VjcmV0",
            "BASIC\taWQ6c2VjcmV0Cg",
            "Basic id:secret",
            "Token  id:secret",
            "id:secret",
        ] {
            let request = TestRequest::get()
                .append_header((header::AUTHORIZATION, "Bearer a"))
                .append_header((header::AUTHORIZATION, value));
            assert_eq!(
                Vec::from_iter(possible_credentials(request.to_http_request().headers())),
                ["a", "id:secret"],
                "{value}"
            );
        }
    }
}
