//! Answers a visitor's request: from the cache, or straight from the origin.
//!
//! Cookies and query parameters are left out only on *trial*. If the response to a trial cannot be
//! shared, it is discarded with all its headers, and the request is repeated as it came. The second
//! response is never stored.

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
use gossip_cdn_schema::site::forwarding::Override;
use gossip_cdn_schema::site::misses::MissReason;
use gossip_cdn_server::guard::host_port;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::tap::CacheResult;
use gossip_cdn_server::request::{note, sender_of};
use gossip_cdn_server::serve::Departure;
use gossip_cdn_server::transport::is_https;

use crate::departures::unless_departed;
use crate::lookup::Answer;
use crate::origins::{Origin, PublicUrl, Terms};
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
}

/// Answers a visitor's request. Its path must have no segment that some server would read as `..`.
pub async fn serve(
    worker: Data<Worker>,
    destination: Destination<'_>,
    client: &HttpRequest,
    body: Payload,
) -> Result<HttpResponse, Problem> {
    if forwarding::is_loop(client.headers(), destination.name) {
        let why = "The origin of this site leads back to the cache; check it with `gossip-cdn \
                   site show`.";
        return Err(Problem::new(StatusCode::LOOP_DETECTED, "loop", why));
    }
    let visit = Visit {
        worker: &worker,
        destination: &destination,
        client,
        departure: Departure::of(client),
        reason: Cell::default(),
    };
    // A write goes on without its client anyway.
    let departure = if client.method().is_safe() {
        visit.departure.clone()
    } else {
        Departure::default()
    };
    let answer = unless_departed(&departure, pin!(visit.answer(body)))
        .await
        .unwrap_or(Err(CacheError::Timeout));
    let (outcome, reason) = match &answer {
        Ok((response, status)) => (
            status.0,
            status.reason(response.status(), visit.reason.get()),
        ),
        Err(_) => (Outcome::Error, Some(MissReason::OriginFailed)),
    };
    destination.origin.count(outcome);
    note(client, |details| {
        details.cache = Some(CacheResult {
            name: Outcome::ALL[outcome as usize],
            reason,
        })
    });
    let (mut response, Status(_, status)) = answer.map_err(CacheError::problem)?;
    if client.version() < Version::HTTP_11 && response.body().size() == BodySize::Stream {
        // The server would send chunks, which this client cannot read.
        response.head_mut().no_chunking(true);
        response
            .head_mut()
            .set_connection_type(ConnectionType::Close);
    }
    response
        .headers_mut()
        .append(header::CACHE_STATUS, HeaderValue::from_static(status));
    Ok(response)
}

impl Destination<'_> {
    /// A visitor's request as it would go to the origin.
    pub(crate) fn message(
        &self,
        method: Method,
        url: PublicUrl,
        headers: &HeaderMap,
        client: IpAddr,
    ) -> Message {
        let mut headers = forwarding::for_origin(
            headers,
            &Forwarded {
                name: &url.name,
                host: &url.host(),
                client,
                is_https: url.is_https,
            },
        );
        headers.retain(|name, _| match Override::of(name.as_str()) {
            // Another host name may have other guards.
            Some(Override::Host) => false,
            Some(Override::Path) => self.keeps_path_override,
            Some(Override::Method | Override::Scheme) | None => true,
        });
        if self.has_site_password {
            headers.remove(header::AUTHORIZATION);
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

    pub(crate) fn plan(&self, message: &Message) -> Plan {
        self.sharing.plan(
            &message.url.path,
            &message.headers,
            self.origin.config.is_mirror,
        )
    }
}

impl Message {
    /// The form of it whose response may be stored.
    pub(crate) fn shared(mut self, stripped: Option<&Stripped>) -> Self {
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

struct Visit<'a> {
    worker: &'a Data<Worker>,
    destination: &'a Destination<'a>,
    client: &'a HttpRequest,
    departure: Departure,
    /// Why the cache has not answered.
    reason: Cell<Option<MissReason>>,
}

impl Visit<'_> {
    async fn answer(&self, body: Payload) -> Result<Answer, CacheError> {
        let client = self.client;
        let is_read = matches!(*client.method(), Method::GET | Method::HEAD);
        if client.method() == Method::GET && forwarding::is_websocket(client.headers()) {
            return Ok((
                Box::pin(self.request(self.message()).tunnel(client, body)).await?,
                Status::BYPASS,
            ));
        }
        if is_read
            && !bypass::has_body(client)
            && !conditions::is_for_origin(client.headers())
            && let Some(answer) = self.shared_answer().await?
        {
            return Ok(answer);
        }
        let mut message = self.message();
        codings::restore_tags(&mut message.headers);
        let request = self.request(message);
        let response = Box::pin(request.bypass(client, body)).await?;
        self.reason.set(self.reason.get().or(request.reason.get()));
        Ok((
            response,
            if is_read {
                Status::BYPASS
            } else {
                Status::METHOD
            },
        ))
    }

    /// `None` if the request has to go past the cache.
    async fn shared_answer(&self) -> Result<Option<Answer>, CacheError> {
        let message = self.message();
        let stripped = match self.destination.plan(&message) {
            Plan::Bypass(_) => {
                self.reason.set(Some(if self.destination.sharing.bypass {
                    MissReason::Rule
                } else {
                    MissReason::PrivateCookie
                }));
                return Ok(None);
            }
            Plan::Unchanged => None,
            Plan::Stripped(stripped) => Some(stripped),
        };
        let request = self.request(message.shared(stripped.as_ref()));
        match (request.look_up().await, stripped) {
            (Err(CacheError::NotShared), Some(_)) => Ok(None),
            (Ok((response, status)), Some(stripped))
                if status == Status::NOT_STORED
                    || !stripped.accepts(response.status(), response.headers()) =>
            {
                if !response.status().is_server_error() {
                    request
                        .cache()
                        .flights
                        .on_unstorable(request.stripped_class(), request.now());
                }
                Ok(None)
            }
            (answer, _) => {
                self.reason.set(request.reason.get());
                answer.map(Some)
            }
        }
    }

    fn message(&self) -> Message {
        let client = self.client;
        let path = client
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str())
            .to_owned();
        let url = PublicUrl {
            is_https: is_https(client),
            name: self.destination.name.to_owned(),
            port: host_port(client.head()),
            path,
        };
        self.destination.message(
            client.method().clone(),
            url,
            client.headers(),
            sender_of(client).address,
        )
    }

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
