//! Content negotiation: chooses the format of an upload response from the `Accept` header (RFC 9110
//! section 12.5.1).
//!
//! A client that states no preference, such as curl, gets the blob's URL as plain text. Programs
//! can request `application/json`, and browsers that submit a form get `text/html`.

use actix_web::http::header::{self, HeaderMap};

/// The format of a response. If a client prefers several equally, the later variant wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// The link and a newline.
    Link,
    /// A page with the links.
    Html,
    /// A JSON description.
    Json,
}

/// Returns the format with the highest quality value in the `Accept` header, or [`Form::Link`] if
/// the header names none. Wildcards are ignored.
pub(crate) fn form(headers: &HeaderMap) -> Form {
    let media_ranges = headers
        .get_all(header::ACCEPT)
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(','));
    // The pairs compare by quality first, and the order of `Form` breaks a tie.
    let best = media_ranges.filter_map(parse_media_range).max();
    best.map_or(Form::Link, |(_quality, form)| form)
}

/// Parses one element of `Accept`, such as `text/html;q=0.9`, into its quality in thousandths and
/// its format. Returns `None` for another media type, or if the client refuses the type with `q=0`.
fn parse_media_range(element: &str) -> Option<(u32, Form)> {
    let mut fields = element.split(';').map(str::trim);
    let media_type = fields.next()?.to_ascii_lowercase();
    let form = match media_type.as_str() {
        "application/json" => Form::Json,
        "text/html" => Form::Html,
        "text/plain" => Form::Link,
        _ => return None,
    };
    let quality = fields
        .find_map(|field| {
            field
                .strip_prefix("q=")
                .or_else(|| field.strip_prefix("Q="))
        })
        .map_or(1000, thousandths);
    (quality > 0).then_some((quality, form))
}

/// Parses a quality value into thousandths, so `0.9` gives 900. Returns 0 if it is malformed.
fn thousandths(text: &str) -> u32 {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    // Pad or cut the fraction to exactly three digits.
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
