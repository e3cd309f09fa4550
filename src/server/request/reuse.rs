//! Lets the handlers of a request say whether its response may be *prepared*: kept, and sent to
//! equal requests without running them again (proposal 0081).
//!
//! A response is prepared only if the handler that makes its body has [`offer`]ed it, and no other
//! one has [`forbid`]den that. Unless the request was [`invite`]d, these calls do nothing.

use actix_web::http::header::{HeaderMap, HeaderName};
use actix_web::web::Bytes;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use gossip_cdn_model::BlobId;
use gossip_cdn_schema::site::traffic::Subject;

use super::metrics::{RequestKind, SentBytes};
use super::tap::CacheResult;
use super::{Details, note};

/// The headers that a [`BodySource`] may update for each response.
const CHANGING_HEADERS: [&str; 2] = ["age", "server-timing"];

/// Supplies the body of a prepared response.
pub trait BodySource: Send + Sync {
    /// Returns whether the response is still the right one, as far as its source can tell.
    fn is_current(&self) -> bool;

    /// Returns the verified bytes of the body, or `None` if getting them would block.
    fn read(&self) -> Option<Bytes>;

    /// Counts one more response, and updates its `Age` or `Server-Timing`.
    fn on_sent(&self, headers: &mut HeaderMap);
}

/// What the handlers of a request have said about reusing its response.
#[derive(Default)]
pub struct ReuseOffer {
    /// The source of the plain body; `None` if no handler has offered one.
    pub source: Option<Box<dyn BodySource>>,
    /// The compressed body, if the response has that instead.
    pub encoded: Option<Bytes>,
    /// The records on which the response depends. The settings of a bucket stand for all its
    /// objects too.
    pub records: Vec<BlobId>,
}

/// Marks a response in which a rule has set one of the [`CHANGING_HEADERS`].
struct HasFixedHeader;

/// How the metrics and the statistics count a response.
#[derive(Debug, Clone)]
pub struct Accounting {
    kind: RequestKind,
    counted_for: Option<Subject>,
    cache: Option<CacheResult>,
    sent: SentBytes,
}

/// Asks the handlers of `request` for an offer.
pub fn invite(request: &HttpRequest) {
    request.extensions_mut().insert(ReuseOffer::default());
}

/// Offers the response for reuse, if `make_source` returns the source of its body. The response
/// must depend only on the request's URL and its `Accept` headers, on the table of sites, on the
/// records passed to [`depend_on`], and on what the source checks.
pub fn offer(request: &HttpRequest, make_source: impl FnOnce() -> Option<Box<dyn BodySource>>) {
    let is_invited = request.extensions().contains::<ReuseOffer>();
    if is_invited {
        let source = make_source();
        update(request, |offer| offer.source = source);
    }
}

/// Notes that the response is outdated once the record that `blob` returns has changed.
pub fn depend_on(request: &HttpRequest, blob: impl FnOnce() -> BlobId) {
    update(request, |offer| offer.records.push(blob()));
}

/// Notes that the body of the response was replaced by its compressed form.
pub fn on_encoded(request: &HttpRequest, bytes: &Bytes) {
    update(request, |offer| offer.encoded = Some(bytes.clone()));
}

/// Keeps the response from being reused, whatever is offered before or afterwards.
pub fn forbid(request: &HttpRequest) {
    request.extensions_mut().remove::<ReuseOffer>();
}

/// Notes that a rule has replaced the header `name`. The response is not reused if its source
/// would overwrite that value.
pub fn on_header_replaced(response: &mut HttpResponse, name: &HeaderName) {
    if CHANGING_HEADERS.contains(&name.as_str()) {
        response.extensions_mut().insert(HasFixedHeader);
    }
}

/// Removes and returns the offer for `response`. Returns `None` if the request was not invited, or
/// if reuse was forbidden. Also returns `None` if a rule has set a header of the response
/// that the [`BodySource`] would overwrite on reuse.
pub fn take(request: &HttpRequest, response: &HttpResponse) -> Option<ReuseOffer> {
    let offer = request.extensions_mut().remove::<ReuseOffer>();
    if response.extensions().contains::<HasFixedHeader>() {
        return None;
    }
    offer
}

/// Applies `change` to the offer of a request, if that was invited and reuse was not forbidden.
fn update(request: &HttpRequest, change: impl FnOnce(&mut ReuseOffer)) {
    if let Some(offer) = request.extensions_mut().get_mut() {
        change(offer);
    }
}

impl Accounting {
    /// Returns how the response to `request` is counted.
    pub fn of(request: &HttpRequest) -> Option<Self> {
        let extensions = request.extensions();
        let details: &Details = extensions.get()?;
        Some(Self {
            kind: details.kind,
            counted_for: details.counted_for.clone(),
            cache: details.cache,
            sent: details.sent.clone(),
        })
    }

    /// Makes the metrics and the statistics count the response to `request` like the response from
    /// which this was taken.
    pub fn apply(&self, request: &HttpRequest) {
        note(request, |details| {
            details.kind = self.kind;
            details.counted_for.clone_from(&self.counted_for);
            details.cache = self.cache;
            details.sent.clone_from(&self.sent);
        });
    }
}
