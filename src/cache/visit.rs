//! Answers a visitor's request: from the cache, or straight from the origin.
//!
//! A request may first be tried *stripped* of its cookies or of some query parameters. If that
//! response cannot be shared, it is discarded with all its headers, and the original request is
//! sent. The second response is never stored.

use std::cell::Cell;
use std::net::IpAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use actix_web::body::{BodySize, MessageBody as _};
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::http::{ConnectionType, Method, StatusCode, Version};
use actix_web::web::{Data, Payload};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_schema::site::forwarding::{Override, as_gateways_read};
use gossip_cdn_schema::site::misses::MissReason;
use gossip_cdn_server::guard::host_port;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::tap::CacheResult;
use gossip_cdn_server::request::{note, reuse, sender_of};
use gossip_cdn_server::serve::Departure;
use gossip_cdn_server::transport::is_https;

use crate::departures::unless_departed;
use crate::origins::{Origin, PublicUrl, Terms};
use crate::reply::Answer;
use crate::request::{Message, Request, Sender};
use crate::rules::forwarding::{self, Forwarded};
use crate::rules::sharing::{Plan, Sharing, Stripped};
use crate::rules::{codings, conditions};
use crate::status::{CacheError, Outcome, Status};
use crate::{Worker, bypass};

/// Where the rules of a site send a request, and what they say about it.
pub struct Destination<'a> {
    /// The origin.
    pub origin: &'a Arc<Origin>,
    /// The public host name, in lowercase.
    pub name: &'a str,
    /// What changes the response, or its lifetime.
    pub terms: Terms,
    /// Which requests are shared.
    pub sharing: Sharing<'a>,
    /// Whether `Authorization` has a password of the site, which the origin must not get.
    pub has_site_password: bool,
    /// Whether the site allows the path in a header such as `X-Original-URL`. Otherwise that header
    /// is removed.
    pub keeps_path_override: bool,
    /// The protocols besides WebSocket for which a tunnel is opened.
    pub upgrades: &'a [String],
    /// What the guards of the site change in the visitor's headers.
    pub changes: HeaderChanges,
}

/// Changes of a visitor's headers. They come after those of the cache, so that no header of the
/// visitor can undo them.
#[derive(Debug, Default)]
pub struct HeaderChanges {
    /// Whether all headers are removed that override a part of the request, such as its method.
    pub removes_overrides: bool,
    /// The names to remove, in any spelling that a gateway takes for them.
    pub removed: Vec<String>,
    /// The headers to add afterwards.
    pub added: HeaderMap,
}

/// Answers a visitor's request. Its path must have no segment that some server would read as `..`.
pub async fn serve(
    worker: Data<Worker>,
    destination: Destination<'_>,
    client: &HttpRequest,
    body: Payload,
) -> Result<HttpResponse, Problem> {
    refuse_loop(client.headers(), destination.name)?;
    let tunnel = bypass::tunnel::requested_protocol(client, destination.upgrades)?;
    let visit = Visit {
        worker: &worker,
        destination: &destination,
        client,
        departure: Departure::of(client),
        reason: Cell::default(),
    };

    // A read is cancelled if its client leaves. A write goes on, so it gets a signal that never
    // fires.
    let departure = if client.method().is_safe() {
        visit.departure.clone()
    } else {
        Departure::default()
    };
    let answer = unless_departed(&departure, pin!(visit.answer(body, tunnel)))
        .await
        .unwrap_or(Err(CacheError::Timeout));
    visit.record(&answer);

    let (mut response, status) = answer.map_err(CacheError::problem)?;
    if client.version() < Version::HTTP_11 && response.body().size() == BodySize::Stream {
        // An HTTP/1.0 client cannot read chunks, so closing the connection marks the end instead.
        let head = response.head_mut();
        head.no_chunking(true);
        head.set_connection_type(ConnectionType::Close);
    }
    response.headers_mut().append(
        header::CACHE_STATUS,
        HeaderValue::from_static(status.header),
    );
    Ok(response)
}

/// Fails if a request has already passed through the cache for the host `name`.
pub(crate) fn refuse_loop(headers: &HeaderMap, name: &str) -> Result<(), Problem> {
    if forwarding::is_loop(headers, name) {
        let why = "The origin of this site leads back to the cache; check it with `gossip-cdn \
                   site show`.";
        return Err(Problem::new(StatusCode::LOOP_DETECTED, "loop", why));
    }
    Ok(())
}

impl Destination<'_> {
    /// Converts a visitor's request into the message for the origin, without the headers that the
    /// origin must not get.
    pub(crate) fn message(
        &self,
        method: Method,
        url: PublicUrl,
        headers: &HeaderMap,
        client: IpAddr,
    ) -> Message {
        let forwarded = Forwarded {
            name: &url.name,
            host: &url.host(),
            client,
            is_https: url.is_https,
        };
        let mut headers = forwarding::for_origin(headers, &forwarded);
        headers.retain(|name, _| match Override::of(name.as_str()) {
            // Another host name may have other access rules.
            Some(Override::Host) => false,
            Some(_) if self.changes.removes_overrides => false,
            Some(Override::Path) => self.keeps_path_override,
            Some(Override::Method | Override::Scheme) | None => true,
        });
        // The header holds the site's own password, which is not meant for the origin.
        if self.has_site_password {
            headers.remove(header::AUTHORIZATION);
        }
        for removed in &self.changes.removed {
            headers.retain(|name, _| as_gateways_read(name.as_str()) != *removed);
        }
        for (name, value) in &self.changes.added {
            headers.append(name.clone(), value.clone());
        }
        Message {
            method,
            url,
            headers,
            codings: None,
            terms: self.terms.clone(),
            client,
            is_stripped: false,
        }
    }

    /// Decides by the site's rules how a message is looked up in the cache.
    pub(crate) fn plan(&self, message: &Message) -> Plan {
        self.sharing.plan(
            &message.url.path,
            &message.headers,
            self.origin.config.is_mirror,
        )
    }
}

impl Message {
    /// Removes what must not influence a stored response: headers that override the URL or the
    /// method, `Accept-Encoding`, and whatever `stripped` names.
    pub(crate) fn into_cacheable(mut self, stripped: Option<&Stripped>) -> Self {
        forwarding::remove_overrides(&mut self.headers);
        // The cache stores plain bytes, and compresses them itself.
        self.codings = self.headers.remove(header::ACCEPT_ENCODING).next();
        if let Some(stripped) = stripped {
            self.is_stripped = true;
            self.url.path.clone_from(&stripped.path);
            if stripped.drops_cookies {
                self.headers.remove(header::COOKIE);
            }
        }
        self
    }
}

/// One visitor's request, while it is being answered.
struct Visit<'a> {
    worker: &'a Data<Worker>,
    destination: &'a Destination<'a>,
    client: &'a HttpRequest,
    departure: Departure,
    /// Why the cache has not answered.
    reason: Cell<Option<MissReason>>,
}

impl Visit<'_> {
    /// Answers the request through the cache if possible, and otherwise straight from the origin.
    /// `tunnel` is the protocol to which the connection is to switch, if any.
    async fn answer(
        &self,
        body: Payload,
        tunnel: Option<HeaderValue>,
    ) -> Result<Answer, CacheError> {
        let client = self.client;
        if let Some(protocol) = tunnel {
            let request = self.request(self.message());
            let response = Box::pin(request.tunnel(protocol, client, body)).await?;
            return Ok((response, Status::BYPASS));
        }

        let is_read = matches!(*client.method(), Method::GET | Method::HEAD);
        let is_cacheable =
            is_read && !bypass::has_body(client) && !conditions::is_for_origin(client.headers());
        if is_cacheable && let Some(answer) = self.answer_through_cache().await? {
            return Ok(answer);
        }

        let mut message = self.message();
        // The client may name entity tags that the cache has derived for compressed responses.
        codings::restore_tags(&mut message.headers);
        let request = self.request(message);
        let response = Box::pin(request.bypass(client, body)).await?;
        // A reason for the miss that the attempt through the cache has noted takes precedence.
        if self.reason.get().is_none() {
            self.reason.set(request.reason.get());
        }
        let status = if is_read {
            Status::BYPASS
        } else {
            Status::METHOD
        };
        Ok((response, status))
    }

    /// Answers a read through the cache. The site's rules may have cookies or query parameters
    /// stripped from it first, so that more visitors share the response.
    ///
    /// Returns `None` if the request has to bypass the cache: because of a rule, or because its
    /// stripped form got no usable response.
    async fn answer_through_cache(&self) -> Result<Option<Answer>, CacheError> {
        let message = self.message();
        let stripped = match self.destination.plan(&message) {
            Plan::Bypass(_) => {
                let reason = if self.destination.sharing.bypass {
                    MissReason::Rule
                } else {
                    MissReason::PrivateCookie
                };
                self.reason.set(Some(reason));
                return Ok(None);
            }
            Plan::Unchanged => None,
            Plan::Stripped(stripped) => Some(stripped),
        };

        let request = self.request(message.into_cacheable(stripped.as_ref()));
        let answer = request.look_up().await;
        // The response to a stripped request counts only if it can be shared.
        if let Some(stripped) = &stripped {
            match &answer {
                Err(CacheError::NotShared) => return Ok(None),
                Ok((response, status)) if !is_usable(stripped, response, *status) => {
                    // Let the next visitors skip the stripped attempt. A server error may be
                    // temporary, so it is not remembered.
                    if !response.status().is_server_error() {
                        let flights = &request.cache().flights;
                        flights.on_unstorable(request.stripped_class(), request.now());
                    }
                    return Ok(None);
                }
                // A usable response, or a failure of the origin, is the answer.
                Ok(_) | Err(_) => {}
            }
        }
        if let (Ok((_, Status::HIT)), Some(entry)) = (&answer, request.hit.take()) {
            reuse::offer(self.client, || request.prepare(&entry));
        }
        self.reason.set(request.reason.get());
        answer.map(Some)
    }

    /// Counts the outcome for the origin, and notes it for the access log and the statistics.
    fn record(&self, answer: &Result<Answer, CacheError>) {
        let (outcome, reason) = match answer {
            Ok((response, status)) => {
                let reason = status.miss_reason(response.status(), self.reason.get());
                (status.outcome, reason)
            }
            Err(_) => (Outcome::Error, Some(MissReason::OriginFailed)),
        };
        self.destination.origin.count(outcome);
        let name = outcome.name();
        note(self.client, |details| {
            details.cache = Some(CacheResult { name, reason })
        });
    }

    /// Builds the message for the origin from the visitor's request.
    fn message(&self) -> Message {
        let client = self.client;
        let path = client
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str());
        let url = PublicUrl {
            is_https: is_https(client),
            name: self.destination.name.to_owned(),
            port: host_port(client.head()),
            path: path.to_owned(),
        };
        let method = client.method().clone();
        let address = sender_of(client).address;
        self.destination
            .message(method, url, client.headers(), address)
    }

    /// Creates the cache's request for a message from this visitor.
    fn request(&self, message: Message) -> Rc<Request> {
        Request::new(
            Data::clone(self.worker),
            Arc::clone(self.destination.origin),
            message,
            Sender::Client,
            self.departure.clone(),
        )
    }
}

/// Returns whether the response to a stripped request may also answer the original request.
fn is_usable(stripped: &Stripped, response: &HttpResponse, status: Status) -> bool {
    status != Status::NOT_STORED && stripped.accepts(response.status(), response.headers())
}
