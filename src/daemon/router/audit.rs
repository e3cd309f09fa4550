//! Adds the requests that an API has marked for the audit log to the audit trail.

use actix_web::dev::ServiceResponse;
use actix_web::http::StatusCode;
use actix_web::web::Data;
use actix_web::{HttpMessage as _, HttpRequest};
use gossip_cdn_server::request::{Action, Details, OnAbandoned, loggable_path, note};
use gossip_cdn_service::Service;
use gossip_cdn_service::admin::audit::{AuditEntry, Section};
use percent_encoding::percent_decode_str;

/// Registers a callback that records a write as "undecided" if its client leaves. The server then
/// drops the handler, so [`record`] never runs. Requests without a valid key are not recorded.
pub(super) fn record_if_abandoned(request: &HttpRequest) {
    if request.method().is_safe() {
        return;
    }
    let Some(service) = request.app_data::<Data<Service>>().cloned() else {
        return;
    };
    let method = request.method().clone();
    let path = loggable_path(request).to_owned();
    let report = move |details: &Details| {
        if has_valid_key(details) {
            let entry = build_entry(details, method.as_str(), &path, "undecided");
            service.record_abandoned(entry);
        }
    };
    note(request, |details| {
        details.on_abandoned = Some(OnAbandoned(Box::new(report)));
    });
}

/// Records the request of `response` if it is marked, before the client gets the response.
pub(super) async fn record(response: &ServiceResponse) {
    if let Some((section, entry)) = take_entry(response)
        && let Some(service) = response.request().app_data::<Data<Service>>()
    {
        Box::pin(service.record(section, entry)).await;
    }
}

/// Returns the audit entry for a request that has its response, with the section of the trail for
/// it. Cancels the callback of [`record_if_abandoned`].
///
/// Returns `None` if the request is not marked, or has failed without a valid key. Anybody can send
/// such requests, so they could push all other entries out of the trail.
fn take_entry(response: &ServiceResponse) -> Option<(Section, AuditEntry)> {
    let request = response.request();
    let mut extensions = request.extensions_mut();
    let details: &mut Details = extensions.get_mut()?;
    details.on_abandoned = None;
    // An API marks a request by giving it an action.
    let action = details.action?;

    let status = response.status();
    let has_succeeded = status.is_success() || status.is_redirection();
    if !has_succeeded && !has_valid_key(details) {
        return None;
    }
    let result = if has_succeeded {
        "done"
    } else if status == StatusCode::GATEWAY_TIMEOUT {
        // The change may or may not have taken effect.
        "undecided"
    } else {
        status.as_str()
    };
    // A client error counts as a refusal only if nothing was changed. A request that has
    // consequences has completed some of its steps, so it is recorded as a change.
    let is_refused = status.is_client_error() && details.consequences.is_empty();
    let section = if action == Action::Routine || is_refused {
        Section::Routine
    } else {
        Section::Changes
    };
    let entry = build_entry(
        details,
        request.method().as_str(),
        loggable_path(request),
        result,
    );
    Some((section, entry))
}

fn has_valid_key(details: &Details) -> bool {
    let (key, _) = details.key_and_address();
    key.is_some()
}

/// Builds an audit entry from what the handlers have noted in `details`.
fn build_entry(details: &Details, method: &str, path: &str, result: &str) -> AuditEntry {
    let (key, address) = details.key_and_address();
    // If no object is noted, the subject takes its place. The subject of a shared link is the path
    // of its URL, so it needs decoding.
    let subject = details.subject.as_deref().unwrap_or_default();
    let subject = percent_decode_str(subject.trim_start_matches('/')).decode_utf8_lossy();
    AuditEntry {
        actor: key.unwrap_or("a stranger").to_owned(),
        address: Some(address),
        action: format!("{} {path}", details.operation.as_deref().unwrap_or(method)),
        object: details.object.clone().unwrap_or(subject.into_owned()),
        result: result.to_owned(),
        detail: details.change.clone().unwrap_or_default(),
        consequences: details.consequences.clone(),
        ..AuditEntry::default()
    }
}
