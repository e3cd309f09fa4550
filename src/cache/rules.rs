//! The rules of a shared HTTP cache, as pure functions. Time is an argument.
//!
//! - `fields`: lists, dates and directives in header fields (RFC 9110 section 5, RFC 9111 section
//!   5, RFC 9213).
//! - `context`: whether a request is anonymous, and whether it is for a static file.
//! - `sharing`: which cookies and query parameters are stripped from a request.
//! - `freshness`: the age and the lifetime of a response, and when it may be reused (RFC 9111
//!   section 4, RFC 5861).
//! - `storing`: what may be stored, for which requests, and in which groups (RFC 9111 section 3,
//!   RFC 9875).
//! - `conditions`: validators, conditional requests and ranges (RFC 9110 sections 13 and 14).
//! - `codings`: what is compressed, and how (RFC 9110 sections 8.4 and 12.5.3).
//! - `forwarding`: which headers are removed from and added to a forwarded message (RFC 9110
//!   section 7.6, RFC 8586).

pub(crate) mod codings;
pub(crate) mod conditions;
mod context;
mod fields;
pub(crate) mod forwarding;
mod freshness;
pub(crate) mod sharing;
pub(crate) mod storing;

pub(crate) use self::context::{Context, SiteTerms};
pub(crate) use self::fields::latin1_text;
pub(crate) use self::freshness::{Head, Reuse};

#[cfg(test)]
pub(crate) mod examples {
    use actix_web::http::StatusCode;
    use actix_web::http::header::HeaderMap;
    use gossip_cdn_protocol::WallTime;

    use super::{Context, Head, SiteTerms};

    /// When the examples were received, and the same as a date.
    pub(crate) const NOW: WallTime = WallTime(1_000_000_000_000);
    pub(crate) const DATE: &str = "Sun, 09 Sep 2001 01:46:40 GMT";

    /// Headers from lines that are separated by `|`.
    pub(crate) fn headers(lines: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines.split('|').filter_map(|line| line.split_once(": ")) {
            headers.append(name.parse().unwrap(), value.parse().unwrap());
        }
        headers
    }

    /// The response to an anonymous request for a static file.
    pub(crate) fn head(status: u16, lines: &str) -> Head {
        head_in(
            Context::new("/a.css", &HeaderMap::new(), SiteTerms::default()),
            status,
            lines,
        )
    }

    pub(crate) fn head_in(context: Context, status: u16, lines: &str) -> Head {
        Head::new(
            StatusCode::from_u16(status).unwrap(),
            headers(lines),
            context,
            NOW,
            NOW,
        )
    }
}
