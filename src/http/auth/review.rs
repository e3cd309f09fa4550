//! Connects the routes that change settings to [`gossip_cdn_service::consequences`].
//!
//! A route takes the [`Review`] of its request from here. If the route succeeds, the response and
//! the audit trail get the consequences that the review has accepted.

use std::rc::Rc;

use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_schema::access::consequences::{CONFIRM, CONSEQUENCE};
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_service::consequences::{Naming, Review};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::{principal, service_of};

/// The most bytes of consequences in the headers of a response. nginx accepts 4 KiB of headers.
const MAX_HEADERS: usize = 2048;
/// What is percent-encoded in a header, besides all that is not ASCII.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');

/// Returns the review of a request that names all its consequences.
pub(crate) fn review(request: &HttpRequest) -> Rc<Review> {
    review_naming(request, Naming::Everything)
}

/// Returns the review of a request that has passed [`super::admit`].
pub(crate) fn review_naming(request: &HttpRequest, naming: Naming) -> Rc<Review> {
    let header = request.headers().get(CONFIRM);
    let confirmation = header.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let review = Rc::new(Review::new(principal(request), naming, confirmation));
    request.extensions_mut().insert(Rc::clone(&review));
    review
}

/// Notes that a request with the admin right changes no settings, or is one that programs send
/// often. It then does not count against its key's share of the audit trail.
pub(crate) fn note_routine(request: &HttpRequest) {
    note(request, |details| details.action = Some(Action::Routine));
}

/// Adds the accepted consequences of a request to its response, and notes them for the audit trail.
pub(super) fn finish(request: &HttpRequest, response: &mut HttpResponse) {
    if request.method().is_safe() {
        return;
    }
    let Some(review) = request.extensions_mut().remove::<Rc<Review>>() else {
        return;
    };
    // A request with several steps may have failed after some of them.
    note(request, |details| details.consequences = review.accepted());
    let Ok(service) = service_of(request) else {
        return;
    };
    if !response.status().is_success() {
        return;
    }

    let consequences = service.consequences_for_author(&review);
    let mut room = MAX_HEADERS;
    for (index, consequence) in consequences.iter().enumerate() {
        let text = utf8_percent_encode(&consequence.text, ENCODED).to_string();
        let Some(rest) = room.checked_sub(CONSEQUENCE.len() + text.len()) else {
            let left_out = consequences.len() - index;
            append(
                response,
                format!("has more consequences ({left_out}); see the audit trail"),
            );
            break;
        };
        room = rest;
        append(response, text);
    }
}

fn append(response: &mut HttpResponse, text: String) {
    if let Ok(value) = HeaderValue::try_from(text) {
        let name = HeaderName::from_static(CONSEQUENCE);
        response.headers_mut().append(name, value);
    }
}
