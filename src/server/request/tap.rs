//! Reports each request for a site or a bucket when its response has ended, for the statistics and
//! the access logs.

use std::net::IpAddr;
use std::rc::Rc;

use actix_web::HttpRequest;
use actix_web::http::Method;
use actix_web::http::header::{self, HeaderMap};
use gossip_cdn_schema::site::misses::MissReason;
use gossip_cdn_schema::site::traffic::Subject;

/// Gets the finished requests of one worker, and must not wait. Add it to the data of that worker's
/// application.
#[derive(Clone)]
pub struct Tap(pub Rc<dyn Fn(&Finished)>);

/// What the cache has done with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheResult {
    /// Such as `hit` or `bypass`.
    pub name: &'static str,
    /// `None` for a hit.
    pub reason: Option<MissReason>,
}

/// A request whose response was sent or has broken off.
pub struct Finished {
    /// The request. Its query and its headers may have secrets.
    pub request: HttpRequest,
    /// What it is counted for. A bucket may not exist.
    pub subject: Subject,
    /// The client's address.
    pub client: IpAddr,
    /// The id of the valid key that it had.
    pub key: Option<String>,
    /// The method that the client sent.
    pub method: Method,
    /// The status of the response.
    pub status: u16,
    /// The bytes that were sent of its body.
    pub bytes: u64,
    /// The time until its headers, in microseconds.
    pub micros: u64,
    /// `None` if the response has neither a file nor an origin.
    pub cache: Option<CacheResult>,
    /// The guard of a site that has refused it, such as `password`.
    pub refused_by: Option<&'static str>,
}

/// Reports a request when the body of its response drops it.
pub(crate) struct Tapped {
    pub(super) tap: Tap,
    pub(super) finished: Finished,
}

impl CacheResult {
    /// Reads the result from the `Cache-Status` of a response with a stored file. Returns `None` if
    /// this node has not set that header.
    pub(super) fn of_file(response: &HeaderMap) -> Option<Self> {
        let cache_status = response.get(header::CACHE_STATUS)?.as_bytes();
        let parameters = cache_status.strip_prefix(b"gossip-cdn; ")?;
        if parameters.starts_with(b"hit") {
            Some(Self {
                name: "hit",
                reason: None,
            })
        } else {
            Some(Self {
                name: "miss",
                reason: Some(MissReason::OtherNode),
            })
        }
    }
}

impl Tapped {
    /// Counts bytes of the response's body that were passed to the server.
    pub(crate) fn on_sent(&mut self, bytes: usize) {
        // The server reads the body of a response to `HEAD`, and discards it.
        if self.finished.method != Method::HEAD {
            self.finished.bytes += bytes as u64;
        }
    }
}

impl Drop for Tapped {
    fn drop(&mut self) {
        (self.tap.0)(&self.finished);
    }
}
