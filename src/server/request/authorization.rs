//! Reads an access key that a client has sent in plain form. Both APIs accept it.

use std::borrow::Cow;

use actix_web::http::header::{self, HeaderMap};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

/// The `ID:SECRET` in `Authorization`, as a bearer token or as HTTP Basic (RFC 7617). Other schemes
/// are meant for a proxy.
pub fn credential(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let (scheme, value) = str::from_utf8(headers.get(header::AUTHORIZATION)?.as_bytes())
        .ok()?
        .split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(value.trim().into());
    }
    let pair = STANDARD
        .decode(value.trim())
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    String::from_utf8(pair).ok().map(Cow::Owned)
}

/// Each text in `Authorization` that another server could read as a key, whether or not
/// [`credential`] would accept it: one for each line, without its scheme, and decoded if that is
/// HTTP Basic.
pub fn possible_credentials(headers: &HeaderMap) -> impl Iterator<Item = String> {
    headers.get_all(header::AUTHORIZATION).map(|line| {
        let line = String::from_utf8_lossy(line.as_bytes());
        let (scheme, value) = line.split_once([' ', '\t']).unwrap_or(("", &line));
        let value = value.trim();
        match STANDARD_NO_PAD.decode(value.trim_end_matches('=')) {
            Ok(pair) if scheme.eq_ignore_ascii_case("basic") => String::from_utf8_lossy(&pair)
                .trim_end_matches(['\r', '\n'])
                .to_owned(),
            Ok(_) | Err(_) => value.to_owned(),
        }
    })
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
