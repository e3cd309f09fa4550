//! Fetches a URL from its home or its origin, and stores the response if the rules allow it.
//!
//! 1. A large body with a strong validator is *resumable*: its entry is stored at once, and its
//!    slices as they arrive. Any other entry is stored only after its whole body.
//! 2. A request for a range asks for the slices that the range touches.
//! 3. A response below 500 replaces or removes the entry that could have answered its request.
//!    Otherwise an outage would bring back a page that the origin has withdrawn.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use gossip_cdn_platform::clock::random_bytes;
use gossip_cdn_protocol::model::purge::PurgeTarget;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::entries::{Body, Entry, MAX_INLINE, Slices};
use crate::fill::{FillWriter, Next, Subscription};
use crate::flights::{FlightGuard, FlightResult};
use crate::id::Id;
use crate::origins::Lane;
use crate::request::Request;
use crate::rules::{Head, conditions, storing};
use crate::status::{CacheError, Status};
use crate::upstream::{Chunks, Response};

/// The most slashes in a path that is stored. Each is a prefix that a purge can name.
const MAX_DEPTH: usize = 64;
/// With less room than this, in bytes, a body that could not be fetched again is not worth the
/// attempt.
const MIN_ROOM: u64 = 4 << 20;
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
    /// Whether a stale entry replaces an error of the origin.
    pub(crate) has_fallback: bool,
}

/// What a fetch brings for the request that began it.
pub(crate) enum Fetched {
    Entry(Arc<Entry>, Option<Subscription>, Status),
    NotStored(Box<Response>),
}

impl Fetch {
    /// Gives the result to the request that began the fetch. If its client leaves, the fetch goes
    /// on while others wait.
    pub(crate) async fn run_while_awaited(
        self,
        mut leader: oneshot::Sender<Result<Fetched, CacheError>>,
    ) {
        let flight = Arc::clone(&self.guard.flight);
        let abandoned = async {
            leader.closed().await;
            flight.abandoned().await;
        };
        tokio::select! {
            fetched = Box::pin(self.run()) => drop(leader.send(fetched)),
            () = abandoned => {}
        }
    }

    /// Returns when the headers of the response have arrived.
    async fn run(mut self) -> Result<Fetched, CacheError> {
        let mut response = self.send().await;
        let is_about_another = |Response { head, .. }: &Response, old: &Entry| {
            head.status == StatusCode::NOT_MODIFIED && !conditions::confirms(head, &old.head)
        };
        if self
            .old
            .take_if(|old| {
                response
                    .as_ref()
                    .is_ok_and(|response| is_about_another(response, old))
            })
            .is_some()
        {
            response = self.send().await;
        }
        let response = match response {
            Ok(response) if response.head.is_server_error() && self.has_fallback => {
                return Err(self.fail(CacheError::ServerError));
            }
            Ok(response) => response,
            Err(failure) => return Err(self.fail(failure)),
        };
        let is_stale = response.is_stale;
        let fetched = match self
            .old
            .clone()
            .filter(|_| response.head.status == StatusCode::NOT_MODIFIED)
        {
            Some(old) => self.refresh(&old, &response.head).await,
            None => self.receive(response).await?,
        };
        Ok(match fetched {
            Fetched::Entry(entry, subscription, _) if is_stale => {
                Fetched::Entry(entry, subscription, Status::IN_PLACE_OF_ERROR)
            }
            fetched @ (Fetched::Entry(..) | Fetched::NotStored(_)) => fetched,
        })
    }

    /// Revalidates an entry without a client. A body that is stored only as a whole is read to its
    /// end.
    pub(crate) async fn run_in_background(self) {
        let entries = Arc::clone(&self.request.cache().entries);
        let Ok(Fetched::Entry(entry, Some(mut subscription), _)) = self.run().await else {
            return;
        };
        if entry
            .slices()
            .is_none_or(|slices| slices.validator.is_some())
        {
            return;
        }
        let reading = async {
            let limit = entries.allowance() / 4;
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

    async fn send(&self) -> Result<Response, CacheError> {
        let request = &self.request;
        if self.is_direct {
            return request
                .ask_origin_unless_down(
                    Lane::Passthrough,
                    &request.method,
                    &request.passthrough_headers(),
                    self.has_fallback,
                )
                .await;
        }
        let mut headers = conditions::unconditional(&request.headers);
        self.old
            .iter()
            .for_each(|old| conditions::add_validators(&mut headers, &old.head));
        if let Some(Ok(range)) =
            conditions::widened_range(&request.headers).map(HeaderValue::try_from)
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

    /// Whether the response can probably serve other nodes too. Otherwise the way through its home
    /// is a mere detour.
    fn expects_sharing(&self) -> bool {
        let Request {
            origin, context, ..
        } = &*self.request;
        let is_likely =
            || !context.has_credentials() && (context.has_static_path || origin.shares_pages());
        origin.config.is_mirror
            || self
                .old
                .as_ref()
                .map_or_else(is_likely, |old| old.head.has_lifetime())
    }

    /// Notes for [`Self::expects_sharing`] whether a response could serve other nodes.
    fn learn(&self, is_shared: bool) {
        let Request {
            origin,
            context,
            method,
            ..
        } = &*self.request;
        if !context.has_static_path && !context.has_credentials() && method == Method::GET {
            origin.on_page(is_shared);
        }
    }

    fn fail(self, failure: CacheError) -> CacheError {
        if failure == CacheError::NotShared {
            self.learn(false);
            self.request
                .cache()
                .flights
                .on_unstorable(self.request.class(), self.request.now());
        }
        self.guard.complete(FlightResult::Failed(failure));
        failure
    }

    /// The origin has confirmed the old entry.
    async fn refresh(self, old: &Entry, confirmation: &Head) -> Fetched {
        let entry = Arc::new(self.entry(old.head.refreshed_by(confirmation), old.body.clone()));
        if storing::may_renew(confirmation)
            && storing::may_store(&entry.head, &self.request.headers)
        {
            self.save(&entry).await;
            self.guard
                .complete(FlightResult::Stored(Arc::clone(&entry), None));
        } else {
            self.remember_unstorable(&entry.head);
            self.remove_superseded(confirmation).await;
        }
        Fetched::Entry(entry, None, Status::REVALIDATED)
    }

    async fn receive(self, response: Response) -> Result<Fetched, CacheError> {
        if !response.head.is_server_error() && response.head.status != StatusCode::PARTIAL_CONTENT {
            self.learn(
                response.head.has_lifetime()
                    && storing::may_store(&response.head, &self.request.headers),
            );
        }
        if self.is_direct && response.head.headers.contains_key(header::CONTENT_ENCODING) {
            // It is in a coding of this client's choice. If it could have been stored, the next
            // request gets plain bytes.
            match storing::may_store(&response.head, &self.request.headers) {
                true => self.request.cache().flights.on_stored(self.request.class()),
                false => self.remember_unstorable(&response.head),
            }
            self.remove_superseded(&response.head).await;
            return Ok(Fetched::NotStored(response.into()));
        }
        let is_part = response.head.status == StatusCode::PARTIAL_CONTENT;
        let Some((head, range, slices)) = self.plan(&response) else {
            self.remember_unstorable(&response.head);
            self.remove_superseded(&response.head).await;
            // The client has asked for other bytes than these.
            return if is_part && !self.is_direct {
                Err(self.fail(CacheError::NotShared))
            } else {
                Ok(Fetched::NotStored(response.into()))
            };
        };
        let cache = self.request.cache();
        let is_resumable = slices.validator.is_some();
        cache.flights.on_stored(self.request.class());
        if slices.length == Some(0) {
            let entry = Arc::new(self.entry(head, Body::inline(Default::default())));
            self.save(&entry).await;
            self.guard
                .complete(FlightResult::Stored(Arc::clone(&entry), None));
            return Ok(Fetched::Entry(entry, None, Status::STORED));
        }
        let writer = cache
            .fills
            .begin(slices.id, range, self.request.pool_client());
        let subscription = writer.fill.subscribe();
        let entry = Arc::new(self.entry(head, Body::Sliced(slices)));
        if is_resumable {
            self.save(&entry).await;
        }
        if writer.is_storing() {
            self.guard.complete(FlightResult::Stored(
                Arc::clone(&entry),
                Some(Arc::clone(&writer.fill)),
            ));
        } else {
            self.guard.complete(FlightResult::NotStored);
        }
        let status = if writer.is_storing() {
            Status::STORED
        } else {
            Status::NO_ROOM
        };
        actix_rt::spawn(Box::pin(self.fill(
            Arc::clone(&entry),
            writer,
            response.body,
        )));
        Ok(Fetched::Entry(entry, Some(subscription), status))
    }

    /// The head of the whole response, the bytes of it that are coming, and how they are stored.
    /// `None` if they are not.
    fn plan(&self, Response { head, length, .. }: &Response) -> Option<(Head, Range<u64>, Slices)> {
        let request = &self.request;
        let mut head = head.clone();
        let mut length = *length;
        let mut range = 0..length.unwrap_or(u64::MAX);
        if head.status == StatusCode::PARTIAL_CONTENT {
            (range, length) =
                conditions::content_range(&head).map(|(range, length)| (range, Some(length)))?;
            head = conditions::whole(&head);
        }
        let is_get = !self.is_direct || request.method == Method::GET;
        if !is_get
            || !storing::may_store(&head, &request.headers)
            || request.url.path.matches('/').count() > MAX_DEPTH
        {
            return None;
        }
        let is_large =
            head.status == StatusCode::OK && length.is_some_and(|length| length > MAX_INLINE);
        let Some(validator) = conditions::range_validator(&head)
            .filter(|_| is_large)
            .map(str::to_owned)
        else {
            let is_whole = range == (0..length.unwrap_or(u64::MAX));
            let room = request.cache().entries.allowance();
            let fits = length.is_some_and(|length| length <= MAX_INLINE)
                || room >= MIN_ROOM && length.unwrap_or(0) <= room / 4;
            let slices = Slices {
                id: Id(u128::from_le_bytes(random_bytes().ok()?)),
                length,
                validator: None,
            };
            return (is_whole && fits).then_some((head, range, slices));
        };
        // With an id that follows from the validator, fetches of different ranges add to the same
        // body.
        let number = if conditions::strong_tag(&head).is_some() {
            0
        } else {
            self.guard.flight.begun.0
        };
        let variant = storing::variant(&head.headers, &request.headers);
        let id = Id::of([
            &request.key.child(number).child(length?).bytes()[..],
            &variant.bytes(),
            validator.as_bytes(),
        ]);
        Some((
            head,
            range,
            Slices {
                id,
                length,
                validator: Some(validator),
            },
        ))
    }

    /// Receives the body, and stores the entry afterwards unless it is resumable.
    async fn fill(self, entry: Arc<Entry>, mut writer: FillWriter, body: Chunks) {
        let entries = &self.request.cache().entries;
        let start = writer.received;
        let fill = Arc::clone(&writer.fill);
        let end = fill
            .while_subscribed(writer.receive(entries, body, start))
            .await;
        let is_at_end = end.is_ok()
            && entry
                .length()
                .is_none_or(|length| length == writer.received);
        match entry.slices() {
            Some(slices) if is_at_end && writer.is_storing() => {
                let body = if slices.validator.is_none() && writer.received <= MAX_INLINE {
                    Body::inline(writer.next_slice().into())
                } else {
                    writer.store_slice(entries).await;
                    Body::Sliced(Slices {
                        length: Some(writer.received),
                        ..slices.clone()
                    })
                };
                if slices.validator.is_none() {
                    self.save(&Arc::new(Entry {
                        body,
                        ..Entry::clone(&entry)
                    }))
                    .await;
                }
            }
            Some(slices) if slices.validator.is_none() => self.remove_superseded(&entry.head).await,
            Some(_) | None => {}
        }
        writer.finish(end);
    }

    fn entry(&self, head: Head, body: Body) -> Entry {
        let request = &self.request;
        let groups = storing::groups(&head.headers).unwrap_or_default();
        let targets = request.targets().into_iter().chain(
            groups
                .iter()
                .map(|group| PurgeTarget::group(&request.url.name, group)),
        );
        let number = request
            .cache()
            .purges
            .read()
            .number_of_response(self.guard.flight.begun);
        Entry {
            variant: storing::variant(&head.headers, &request.headers),
            number,
            targets: targets.collect(),
            head,
            body,
        }
    }

    async fn save(&self, entry: &Arc<Entry>) {
        let flight = Arc::clone(&self.guard.flight);
        self.request
            .cache()
            .entries
            .save(self.request.key, Arc::clone(entry), move || {
                !flight.is_invalidated()
            })
            .await;
    }

    /// Sends similar requests straight to the origin for a while, unless the response is an error
    /// that may pass, or that this client has provoked.
    fn remember_unstorable(&self, head: &Head) {
        let request = &self.request;
        // The responses to a `HEAD` and to a range that the cache would not have asked for say
        // nothing about other requests.
        let is_odd_part = head.status == StatusCode::PARTIAL_CONTENT
            && conditions::widened_range(&request.headers).is_none();
        let is_usual = !self.is_direct || request.method == Method::GET && !is_odd_part;
        if is_usual && matches!(head.status.as_u16(), 200..304 | 307 | 308 | 404 | 410) {
            request
                .cache()
                .flights
                .on_unstorable(request.class(), request.now());
        }
    }

    /// Removes the entries that could have answered this request, after a response that has not
    /// replaced them.
    async fn remove_superseded(&self, response: &Head) {
        let entries = &self.request.cache().entries;
        // A monitor's `HEAD` would otherwise remove the stale page that could cover an outage.
        let is_confirmation = self.request.method == Method::HEAD
            && response.has_lifetime()
            && storing::may_store(response, &self.request.headers);
        if storing::supersedes(response)
            && !(is_confirmation && response.status == StatusCode::OK)
            && entries.disk.contains(self.request.key)
        {
            let headers = self.request.headers.clone();
            let context = self.request.context;
            entries
                .remove(self.request.key, move |entry| {
                    entry.matches(&headers, context)
                })
                .await;
        }
    }
}
