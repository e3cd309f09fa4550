//! Adds the requests that an API has marked for the audit log to the audit trail.

use actix_web::dev::ServiceResponse;
use actix_web::http::StatusCode;
use actix_web::web::Data;
use actix_web::{HttpMessage as _, HttpRequest};
use gossip_cdn_server::request::{Action, Details, OnAbandoned, loggable_path, note};
use gossip_cdn_service::Service;
use gossip_cdn_service::admin::audit::{AuditEntry, Section};
use percent_encoding::percent_decode_str;

/// Makes sure that a change is recorded even if its client leaves, which drops its handler.
pub(super) fn watch(request: &HttpRequest) {
    let service = request.app_data::<Data<Service>>();
    let Some(service) = service.filter(|_| !request.method().is_safe()).cloned() else {
        return;
    };
    let method = request.method().clone();
    let path = loggable_path(request).to_owned();
    let report = move |details: &Details| {
        if details.key_and_address().0.is_some() {
            let entry = entry_for(details, method.as_str(), &path, "undecided");
            service.record_abandoned(entry);
        }
    };
    note(request, |details| {
        details.on_abandoned = Some(OnAbandoned(Box::new(report)));
    });
}

/// Records the request of `response` if it is marked, before the client gets the response.
pub(super) async fn record(response: &ServiceResponse) {
    if let Some((section, entry)) = judge(response)
        && let Some(service) = response.request().app_data::<Data<Service>>()
    {
        Box::pin(service.record(section, entry)).await;
    }
}

/// Returns the entry of a request, unless it is not marked. The refusals of strangers are left out
/// too, because they could push out everything else.
fn judge(response: &ServiceResponse) -> Option<(Section, AuditEntry)> {
    let request = response.request();
    let mut extensions = request.extensions_mut();
    let details: &mut Details = extensions.get_mut()?;
    details.on_abandoned = None;
    let action = details.action?;

    let status = response.status();
    let result = match status {
        _ if status.is_success() || status.is_redirection() => "done",
        _ if details.key_and_address().0.is_none() => return None,
        StatusCode::GATEWAY_TIMEOUT => "undecided",
        _ => status.as_str(),
    };
    // A request with several steps may have failed after some of them.
    let is_refused = status.is_client_error() && details.consequences.is_empty();
    let section = if action == Action::Routine || is_refused {
        Section::Routine
    } else {
        Section::Changes
    };
    let entry = entry_for(
        details,
        request.method().as_str(),
        loggable_path(request),
        result,
    );
    Some((section, entry))
}

fn entry_for(details: &Details, method: &str, path: &str, result: &str) -> AuditEntry {
    let (key, address) = details.key_and_address();
    // The subject of a link is the path of its URL.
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
