//! Connects the routes that change settings to [`gossip_cdn_service::admin::consequences`].
//!
//! A route takes the [`Consent`] of its request from here. If the route succeeds, the response and
//! the audit trail get the consequences that the consent has accepted.

use std::rc::Rc;

use actix_web::{HttpMessage as _, HttpRequest};
use gossip_cdn_schema::access::consequences::CONFIRM;
use gossip_cdn_server::request::{Action, note};
use gossip_cdn_service::admin::consequences::{Consent, Naming};

use super::{principal, service_of};

/// Returns the consent of a request that asks for all its consequences, and so needs no
/// confirmation.
pub(crate) fn consent(request: &HttpRequest) -> Rc<Consent> {
    consent_with_naming(request, Naming::Everything)
}

/// Returns the consent of a request that has passed [`super::admit`]. `naming` says which
/// consequences need no confirmation. The request keeps the consent for [`note_consequences`].
pub(crate) fn consent_with_naming(request: &HttpRequest, naming: Naming) -> Rc<Consent> {
    let header = request.headers().get(CONFIRM);
    let confirmation = header.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let consent = Rc::new(Consent::new(principal(request), naming, confirmation));
    request.extensions_mut().insert(Rc::clone(&consent));
    consent
}

/// Notes that a request with the admin right changes no settings, or is one that programs send
/// often. It then does not count against its key's share of the audit trail.
pub(crate) fn note_routine(request: &HttpRequest) {
    note(request, |details| details.action = Some(Action::Routine));
}

/// Notes the consequences that a request has accepted: all of them for the audit trail, and for the
/// response in the form that the client may see. Does nothing if the route has taken no consent.
///
/// A request with several steps can have consequences even if it has failed.
pub(super) fn note_consequences(request: &HttpRequest) {
    let Some(consent) = request.extensions_mut().remove::<Rc<Consent>>() else {
        return;
    };
    if let Ok(service) = service_of(request) {
        note(request, |details| {
            details.consequences = consent.accepted();
            details.shown = service.consequences_for_author(&consent);
        });
    }
}
