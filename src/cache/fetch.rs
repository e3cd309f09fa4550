//! Fetches a URL from its home or its origin, and stores the response if the rules allow it.
//!
//! 1. A large body with a strong validator is *resumable*: its entry is stored at once, and its
//!    slices as they arrive. Any other entry is stored only after its whole body.
//! 2. A request for a range asks for the slices that the range touches.
//! 3. A response below 500 replaces or removes the entry that could have answered its request.
//!    Otherwise an outage would bring back a page that the origin has withdrawn.

use std::future::pending;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use bytes::Bytes;
use gossip_cdn_platform::clock::random_bytes;
use gossip_cdn_protocol::model::owner::purge::PurgeTarget;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::entries::{Body, Entries, Entry, MAX_INLINE, Slices};
use crate::fill::{FillWriter, Next, Subscription};
use crate::flights::{FlightGuard, FlightResult};
use crate::id::Id;
use crate::origins::Lane;
use crate::request::Request;
use crate::rules::conditions::{self, whole_range};
use crate::rules::{Head, storing};
use crate::status::{CacheError, Status};
use crate::upstream::{Chunks, Response};

/// The most slashes in a path that is stored. Each is a prefix that a purge can name.
const MAX_DEPTH: usize = 64;
/// A cache with less room than this, in bytes, stores no large body that is not resumable.
const MIN_ROOM: u64 = 4 << 20;
/// A body that is not resumable may take the allowance divided by this.
const ALLOWANCE_DIVISOR: u64 = 4;
/// How long a revalidation in the background reads a body, which may be an endless stream.
const MAX_BACKGROUND: Duration = Duration::from_mins(1);

/// One request to the home or the origin.
pub(crate) struct Fetch {
    pub(crate) request: Rc<Request>,
    pub(crate) guard: FlightGuard,
    /// Whether it goes to the origin with the client's own method, conditions and range.
    pub(crate) is_direct: bool,
    /// The entry to revalidate.
    pub(crate) old: Option<Arc<Entry>>,
    /// Whether a stale entry can replace an error of the origin.
    pub(crate) has_fallback: bool,
}

/// The result of a fetch, for the request that began it.
pub(crate) enum Fetched {
    /// An entry, with a subscription to its body if that is still arriving.
    Entry(Arc<Entry>, Option<Subscription>, Status),
    /// A response for this client alone.
    NotStored(Box<Response>),
}

/// How a response is stored.
struct StoragePlan {
    /// The head of the whole response, even if only a range has arrived.
    head: Head,
    /// The bytes that are arriving. The end is `u64::MAX` if it is unknown.
    range: Range<u64>,
    slices: Slices,
}

impl Fetched {
    /// Takes the place of a client that has gone: reads a body that the cache can store only as a
    /// whole. Gives up when the body is too large for the cache, or after [`MAX_BACKGROUND`].
    async fn complete_without_client(self, entries: &Entries) {
        // Without a subscription, no body is arriving for the cache.
        let Self::Entry(entry, Some(mut subscription), _) = self else {
            return;
        };

        // A download without readers soon stops. That does no harm to a resumable body, because
        // range requests can complete it later.
        let needs_reader = entry.slices().is_some_and(|slices| !slices.is_resumable());
        if !needs_reader {
            return;
        }
        let reading = async {
            let limit = entries.allowance() / ALLOWANCE_DIVISOR;
            let mut position = 0;
            while position < limit {
                let Next::Bytes(bytes) = subscription.read(position).await else {
                    return;
                };
                position += bytes.len() as u64;
            }
        };
        timeout(MAX_BACKGROUND, reading).await.ok();
    }
}

impl Fetch {
    /// Runs the fetch, and sends its result to the request that began it. The fetch is cancelled
    /// once that request has gone and no other one waits, unless it was moved to the background.
    pub(crate) async fn run_while_awaited(
        self,
        mut requester: oneshot::Sender<Result<Fetched, CacheError>>,
    ) {
        let flight = Arc::clone(&self.guard.flight);
        let entries = Arc::clone(&self.request.cache().entries);
        let abandoned = async {
            requester.closed().await;
            flight.until_no_followers().await;
            // A fetch in the background is never cancelled.
            if flight.is_in_background() {
                pending::<()>().await;
            }
        };
        let result = tokio::select! {
            result = Box::pin(self.run()) => result,
            () = abandoned => return,
        };
        // If the request has gone, `send` gives the result back in an `Err`.
        if let Err(Ok(unclaimed)) = requester.send(result)
            && flight.is_in_background()
        {
            unclaimed.complete_without_client(&entries).await;
        }
    }

    /// Sends the request, and begins to store the response. Returns as soon as the headers have
    /// arrived.
    async fn run(mut self) -> Result<Fetched, CacheError> {
        let response = match self.send().await {
            // Such a 304 is useless, so the request is repeated without validators.
            Ok(response) if self.is_304_for_other_version(&response.head) => {
                self.old = None;
                self.send().await
            }
            result => result,
        };
        let response = match response {
            // The requester has a stale entry, which it serves instead of the error page.
            Ok(response) if response.head.is_server_error() && self.has_fallback => {
                return Err(self.fail(CacheError::ServerError));
            }
            Ok(response) => response,
            Err(error) => return Err(self.fail(error)),
        };

        let is_stale = response.is_stale;
        let mut fetched = match self.old.clone() {
            Some(old) if response.head.status == StatusCode::NOT_MODIFIED => {
                self.refresh(&old, &response.head).await
            }
            Some(_) | None => self.receive(response).await?,
        };
        // The URL's home node has sent a stale entry because the origin failed.
        if is_stale && let Fetched::Entry(_, _, status) = &mut fetched {
            *status = Status::IN_PLACE_OF_ERROR;
        }
        Ok(fetched)
    }

    /// Returns whether a response is a 304 with another entity tag than the entry being
    /// revalidated.
    fn is_304_for_other_version(&self, response: &Head) -> bool {
        let Some(old) = &self.old else {
            return false;
        };
        response.status == StatusCode::NOT_MODIFIED && !conditions::confirms(response, &old.head)
    }

    /// Revalidates an entry without a client.
    pub(crate) async fn run_in_background(self) {
        let entries = Arc::clone(&self.request.cache().entries);
        if let Ok(fetched) = self.run().await {
            fetched.complete_without_client(&entries).await;
        }
    }

    /// Sends the request. A direct fetch, whose response is expected to serve only this client,
    /// goes to the origin as the client sent it. Any other becomes a `GET` whose response can serve
    /// all clients, and may go to the URL's home: the node that fetches it for all nodes.
    async fn send(&self) -> Result<Response, CacheError> {
        let request = &self.request;
        if self.is_direct {
            let headers = request.passthrough_headers();
            return request
                .ask_origin_unless_down(
                    Lane::Passthrough,
                    &request.method,
                    &headers,
                    self.has_fallback,
                )
                .await;
        }

        let mut headers = conditions::unconditional(&request.headers);
        if let Some(old) = &self.old {
            conditions::add_validators(&mut headers, &old.head);
        }
        if let Some(range) = conditions::widened_range(&request.headers)
            && let Ok(range) = HeaderValue::try_from(range)
        {
            headers.insert(header::RANGE, range);
        }

        if self.expects_sharing()
            && let Some(answer) = request.ask_home(&headers, self.has_fallback).await
        {
            return answer;
        }
        request
            .ask_origin_unless_down(Lane::Caching, &Method::GET, &headers, self.has_fallback)
            .await
    }

    /// Predicts whether the response can serve other nodes too. If not, asking the URL's home node
    /// would only be a detour.
    fn expects_sharing(&self) -> bool {
        let origin = &self.request.origin;
        if origin.config.is_mirror {
            return true;
        }
        if let Some(old) = &self.old {
            // The new response will probably be like the one that is being revalidated.
            return old.head.has_lifetime();
        }
        let context = self.request.context;
        !context.has_credentials() && (context.has_static_path || origin.shares_pages())
    }

    /// Records for [`Self::expects_sharing`] whether a response could be shared. Only a `GET`
    /// without credentials for a page, as opposed to a static file, counts.
    fn record_sharing(&self, is_shared: bool) {
        let request = &self.request;
        let is_page = !request.context.has_static_path;
        if is_page && !request.context.has_credentials() && request.method == Method::GET {
            request.origin.on_page(is_shared);
        }
    }

    /// Ends the fetch with an error for the waiting requests, and returns that error.
    ///
    /// `NotShared` means that the response cannot serve other clients, so similar requests then go
    /// straight to the origin for a while.
    fn fail(self, error: CacheError) -> CacheError {
        if error == CacheError::NotShared {
            self.record_sharing(false);
            self.request.mark_unstorable();
        }
        self.guard.complete(FlightResult::Failed(error));
        error
    }

    /// Handles a 304 that confirms the `old` entry. The updated entry always answers this request,
    /// but is stored and shared only if the rules allow it.
    async fn refresh(self, old: &Entry, not_modified: &Head) -> Fetched {
        let head = old.head.refreshed_by(not_modified);
        let entry = Arc::new(self.entry(head, old.body.clone()));
        if storing::may_renew(not_modified)
            && storing::may_store(&entry.head, &self.request.headers)
        {
            self.save(&entry).await;
            self.guard
                .complete(FlightResult::Stored(Arc::clone(&entry), None));
        } else {
            self.remember_unstorable(&entry.head);
            self.remove_superseded(not_modified).await;
        }
        Fetched::Entry(entry, None, Status::REVALIDATED)
    }

    /// Handles a new response: stores it if the rules allow that, and otherwise passes it on.
    async fn receive(self, response: Response) -> Result<Fetched, CacheError> {
        let head = &response.head;
        let request = &self.request;
        let is_partial = head.status == StatusCode::PARTIAL_CONTENT;
        // Update the prediction of whether this origin's pages can be shared.
        if !head.is_server_error() && !is_partial {
            self.record_sharing(head.has_lifetime() && storing::may_store(head, &request.headers));
        }

        // A direct fetch passes on the client's `Accept-Encoding`, and the cache does not store the
        // compressed response. If it is otherwise storable, `on_stored` clears the mark that sends
        // such requests directly, so the next one fetches it uncompressed for the cache.
        if self.is_direct && head.headers.contains_key(header::CONTENT_ENCODING) {
            if storing::may_store(head, &request.headers) {
                request.cache().flights.on_stored(request.class());
            } else {
                self.remember_unstorable(head);
            }
            self.remove_superseded(head).await;
            return Ok(Fetched::NotStored(Box::new(response)));
        }

        if let Some(plan) = self.plan_storage(&response) {
            return Ok(self.store(plan, response.body).await);
        }
        self.remember_unstorable(head);
        self.remove_superseded(head).await;
        if is_partial && !self.is_direct {
            // The range was widened to whole slices, so it is not the one that the client asked
            // for.
            return Err(self.fail(CacheError::NotShared));
        }
        Ok(Fetched::NotStored(Box::new(response)))
    }

    /// Creates the entry for a response, shares it with the waiting requests, and spawns the task
    /// that downloads and stores the body.
    async fn store(self, plan: StoragePlan, body: Chunks) -> Fetched {
        let StoragePlan {
            head,
            range,
            slices,
        } = plan;
        let cache = self.request.cache();
        cache.flights.on_stored(self.request.class());
        if slices.length == Some(0) {
            let entry = Arc::new(self.entry(head, Body::inline(Bytes::new())));
            self.save(&entry).await;
            self.guard
                .complete(FlightResult::Stored(Arc::clone(&entry), None));
            return Fetched::Entry(entry, None, Status::STORED);
        }

        let is_resumable = slices.is_resumable();
        let writer = cache
            .fills
            .begin(slices.id, range, self.request.pool_client());
        let subscription = writer.fill.subscribe();
        let entry = Arc::new(self.entry(head, Body::Sliced(slices)));
        // A resumable entry is useful at once, because missing slices can be fetched later. Any
        // other is saved after its whole body.
        if is_resumable {
            self.save(&entry).await;
        }

        // Without memory for storing, the body goes only to this client.
        let status = if writer.is_storing() {
            let fill = Arc::clone(&writer.fill);
            self.guard
                .complete(FlightResult::Stored(Arc::clone(&entry), Some(fill)));
            Status::STORED
        } else {
            self.guard.complete(FlightResult::NotStored);
            Status::NO_ROOM
        };
        actix_rt::spawn(Box::pin(self.download(Arc::clone(&entry), writer, body)));
        Fetched::Entry(entry, Some(subscription), status)
    }

    /// Decides how a response is stored. Returns `None` if it is not stored.
    fn plan_storage(&self, response: &Response) -> Option<StoragePlan> {
        let request = &self.request;
        let (head, range, length) = if response.head.status == StatusCode::PARTIAL_CONTENT {
            let (range, length) = conditions::content_range(&response.head)?;
            (conditions::whole(&response.head), range, Some(length))
        } else {
            (
                response.head.clone(),
                whole_range(response.length),
                response.length,
            )
        };

        // A fetch that is not direct is always a `GET`, whatever the client's method.
        let was_get = !self.is_direct || request.method == Method::GET;
        let is_too_deep = request.url.path.matches('/').count() > MAX_DEPTH;
        if !was_get || is_too_deep || !storing::may_store(&head, &request.headers) {
            return None;
        }

        let slices = match self.resumable_slices(&head, length) {
            Some(slices) => slices,
            // Missing slices of this body could not be fetched later, so it is stored only as a
            // whole, under a random id.
            None if range == whole_range(length) && self.has_room_for_whole(length) => Slices {
                id: Id(u128::from_le_bytes(random_bytes().ok()?)),
                length,
                validator: None,
            },
            None => return None,
        };
        Some(StoragePlan {
            head,
            range,
            slices,
        })
    }

    /// Describes a body whose slices can be fetched and stored separately. Returns `None` unless it
    /// is a large 200 with a known length and a strong validator.
    fn resumable_slices(&self, head: &Head, length: Option<u64>) -> Option<Slices> {
        let length = length?;
        if head.status != StatusCode::OK || length <= MAX_INLINE {
            return None;
        }
        let validator = conditions::range_validator(head)?;

        // The id is derived from the validator, so that fetches of different ranges add to the same
        // body. A strong entity tag identifies the bytes even across a purge. A date does not, so
        // the id then includes the number of the latest purge before this fetch.
        let purge_number = if conditions::strong_tag(head).is_some() {
            0
        } else {
            self.guard.flight.begun.0
        };
        let base = self.request.key.child(purge_number).child(length);
        let variant = storing::variant(&head.headers, &self.request.headers);
        Some(Slices {
            id: Id::of([&base.bytes()[..], &variant.bytes(), validator.as_bytes()]),
            length: Some(length),
            validator: Some(validator.to_owned()),
        })
    }

    /// Returns whether the cache is large enough for a body that can only be stored as a whole. A
    /// body of unknown length is assumed to fit, unless the cache is tiny.
    fn has_room_for_whole(&self, length: Option<u64>) -> bool {
        let allowance = self.request.cache().entries.allowance();
        match length {
            Some(length) if length <= MAX_INLINE => true,
            Some(length) => allowance >= MIN_ROOM && length <= allowance / ALLOWANCE_DIVISOR,
            None => allowance >= MIN_ROOM,
        }
    }

    /// Passes the body of `entry` to `writer`, which serves the readers and stores full slices. At
    /// the end, stores the last slice, or the whole entry if it is not resumable (cannot be
    /// completed by range requests).
    ///
    /// Readers get the last bytes only after that, so their next request finds the entry.
    async fn download(self, entry: Arc<Entry>, mut writer: FillWriter, body: Chunks) {
        let entries = &self.request.cache().entries;
        let start = writer.received;
        let fill = Arc::clone(&writer.fill);
        let result = fill
            .while_subscribed(writer.receive(entries, body, start))
            .await;

        let has_reached_end = result.is_ok()
            && entry
                .length()
                .is_none_or(|length| length == writer.received);
        let can_store = has_reached_end && writer.is_storing();
        if let Some(slices) = entry.slices() {
            if slices.is_resumable() {
                // The entry and all full slices are already stored.
                if can_store {
                    writer.store_slice(entries).await;
                }
            } else if can_store {
                self.save_whole(&entry, slices, &mut writer).await;
            } else {
                self.remove_superseded(&entry.head).await;
            }
        }
        writer.finish(result);
    }

    /// Stores an entry that is not resumable, after its whole body has arrived. A small body is
    /// stored inline.
    ///
    /// Not resumable means that missing slices cannot be fetched with a range request. Inline means
    /// in the same item as the headers.
    async fn save_whole(&self, entry: &Entry, slices: &Slices, writer: &mut FillWriter) {
        let body = if writer.received <= MAX_INLINE {
            Body::inline(writer.next_slice().into())
        } else {
            writer.store_slice(&self.request.cache().entries).await;
            Body::Sliced(Slices {
                length: Some(writer.received),
                ..slices.clone()
            })
        };
        let complete = Arc::new(Entry {
            body,
            ..entry.clone()
        });
        self.save(&complete).await;
    }

    /// Builds the entry for a response to this fetch, with its variant and the purge targets that
    /// cover it.
    fn entry(&self, head: Head, body: Body) -> Entry {
        let request = &self.request;
        let mut targets = request.targets();
        for group in storing::groups(&head.headers).unwrap_or_default() {
            targets.push(PurgeTarget::group(&request.url.name, &group));
        }
        let begun = self.guard.flight.begun;
        let number = request.cache().purges.read().number_of_response(begun);
        Entry {
            variant: storing::variant(&head.headers, &request.headers),
            number,
            targets,
            head,
            body,
        }
    }

    /// Stores an entry, unless the URL was written to since this fetch began.
    async fn save(&self, entry: &Arc<Entry>) {
        let flight = Arc::clone(&self.guard.flight);
        let is_current = move || !flight.is_invalidated();
        let entries = &self.request.cache().entries;
        entries
            .save(self.request.key, Arc::clone(entry), is_current)
            .await;
    }

    /// Makes similar requests go straight to the origin for a while, after a response that could
    /// not be stored. Does nothing if the response says little about other requests.
    fn remember_unstorable(&self, head: &Head) {
        let request = &self.request;
        if self.is_direct {
            // Only a direct fetch sends a `HEAD`, or a range that cannot be widened to whole
            // slices. Such a response says nothing about the `GET` that the cache would send.
            let is_unusual_range = head.status == StatusCode::PARTIAL_CONTENT
                && conditions::widened_range(&request.headers).is_none();
            if request.method != Method::GET || is_unusual_range {
                return;
            }
        }
        // These statuses describe the URL. Others may be temporary, or provoked by this client.
        let is_typical_status = matches!(head.status.as_u16(), 200..304 | 307 | 308 | 404 | 410);
        if is_typical_status {
            request.mark_unstorable();
        }
    }

    /// Removes the entries that could have answered this request, if `response` has made them
    /// obsolete without replacing them.
    async fn remove_superseded(&self, response: &Head) {
        let request = &self.request;
        // The response to a `HEAD` has no body with which to replace the entry. If it is cacheable,
        // the stale entry stays, so that it can still be served during an outage.
        let is_cacheable_head = request.method == Method::HEAD
            && response.status == StatusCode::OK
            && response.has_lifetime()
            && storing::may_store(response, &request.headers);
        if is_cacheable_head || !storing::supersedes(response) {
            return;
        }

        let entries = &request.cache().entries;
        if entries.disk.contains(request.key) {
            let headers = request.headers.clone();
            let context = request.context;
            entries
                .remove(request.key, move |entry| entry.matches(&headers, context))
                .await;
        }
    }
}
