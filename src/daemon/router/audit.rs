//! Adds the requests that an API has marked for the audit log to the audit trail.

use actix_web::HttpMessage as _;
use actix_web::dev::ServiceResponse;
use actix_web::http::StatusCode;
use actix_web::web::Data;
use gossip_cdn_server::request::{Action, Details, key_of, loggable_path, sender_of};
use gossip_cdn_service::Service;
use gossip_cdn_service::audit::{AuditEntry, Section};

/// Records the request of `response` if it is marked, before the client gets the response.
pub(super) async fn record(response: &ServiceResponse) {
    if let Some((section, entry)) = entry_for(response)
        && let Some(service) = response.request().app_data::<Data<Service>>()
    {
        Box::pin(service.record(section, entry)).await;
    }
}

/// Returns `None` unless the request is marked. The refusals of strangers are left out too, because
/// they could push out everything else.
fn entry_for(response: &ServiceResponse) -> Option<(Section, AuditEntry)> {
    let request = response.request();
    let extensions = request.extensions();
    let details: &Details = extensions.get()?;
    let action = details.action?;
    let status = response.status();
    let has_succeeded = status.is_success() || status.is_redirection();
    let actor = match key_of(request) {
        Some(key) => key,
        None if has_succeeded => "a stranger".to_owned(),
        None => return None,
    };

    // After an error of the server, a part of the change may have been made.
    let is_refused = status.is_client_error() && details.consequences.is_empty();
    let section = if action == Action::Routine || is_refused {
        Section::Routine
    } else {
        Section::Changes
    };
    let path = loggable_path(request);
    let action = match &details.operation {
        Some(operation) => format!("{operation} {path}"),
        None => format!("{} {path}", request.method()),
    };
    let object = details.object.as_ref().or(details.subject.as_ref());
    let entry = AuditEntry {
        actor,
        address: Some(sender_of(request).address),
        action,
        object: object.cloned().unwrap_or_default(),
        result: match status {
            _ if has_succeeded => "done".to_owned(),
            StatusCode::GATEWAY_TIMEOUT => "undecided".to_owned(),
            _ => status.as_str().to_owned(),
        },
        detail: details.change.clone().unwrap_or_default(),
        consequences: details.consequences.clone(),
        ..AuditEntry::default()
    };
    Some((section, entry))
}
