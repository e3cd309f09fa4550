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
use crate::rules::storing;
use crate::status::CacheError;
use crate::visit::Destination;

/// How long the origin may take. The command that asks has a time limit too.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Sentences about a `GET` of that URL with those headers.
pub async fn explain(
    worker: Data<Worker>,
    destination: Destination<'_>,
    url: &Uri,
    headers: &HeaderMap,
) -> Vec<String> {
    let path = url.query().map_or(url.path().to_owned(), |query| {
        format!("{}?{query}", url.path())
    });
    let url = PublicUrl {
        is_https: url.scheme_str() == Some("https"),
        name: destination.name.to_owned(),
        port: url.port_u16(),
        path,
    };
    let message = destination.message(Method::GET, url, headers, Ipv4Addr::LOCALHOST.into());
    let stripped = match destination.plan(&message) {
        Plan::Bypass(why) => {
            return vec![format!("The request goes past the cache, because {why}.")];
        }
        Plan::Unchanged => None,
        Plan::Stripped(stripped) => Some(stripped),
    };
    let mut said = Vec::new();
    if let Some(stripped) = &stripped {
        said.push(format!(
            "The request is first sent as {}{}.",
            stripped.path,
            if stripped.drops_cookies {
                ", without its cookies"
            } else {
                ""
            }
        ));
    }
    let request = Request::new(
        worker,
        Arc::clone(destination.origin),
        message.shared(stripped.as_ref()),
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
            return [
                said,
                vec![format!(
                    "The origin gives no response ({}).",
                    error.problem().kind()
                )],
            ]
            .concat();
        }
    };
    said.push(format!("The origin answers {}.", head.status));
    let obstacle = storing::obstacle(&head, &request.headers);
    said.push(match obstacle {
        Some((_, why)) => format!("The response is not stored, because {why}."),
        None if head.has_lifetime() => format!(
            "The response is stored, and is fresh for {} s.",
            head.lifetime_in_seconds()
        ),
        None => "The response is stored, but has no lifetime, so the origin is asked each time."
            .to_owned(),
    });
    if stripped
        .is_some_and(|stripped| obstacle.is_some() || !stripped.accepts(head.status, &head.headers))
    {
        said.push("It is not used for this request, which is then repeated as it came.".to_owned());
    }
    said
}
