//! Content negotiation: chooses the format of an upload response from the `Accept` header (RFC 9110
//! section 12.5.1).
//!
//! A client that states no preference, such as curl, gets the blob's URL as plain text. Programs
//! can request `application/json`, and browsers that submit a form get `text/html`.

use actix_web::http::header::{self, HeaderMap};

/// The form of an answer. If a client prefers several equally, it gets the last of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// The link and a newline.
    Link,
    /// A page with the links.
    Html,
    /// The description.
    Json,
}

/// The form that the client names and prefers; the link if it names none.
pub(crate) fn form(headers: &HeaderMap) -> Form {
    let mut best = (0, Form::Link);
    let named = headers
        .get_all(header::ACCEPT)
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','));
    for element in named {
        let mut parts = element.split(';').map(str::trim);
        let form = match parts
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase()
            .as_str()
        {
            "application/json" => Form::Json,
            "text/html" => Form::Html,
            "text/plain" => Form::Link,
            _ => continue,
        };
        let quality = parts
            .find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")))
            .map_or(1000, thousandths);
        if quality > 0 {
            best = best.max((quality, form));
        }
    }
    best.1
}

/// A quality value in thousandths; 0 if it cannot be read.
fn thousandths(text: &str) -> u32 {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = fraction.chars().chain("000".chars()).take(3).collect();
    match (whole.trim(), digits.parse::<u32>()) {
        ("1", _) => 1000,
        ("0", Ok(thousandths)) => thousandths,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use actix_web::http::header::HeaderValue;

    use super::*;

    fn chosen(accept: &str) -> Form {
        let mut headers = HeaderMap::new();
        headers.insert(header::ACCEPT, HeaderValue::from_str(accept).unwrap());
        form(&headers)
    }

    #[test]
    fn no_wish_and_any_wish_get_the_link() {
        assert_eq!(form(&HeaderMap::new()), Form::Link);
        assert_eq!(chosen("*/*"), Form::Link);
        assert_eq!(chosen("text/plain"), Form::Link);
        assert_eq!(chosen("image/png"), Form::Link);
    }

    #[test]
    fn programs_get_json_and_browsers_a_page() {
        assert_eq!(chosen("application/json"), Form::Json);
        assert_eq!(chosen("application/json, text/plain, */*"), Form::Json);
        assert_eq!(
            chosen("application/json;q=0.5, */*"),
            Form::Json,
            "named is named"
        );
        assert_eq!(
            chosen("text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"),
            Form::Html
        );
        assert_eq!(chosen("text/html, application/json"), Form::Json);
        assert_eq!(
            chosen("text/html;q=0.9, application/json;q=0.8"),
            Form::Html
        );
        assert_eq!(
            chosen("application/json;q=0"),
            Form::Link,
            "refused is not named"
        );
        assert_eq!(chosen("Application/JSON; Q=1.0"), Form::Json);
    }
}
