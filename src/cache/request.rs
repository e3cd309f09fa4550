//! A request for a URL under the name of an origin.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::web::Data;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::owner::purge::PurgeTarget;
use gossip_cdn_schema::site::misses::MissReason;
use gossip_cdn_server::pool::Client;
use gossip_cdn_server::serve::Departure;

use crate::entries::Entry;
use crate::id::Id;
use crate::origins::{Origin, PublicUrl, Terms};
use crate::rules::{Context, SiteTerms, conditions, storing};
use crate::{Cache, Worker};

/// Who has sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    /// Another node, for which this one is the home. It goes to the origin, and never to a third
    /// node.
    Node {
        /// Whether that node has a stale response that can replace an error.
        has_fallback: bool,
    },
}

/// What a request asks for.
pub(crate) struct Message {
    pub(crate) method: Method,
    pub(crate) url: PublicUrl,
    /// The headers as they go to the origin.
    pub(crate) headers: HeaderMap,
    /// The client's `Accept-Encoding`, if it was taken out of the headers.
    pub(crate) codings: Option<HeaderValue>,
    pub(crate) terms: Terms,
    /// The visitor's address, also if the request comes from another node.
    pub(crate) client: IpAddr,
    /// Whether cookies or query parameters were stripped from the visitor's request. Only a
    /// response that can be shared may then answer it.
    pub(crate) is_stripped: bool,
}

/// A [`Message`], with its origin, its cache key and its context.
pub(crate) struct Request {
    pub(crate) worker: Data<Worker>,
    pub(crate) origin: Arc<Origin>,
    pub(crate) method: Method,
    pub(crate) url: PublicUrl,
    pub(crate) headers: HeaderMap,
    codings: Option<HeaderValue>,
    pub(crate) terms: Terms,
    pub(crate) client: IpAddr,
    pub(crate) is_stripped: bool,
    pub(crate) sender: Sender,
    /// Signals when the sender has closed its connection.
    pub(crate) departure: Departure,
    /// The hash of the URL, the site's terms and the origin's settings.
    pub(crate) key: Id,
    pub(crate) context: Context,
    /// Why no stored response has answered it, as far as that is known.
    pub(crate) reason: Cell<Option<MissReason>>,
    /// The fresh entry that has answered it, if any.
    pub(crate) hit: Cell<Option<Arc<Entry>>>,
}

impl Request {
    /// Creates the request for a message, and computes its cache key and its context.
    pub(crate) fn new(
        worker: Data<Worker>,
        origin: Arc<Origin>,
        message: Message,
        sender: Sender,
        departure: Departure,
    ) -> Rc<Self> {
        let Message {
            method,
            url,
            headers,
            codings,
            terms,
            client,
            is_stripped,
        } = message;
        let key = origin.key(&url, &terms);
        let context = Context::new(&url.path, &headers, site_terms(&origin, &terms));
        Rc::new(Self {
            worker,
            origin,
            method,
            url,
            headers,
            codings,
            terms,
            client,
            is_stripped,
            sender,
            departure,
            key,
            context,
            reason: Cell::default(),
            hit: Cell::default(),
        })
    }

    /// Derives the `GET` with which the cache revalidates or completes `entry` for all clients. It
    /// goes on if this request's client leaves.
    pub(crate) fn background_request(&self, entry: &Entry) -> Rc<Self> {
        let terms = site_terms(&self.origin, &self.terms);
        let message = Message {
            method: Method::GET,
            url: self.url.clone(),
            headers: storing::background_headers(&entry.head, &self.headers, terms),
            codings: None,
            terms: self.terms.clone(),
            client: self.client,
            is_stripped: false,
        };
        Self::new(
            Data::clone(&self.worker),
            Arc::clone(&self.origin),
            message,
            self.sender,
            Departure::default(),
        )
    }

    /// Returns the client whose share of memory and of the origin's capacity this request uses.
    pub(crate) fn pool_client(&self) -> Client {
        Client::at(self.client)
    }

    /// Returns the headers to send if the response is expected to serve only this client. They
    /// include the client's `Accept-Encoding`, so that the origin may compress the response.
    pub(crate) fn passthrough_headers(&self) -> HeaderMap {
        let mut headers = self.headers.clone();
        if let Some(codings) = &self.codings {
            headers.insert(header::ACCEPT_ENCODING, codings.clone());
        }
        headers
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.worker.cache
    }

    pub(crate) fn now(&self) -> WallTime {
        self.worker.service.now()
    }

    /// Returns the purge targets that cover the URL, and those that cover all responses of this
    /// origin under the host name or its wildcard.
    pub(crate) fn targets(&self) -> Vec<PurgeTarget> {
        let host = &self.url.name;
        let origin = &self.origin.config;
        let mut targets = PurgeTarget::covering(host, &self.url.path);
        targets.push(origin.purge_target(host));
        if let Some((_, parent)) = host.split_once('.') {
            targets.push(origin.purge_target(&format!("*.{parent}")));
        }
        targets
    }

    /// Returns an id for the class of requests whose responses are probably as storable as this
    /// one's: those for the same URL that agree in how they identify the client, in `no-store`, and
    /// in having a range. An unstorable response turns off sharing only for its own class.
    pub(crate) fn class(&self) -> Id {
        let forbids_storing = storing::forbids_storing(&self.headers);
        let is_partial = conditions::widened_range(&self.headers).is_some();
        let properties = [
            self.context.identity as u8,
            u8::from(forbids_storing),
            u8::from(is_partial),
        ];
        Id::of([&self.key.bytes()[..], &properties])
    }

    /// Returns an id for the stripped requests within [`Self::class`]. A response may be useless
    /// for them, and still be stored for the others.
    pub(crate) fn stripped_class(&self) -> Id {
        self.class().child(0)
    }

    /// Makes the requests of this class go straight to the origin for a while.
    pub(crate) fn mark_unstorable(&self) {
        self.cache().flights.on_unstorable(self.class(), self.now());
    }

    /// Returns whether a recent request like this one got a response that could not be shared.
    pub(crate) fn is_marked_unstorable(&self) -> bool {
        let flights = &self.cache().flights;
        let now = self.now();
        if self.is_stripped && flights.is_unstorable(self.stripped_class(), now) {
            return true;
        }
        flights.is_unstorable(self.class(), now)
    }
}

/// Gathers the settings of an origin and of its site's rules that affect caching.
fn site_terms<'a>(origin: &'a Origin, terms: &Terms) -> SiteTerms<'a> {
    let config = &origin.config;
    SiteTerms {
        is_mirror: config.is_mirror,
        anonymous_headers: &config.anonymous_headers,
        lifetime: terms.lifetime,
        stale: terms.stale,
    }
}
