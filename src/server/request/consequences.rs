//! Tells a client what its change of settings has exposed, deleted and ended.

use actix_web::http::header::{HeaderMap, HeaderName, HeaderValue};
use gossip_cdn_schema::access::consequences::{CONSEQUENCE, Consequence};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The most bytes of consequences in the headers of a response. nginx accepts 4 KiB of headers.
const MAX_BYTES: usize = 2048;
/// The most such headers. Python's client accepts 100 headers.
const MAX_HEADERS: usize = 30;
/// What is percent-encoded in a header, besides all that is not ASCII.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');

/// Adds one header for each of the `consequences`, up to [`MAX_HEADERS`] and [`MAX_BYTES`]. If some
/// do not fit, a last header says how many.
pub(super) fn add_headers(headers: &mut HeaderMap, consequences: &[Consequence]) {
    let mut bytes = 0;
    for (index, consequence) in consequences.iter().enumerate() {
        let text = utf8_percent_encode(&consequence.text, ENCODED).to_string();
        bytes += CONSEQUENCE.len() + text.len();
        if bytes > MAX_BYTES || index == MAX_HEADERS {
            let left_out = consequences.len() - index;
            append(headers, format!("has more consequences ({left_out})"));
            return;
        }
        append(headers, text);
    }
}

fn append(headers: &mut HeaderMap, text: String) {
    if let Ok(value) = HeaderValue::try_from(text) {
        headers.append(HeaderName::from_static(CONSEQUENCE), value);
    }
}
