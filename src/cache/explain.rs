//! Says what the cache would do with a request, and why. It asks the origin, and stores nothing.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::HeaderMap;
use actix_web::http::{Method, Uri};
use actix_web::web::Data;
use gossip_cdn_server::serve::Departure;
use tokio::time::timeout;

use crate::Worker;
use crate::origins::{Lane, PublicUrl};
use crate::request::{Request, Sender};
use crate::rules::sharing::Plan;
use crate::rules::{Head, storing};
use crate::status::CacheError;
use crate::visit::Destination;

/// How long the origin may take. The command that asks has a time limit too.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Explains, in sentences for the operator, what the cache would do with a `GET` of `url` with the
/// given headers.
pub async fn explain(
    worker: Data<Worker>,
    destination: Destination<'_>,
    url: &Uri,
    headers: &HeaderMap,
) -> Vec<String> {
    let url = public_url(url, destination.name);
    let message = destination.message(Method::GET, url, headers, Ipv4Addr::LOCALHOST.into());
    let stripped = match destination.plan(&message) {
        Plan::Bypass(why) => {
            return vec![format!("The request goes past the cache, because {why}.")];
        }
        Plan::Unchanged => None,
        Plan::Stripped(stripped) => Some(stripped),
    };

    let mut sentences = Vec::new();
    if let Some(stripped) = &stripped {
        let path = &stripped.path;
        let cookies = if stripped.drops_cookies {
            ", without its cookies"
        } else {
            ""
        };
        sentences.push(format!("The request is first sent as {path}{cookies}."));
    }

    let request = Request::new(
        worker,
        Arc::clone(destination.origin),
        message.into_cacheable(stripped.as_ref()),
        Sender::Client,
        Departure::default(),
    );
    let asking = timeout(
        TIMEOUT,
        request.ask_origin(Lane::Passthrough, &Method::GET, &request.headers),
    );
    let head = match asking.await.unwrap_or(Err(CacheError::Timeout)) {
        Ok(response) => response.head,
        Err(error) => {
            sentences.push(format!(
                "The origin gives no response ({}).",
                error.problem().kind()
            ));
            return sentences;
        }
    };
    sentences.push(format!("The origin answers {}.", head.status));
    sentences.push(explain_storing(&head, &request.headers));

    if let Some(stripped) = stripped {
        let is_used = storing::may_store(&head, &request.headers)
            && stripped.accepts(head.status, &head.headers);
        if !is_used {
            sentences.push(
                "It is not used for this request, which is then repeated as it came.".to_owned(),
            );
        }
    }
    sentences
}

/// Converts a URL to the form in which a client would request it from the host `name`.
fn public_url(url: &Uri, name: &str) -> PublicUrl {
    let path = match url.query() {
        Some(query) => format!("{}?{query}", url.path()),
        None => url.path().to_owned(),
    };
    PublicUrl {
        is_https: url.scheme_str() == Some("https"),
        name: name.to_owned(),
        port: url.port_u16(),
        path,
    }
}

/// Returns a sentence that says whether a response is stored, and for how long it is fresh.
fn explain_storing(head: &Head, request: &HeaderMap) -> String {
    if let Some(unstorable) = storing::why_unstorable(head.status, head, request) {
        format!(
            "The response is not stored, because {}.",
            unstorable.explanation
        )
    } else if head.has_lifetime() {
        format!(
            "The response is stored, and is fresh for {} s.",
            head.lifetime_in_seconds()
        )
    } else {
        "The response is stored, but has no lifetime, so the origin is asked each time.".to_owned()
    }
}
