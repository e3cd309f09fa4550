//! A request for a URL under the name of an origin.

use std::rc::Rc;
use std::sync::Arc;

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::web::Data;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::purge::PurgeTarget;
use gossip_cdn_server::serve::Departure;

use crate::entries::Entry;
use crate::id::Id;
use crate::origins::{Origin, PublicUrl};
use crate::rules::{Context, conditions, storing};
use crate::{Cache, Worker};

/// Who has sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    /// Another node, for which this one is the home. It goes to the origin, and never to a third node.
    Node,
}

/// What a request asks for.
pub(crate) struct Message {
    pub(crate) method: Method,
    pub(crate) url: PublicUrl,
    /// The headers as they go to the origin.
    pub(crate) headers: HeaderMap,
    /// The client's `Accept-Encoding`, if it was taken out of the headers.
    pub(crate) codings: Option<HeaderValue>,
}

/// A [`Message`], and what follows from it.
pub(crate) struct Request {
    pub(crate) worker: Data<Worker>,
    pub(crate) origin: Arc<Origin>,
    pub(crate) method: Method,
    pub(crate) url: PublicUrl,
    pub(crate) headers: HeaderMap,
    codings: Option<HeaderValue>,
    pub(crate) sender: Sender,
    /// Tells when the sender has closed its connection.
    pub(crate) departure: Departure,
    pub(crate) key: Id,
    pub(crate) context: Context,
}

impl Request {
    pub(crate) fn new(worker: Data<Worker>, origin: Arc<Origin>, message: Message, sender: Sender, departure: Departure) -> Rc<Self> {
        let Message { method, url, headers, codings } = message;
        let key = origin.key(&url);
        let context = Context::new(&url.path, &headers, origin.config.is_mirror);
        Rc::new(Self { worker, origin, method, url, headers, codings, sender, departure, key, context })
    }

    /// This request as the cache sends it to renew or complete an entry.
    pub(crate) fn on_behalf_of_all(&self, entry: &Entry) -> Rc<Self> {
        let headers = storing::on_behalf_of_all(&entry.head, &self.headers);
        let message = Message { method: Method::GET, url: self.url.clone(), headers, codings: None };
        Self::new(Data::clone(&self.worker), Arc::clone(&self.origin), message, self.sender, Departure::default())
    }

    /// The headers for a response that is expected to be for this client alone, so that the origin may compress it.
    pub(crate) fn own_headers(&self) -> HeaderMap {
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
        PurgeTarget::covering(&self.origin.name, &self.url.path)
    }

    /// Names the requests whose responses are likely to be as storable as this one's. A client with a cookie or a range
    /// must not spoil the sharing for the others.
    pub(crate) fn kind(&self) -> Id {
        let is_partial = conditions::widened_range(&self.headers).is_some();
        let traits = [self.context.identity as u8, storing::forbids_storing(&self.headers).into(), is_partial.into()];
        Id::of([&self.key.bytes()[..], &traits])
    }
}
