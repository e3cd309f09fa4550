//! A request for a URL under the name of an origin.

use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::web::Data;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::purge::PurgeTarget;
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
    /// Whether parts of the visitor's request are left out, so that only a shared response can
    /// answer it.
    pub(crate) is_stripped: bool,
}

/// A [`Message`], and what follows from it.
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
    /// Tells when the sender has closed its connection.
    pub(crate) departure: Departure,
    pub(crate) key: Id,
    pub(crate) context: Context,
    /// Why no stored response has answered it, as far as that is known.
    pub(crate) reason: Cell<Option<MissReason>>,
}

impl Request {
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
        })
    }

    /// This request as the cache sends it to renew or complete an entry.
    pub(crate) fn background_request(&self, entry: &Entry) -> Rc<Self> {
        let message = Message {
            method: Method::GET,
            url: self.url.clone(),
            headers: storing::background_headers(
                &entry.head,
                &self.headers,
                site_terms(&self.origin, &self.terms),
            ),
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

    /// Whom the pools charge for it.
    pub(crate) fn pool_client(&self) -> Client {
        Client::at(self.client)
    }

    /// The headers for a response that is expected to be for this client alone, so that the origin
    /// may compress it.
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

    /// The purges that cover its URL.
    pub(crate) fn targets(&self) -> Vec<PurgeTarget> {
        PurgeTarget::covering(&self.url.name, &self.url.path)
    }

    /// Names the requests whose responses are likely to be as storable as this one's. A client with
    /// a cookie or a range must not spoil the sharing for the others.
    pub(crate) fn class(&self) -> Id {
        let is_partial = conditions::widened_range(&self.headers).is_some();
        let traits = [
            self.context.identity as u8,
            storing::forbids_storing(&self.headers).into(),
            is_partial.into(),
        ];
        Id::of([&self.key.bytes()[..], &traits])
    }

    /// The same for the trials whose responses are likely to be as usable as this one's.
    pub(crate) fn stripped_class(&self) -> Id {
        self.class().child(0)
    }
}

fn site_terms<'a>(origin: &'a Origin, terms: &Terms) -> SiteTerms<'a> {
    let config = &origin.config;
    SiteTerms {
        is_mirror: config.is_mirror,
        anonymous_headers: &config.anonymous_headers,
        lifetime: terms.lifetime,
        stale: terms.stale,
    }
}
