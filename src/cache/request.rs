//! A request for a URL under the name of an origin.

use std::rc::Rc;
use std::sync::Arc;

use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use actix_web::web::Data;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::purge::PurgeTarget;

use crate::entries::Entry;
use crate::id::Id;
use crate::origins::Origin;
use crate::rules::{conditions, storing};
use crate::{Cache, Worker};

/// Who has sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    /// Another node, for which this one is the home. It goes to the origin, and never to a third node.
    Node,
}

pub(crate) struct Request {
    pub(crate) worker: Data<Worker>,
    pub(crate) origin: Arc<Origin>,
    pub(crate) method: Method,
    /// The path and the query, byte for byte.
    pub(crate) path: String,
    pub(crate) is_https: bool,
    /// The headers as they go to the origin.
    pub(crate) headers: HeaderMap,
    /// The client's `Accept-Encoding`, for responses that are only passed on.
    codings: Option<HeaderValue>,
    pub(crate) sender: Sender,
    pub(crate) key: Id,
}

impl Request {
    pub(crate) fn new(
        worker: Data<Worker>,
        origin: Arc<Origin>,
        (method, path, is_https): (Method, String, bool),
        (headers, codings): (HeaderMap, Option<HeaderValue>),
        sender: Sender,
    ) -> Rc<Self> {
        Rc::new(Self { key: origin.key(&path, is_https), worker, origin, method, path, is_https, headers, codings, sender })
    }

    /// This request as the cache sends it to renew or complete an entry.
    pub(crate) fn on_behalf_of_all(&self, entry: &Entry) -> Rc<Self> {
        let (line, headers) = ((Method::GET, self.path.clone(), self.is_https), storing::on_behalf_of_all(&entry.head, &self.headers));
        Self::new(Data::clone(&self.worker), Arc::clone(&self.origin), line, (headers, None), self.sender)
    }

    /// The headers for a response that is expected to be for this client alone, so that the origin may compress it.
    pub(crate) fn own_headers(&self) -> HeaderMap {
        let mut headers = self.headers.clone();
        self.codings.clone().map(|codings| headers.insert(header::ACCEPT_ENCODING, codings));
        headers
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.worker.cache
    }

    pub(crate) fn now(&self) -> WallTime {
        (self.worker.service.wall)()
    }

    /// The purges that cover its URL.
    pub(crate) fn targets(&self) -> Vec<PurgeTarget> {
        PurgeTarget::covering(&self.origin.name, &self.path)
    }

    /// Names the requests whose responses are likely to be as storable as this one's. A client with a cookie or a range
    /// must not spoil the sharing for the others.
    pub(crate) fn kind(&self) -> Id {
        let is_partial = conditions::widened_range(&self.headers).is_some();
        self.key.part(u64::from(storing::is_personal(&self.headers)) * 2 + u64::from(is_partial))
    }
}
