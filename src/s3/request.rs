//! A request of an S3 client, as it has arrived ([`Request`]) and as an operation sees it
//! ([`Call`]).

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use actix_web::HttpRequest;
use actix_web::http::header::HeaderMap;
use actix_web::web::{Bytes, Data, Payload};
use gossip_cdn_schema::buckets::import::ImportHeader;
use gossip_cdn_server::body::Body;
use gossip_cdn_server::guard::Guards;
use gossip_cdn_server::pool::{Client, Permit};
use gossip_cdn_server::request::client_of;
use gossip_cdn_server::request::sender_of;
use gossip_cdn_server::write_queue::Uploader;
use gossip_cdn_service::auth::Principal;
use gossip_cdn_service::barriers::Freshness;
use gossip_cdn_service::buckets::Bucket;
use gossip_cdn_service::read::prefetch::Prefetch;
use gossip_cdn_service::{Error, Service};
use s3s::TrailingHeaders;

use super::marks;

/// What a client has sent, and the node that has received it. Nothing in it is verified yet.
pub(crate) struct Request {
    pub(crate) http: HttpRequest,
    /// The names and values in the query, decoded.
    pub(crate) parameters: Vec<(String, String)>,
    /// The fields of a POST form, which take the place of the request's headers.
    pub(crate) form: Option<HeaderMap>,
    pub(crate) body: Body,
    pub(crate) body_memory: BodyMemory,
    pub(crate) service: Data<Service>,
    pub(crate) guards: Data<Guards>,
}

/// Accounts for the memory that a body occupies while it is read.
#[derive(Default)]
pub(crate) struct BodyMemory {
    /// How many bytes `s3s` has read and not passed on. It holds a chunk until it has verified it.
    pub(crate) buffered: Cell<usize>,
    /// The reservation for a large chunk.
    permit: OnceCell<Permit>,
}

/// A request whose sender is known, with what the access check has read from it.
pub(crate) struct Call {
    pub(crate) request: Rc<Request>,
    pub(crate) service: Data<Service>,
    /// The sender.
    pub(crate) principal: Principal,
    /// How fresh the reads of the request must be.
    pub(crate) freshness: Freshness,
    /// Present if the request is a write of an import.
    pub(crate) import: Option<ImportHeader>,
    /// Present if the request is a dry run: its bucket, with the settings that it assumes.
    pub(crate) dry_run: Option<Box<Bucket>>,
    /// The verified body, if it is an XML document or a policy, and is not empty.
    pub(crate) xml: Option<Bytes>,
    /// The headers that follow an `aws-chunked` body. They are available once it has been read.
    pub(crate) trailers: Option<TrailingHeaders>,
    /// The bytes that were fetched while a download waited at its read barrier. The download takes
    /// them out of the cell.
    pub(crate) prefetch: Cell<Option<Prefetch>>,
}

impl Request {
    pub(crate) fn new(
        http: HttpRequest,
        payload: Payload,
        service: Data<Service>,
        guards: Data<Guards>,
    ) -> Self {
        let parameters = marks::parameters(&http)
            .map(|(name, value)| (name.into_owned(), value.into_owned()))
            .collect();
        let body = Body::new(&http, payload, service.settings.client_timeout);
        Self {
            http,
            parameters,
            form: None,
            body,
            body_memory: BodyMemory::default(),
            service,
            guards,
        }
    }

    /// Returns a copy of the request in which the fields of its form replace the headers.
    pub(crate) fn with_form(&self, fields: HeaderMap) -> Self {
        Self {
            http: self.http.clone(),
            parameters: self.parameters.clone(),
            form: Some(fields),
            body: self.body.clone(),
            body_memory: BodyMemory::default(),
            service: self.service.clone(),
            guards: self.guards.clone(),
        }
    }

    /// Returns the headers of the request, or the fields of its form.
    pub(crate) fn headers(&self) -> &HeaderMap {
        self.form.as_ref().unwrap_or(self.http.headers())
    }

    /// Returns the value of a header, or `None` if it is absent or not UTF-8.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.headers().get(name)?.as_bytes()).ok()
    }

    /// Returns the decoded value of a query parameter.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters
            .iter()
            .find(|(candidate, _)| candidate == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns the query parameters that can stand for headers: all of them if the URL is presigned
    /// with SigV4, and otherwise none. The AWS SDK for JavaScript moves headers into such a query.
    pub(crate) fn presigned_parameters(&self) -> &[(String, String)] {
        if self.parameter("X-Amz-Signature").is_some() {
            &self.parameters
        } else {
            &[]
        }
    }

    /// Returns the value of a header that may also be in the query of a presigned URL. The query
    /// has precedence.
    pub(crate) fn header_or_query(&self, name: &str) -> Option<&str> {
        let in_query = self
            .presigned_parameters()
            .iter()
            .rfind(|(candidate, _)| candidate.eq_ignore_ascii_case(name));
        match in_query {
            Some((_, value)) => Some(value),
            None => self.header(name),
        }
    }

    /// Returns the URL of the request as its client sees it, without the query.
    pub(crate) fn url(&self) -> String {
        let info = self.http.connection_info();
        format!("{}://{}{}", info.scheme(), info.host(), self.http.path())
    }

    /// Returns the client that the pools charge for the request.
    pub(crate) fn client(&self) -> Client {
        client_of(&self.http)
    }

    /// Returns who waits in the write queue for the request.
    pub(crate) fn uploader(&self) -> Uploader {
        Uploader::of(&self.http)
    }

    /// Reserves `bytes` of the client's share of memory.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Permit, Error> {
        self.service.pools.admit_body(self.client(), bytes)
    }

    /// Reserves `bytes` of memory for the body until the request ends. Does nothing if the request
    /// has a reservation already.
    pub(crate) fn reserve_memory(&self, bytes: usize) -> Result<(), Error> {
        if self.body_memory.permit.get().is_none() {
            let permit = self.reserve(bytes)?;
            self.body_memory.permit.get_or_init(|| permit);
        }
        Ok(())
    }
}

impl Call {
    pub(crate) fn new(request: &Rc<Request>, principal: Principal) -> Self {
        Self {
            request: Rc::clone(request),
            service: request.service.clone(),
            freshness: Freshness::of(&principal),
            principal: principal.at(sender_of(&request.http).address),
            import: None,
            dry_run: None,
            xml: None,
            trailers: None,
            prefetch: Cell::new(None),
        }
    }
}
