//! Answers a `GET` or `HEAD`: from an entry, from another request's fetch, or from a fetch of its
//! own.
//!
//! Requests share a response only if it may be stored, is fresh, is not purged, and matches their
//! headers. Otherwise they all go on at once.
//!
//! A stale entry that may cover an outage also covers a slow fetch, and an origin that is at its
//! limit. The fetch then goes on without the request.

use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;

use actix_web::http::Method;
use gossip_cdn_schema::site::misses::MissReason;
use tokio::sync::oneshot;

use crate::entries::Entry;
use crate::fetch::{Fetch, Fetched};
use crate::fill::Fill;
use crate::flights::{Flight, FlightGuard, FlightResult, Role};
use crate::id::Id;
use crate::reply::Answer;
use crate::request::{Request, Sender};
use crate::rules::{Reuse, conditions, storing};
use crate::status::{CacheError, Status};

/// How often a request looks for an entry or a fetch. The last two times it waits for no other
/// request.
const MAX_ATTEMPTS: usize = 5;

/// How a request goes on if there is no fresh entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// It shares a fetch with similar requests. If it is known how the responses vary, this holds
    /// its variant, and it shares only with requests for that variant.
    Shared(Option<Id>),
    /// It has a fetch of its own.
    Alone,
    /// It goes to the origin as the client has sent it, because its response cannot be stored.
    Direct,
}

/// Why an attempt has brought no response.
enum AttemptError {
    Retry(Mode),
    Failed(CacheError),
}

impl From<CacheError> for AttemptError {
    /// Decides whether an error is worth another attempt, and in which mode.
    fn from(failure: CacheError) -> Self {
        match failure {
            CacheError::Changed => Self::Retry(Mode::Shared(None)),
            CacheError::NotShared => Self::Retry(Mode::Direct),
            CacheError::Unreachable
            | CacheError::Closed
            | CacheError::Timeout
            | CacheError::Busy
            | CacheError::Overloaded
            | CacheError::ServerError
            | CacheError::Truncated => Self::Failed(failure),
        }
    }
}

impl Request {
    /// Answers a `GET` or `HEAD` from the cache, or by a fetch. Tries again if a shared response
    /// turns out to be unusable.
    pub(crate) async fn look_up(self: &Rc<Self>) -> Result<Answer, CacheError> {
        self.cache().purges.reconciled().await;
        let mut mode = Mode::Shared(None);
        for attempts_left in (0..MAX_ATTEMPTS).rev() {
            let suggested_mode = match self.attempt(mode).await {
                Ok(answer) => return Ok(answer),
                Err(AttemptError::Failed(error)) => return Err(error),
                Err(AttemptError::Retry(mode)) => mode,
            };
            // So that the request cannot keep waiting for useless fetches of others, the last
            // attempt goes directly to the origin, and the one before it has a fetch of its own.
            mode = match (attempts_left, suggested_mode) {
                (1, _) => Mode::Direct,
                (2, Mode::Shared(_)) => Mode::Alone,
                _ => suggested_mode,
            };
        }
        Err(CacheError::Changed)
    }

    /// Makes one attempt: answers from a stored entry if possible, and otherwise fetches the URL.
    /// If the fetch fails, a stale entry may replace the error.
    async fn attempt(self: &Rc<Self>, mode: Mode) -> Result<Answer, AttemptError> {
        let entries = &self.cache().entries;
        let stored = entries.find(self.key, &self.headers, self.context).await;
        let stored = stored.filter(|entry| self.can_read(entry, None));
        if let Some(entry) = &stored
            && let Some(status) = self.status_without_fetch(entry, mode)
        {
            let is_stale = status != Status::HIT;
            if is_stale {
                self.revalidate_in_background(entry);
            } else {
                self.hit.set(Some(Arc::clone(entry)));
            }
            return Ok(self.reply(entry, None, status).await?);
        }

        self.reason.set(Some(self.why_unusable(stored.as_deref())));
        let error = match Box::pin(self.forward(mode, stored.as_ref())).await {
            Err(AttemptError::Failed(error)) => error,
            result @ (Ok(_) | Err(AttemptError::Retry(_))) => return result,
        };

        if let Some(stale) = &stored
            && self.may_replace_error(stale)
        {
            return Ok(self.reply(stale, None, Status::IN_PLACE_OF_ERROR).await?);
        }
        // The fetch was led by a request with a stale entry, so it discarded the origin's error
        // page. This request has no stale entry, so it fetches that page itself.
        if error == CacheError::ServerError && !self.sender_has_fallback() {
            return Err(AttemptError::Retry(Mode::Alone));
        }
        Err(AttemptError::Failed(error))
    }

    /// Returns the status with which a stored entry answers this request at once, or `None` if the
    /// request must wait for a fetch.
    fn status_without_fetch(&self, entry: &Entry, mode: Mode) -> Option<Status> {
        if self.is_purged(entry) {
            return None;
        }
        // A sliced entry may lack slices. The request is in direct mode because a shared fetch,
        // such as one for those slices, has not worked for it.
        if mode == Mode::Direct && entry.slices().is_some() {
            return None;
        }
        match entry.head.reuse(&self.headers, self.now()) {
            Reuse::Fresh => Some(Status::HIT),
            Reuse::WhileRevalidating => Some(Status::WHILE_REVALIDATING),
            Reuse::Never => {
                // With a shield, a zone whose nodes fetch for all others, this node may not be
                // meant to reach the origin, so its own view of the origin's health does not count.
                let is_down = self.origin.is_down() && self.origin.config.shield.is_none();
                if is_down && self.may_replace_error(entry) {
                    Some(Status::IN_PLACE_OF_ERROR)
                } else {
                    None
                }
            }
        }
    }

    /// Spawns a revalidation of an entry, unless one is already running.
    fn revalidate_in_background(&self, entry: &Arc<Entry>) {
        let request = self.background_request(entry);
        // If another fetch of this variant is running, the request would only follow it.
        if let Role::Lead(guard) = request.join(Mode::Shared(Some(entry.variant))) {
            let fetch = request.new_fetch(guard, Mode::Alone, Some(entry));
            actix_rt::spawn(Box::pin(fetch.run_in_background()));
        }
    }

    /// Answers the request by a fetch: waits for a running one, or starts a new one. `stored` is
    /// the entry that could not answer at once.
    async fn forward(
        self: &Rc<Self>,
        mode: Mode,
        stored: Option<&Arc<Entry>>,
    ) -> Result<Answer, AttemptError> {
        let mode = self.refine_mode(mode, stored);
        // A direct response is for one client. It cannot answer another node, or a request from
        // which cookies or parameters were stripped. Those callers repeat the original request.
        let needs_shared_response = self.is_stripped || self.sender != Sender::Client;
        if mode == Mode::Direct && needs_shared_response {
            return Err(AttemptError::Failed(CacheError::NotShared));
        }

        match self.join(mode) {
            Role::Lead(guard) => self.lead(self.new_fetch(guard, mode, stored), stored).await,
            Role::Follow(flight) => self.follow(&flight, stored).await,
        }
    }

    /// Starts a fetch, and answers with its response. If the fetch is slow, may answer with the
    /// stale entry `stored` instead.
    async fn lead(
        self: &Rc<Self>,
        fetch: Fetch,
        stored: Option<&Arc<Entry>>,
    ) -> Result<Answer, AttemptError> {
        let flight = Arc::clone(&fetch.guard.flight);
        // The fetch has a task of its own, so that it goes on for the others if this client leaves.
        let (sender, receiver) = oneshot::channel();
        actix_rt::spawn(Box::pin(fetch.run_while_awaited(sender)));
        let result = tokio::select! {
            biased;
            // The sender is dropped without a result only if the fetch's task has ended early.
            result = receiver => result.unwrap_or(Err(CacheError::Truncated)),
            stale = self.fall_back_when_slow(&flight, stored) => {
                return Ok(self.reply(stale?, None, Status::IN_PLACE_OF_ERROR).await?);
            }
        };
        match result? {
            Fetched::Entry(entry, subscription, status) => {
                Ok(self.reply(&entry, subscription, status).await?)
            }
            Fetched::NotStored(response) => Ok((self.pass_on(*response), Status::NOT_STORED)),
        }
    }

    /// Completes when a request should stop waiting for the fetch `flight`, and moves that fetch to
    /// the background. There are two such cases, and otherwise this never completes:
    ///
    /// - The fetch is slow or the origin is at its limit, and the `stored` entry is complete and
    ///   may replace an error. Returns that entry.
    /// - The origin is at its limit, and the request comes from a node that has a stale response of
    ///   its own. Fails with [`CacheError::Overloaded`], so that the sender uses that one.
    async fn fall_back_when_slow<'e>(
        &self,
        flight: &Flight,
        stored: Option<&'e Arc<Entry>>,
    ) -> Result<&'e Arc<Entry>, CacheError> {
        let flights = &self.cache().flights;
        if let Some(stale) = stored {
            tokio::select! {
                biased;
                () = flight.until_slow() => {}
                () = self.until_limit_exceeded() => {}
            }
            if self.may_replace_error(stale) && self.has_whole_body(stale) {
                flights.move_to_background(self.key, flight);
                return Ok(stale);
            }
        }
        if self.sender_has_fallback() {
            self.until_limit_exceeded().await;
            flights.move_to_background(self.key, flight);
            return Err(CacheError::Overloaded);
        }
        pending().await
    }

    /// Adjusts the mode of a fetch to what earlier responses for this URL have shown.
    fn refine_mode(&self, mode: Mode, stored: Option<&Arc<Entry>>) -> Mode {
        // A `HEAD` is forwarded as it is, so that the origin sends no body that nobody wants.
        if self.method == Method::HEAD || self.is_marked_unstorable() {
            return Mode::Direct;
        }
        let Some(entry) = stored else {
            return mode;
        };
        match mode {
            // The next response will probably have no lifetime either, so nobody could share it.
            Mode::Shared(_) if !entry.head.has_lifetime() => Mode::Alone,
            // The entry shows which variant the request wants, so it shares only such fetches.
            Mode::Shared(None) => Mode::Shared(Some(entry.variant)),
            Mode::Shared(Some(_)) | Mode::Alone | Mode::Direct => mode,
        }
    }

    /// Finds a running fetch to wait for, if `mode` allows sharing one. Otherwise registers a new
    /// fetch, which this request must run.
    fn join(&self, mode: Mode) -> Role {
        let cache = self.cache();
        let latest_purge = cache.purges.read().number();
        let Mode::Shared(variant) = mode else {
            // Without a class, the fetch neither joins another one nor can be joined.
            return cache.flights.join(self.key, None, latest_purge, |_| false);
        };

        // Requests share a fetch only if they want the same variant and the same slices.
        let variant = variant.unwrap_or_default();
        let range = conditions::widened_range(&self.headers).unwrap_or_default();
        let class = Id::of([
            &self.class().bytes()[..],
            &variant.bytes(),
            range.as_bytes(),
        ]);

        let targets = self.targets();
        // A fetch that has no result yet is usable unless a purge has made it outdated.
        let is_usable = |flight: &Flight| match flight.result() {
            None => cache.purges.read().allow_sharing(flight.begun, &targets),
            Some(FlightResult::Stored(entry, fill)) => {
                self.check_shareable(&entry, fill.as_ref()).is_ok()
            }
            Some(FlightResult::NotStored | FlightResult::Failed(_)) => false,
        };
        cache
            .flights
            .join(self.key, Some(class), latest_purge, is_usable)
    }

    /// Waits for another request's fetch, and answers with its response if that can be shared.
    /// Otherwise tells the caller to try again. If the fetch is slow, may answer with the stale
    /// entry `stored` instead.
    async fn follow(
        self: &Rc<Self>,
        flight: &Flight,
        stored: Option<&Arc<Entry>>,
    ) -> Result<Answer, AttemptError> {
        let result = tokio::select! {
            biased;
            result = flight.wait() => result,
            stale = self.fall_back_when_slow(flight, stored) => {
                return Ok(self.reply(stale?, None, Status::IN_PLACE_OF_ERROR).await?);
            }
        };
        match result {
            FlightResult::Stored(entry, fill) => {
                self.check_shareable(&entry, fill.as_ref())?;
                let subscription = fill.as_ref().map(Fill::subscribe);
                Ok(self.reply(&entry, subscription, Status::COLLAPSED).await?)
            }
            FlightResult::NotStored => Err(AttemptError::Retry(Mode::Alone)),
            FlightResult::Failed(error) => Err(error.into()),
        }
    }

    /// Checks that this request may use an entry that another request has fetched. If not, the
    /// error says in which mode to try again.
    fn check_shareable(&self, entry: &Entry, fill: Option<&Arc<Fill>>) -> Result<(), AttemptError> {
        let purges = &self.cache().purges;
        let is_right_response = entry.matches(&self.headers, self.context)
            && purges.read().allow_sharing(entry.number, &entry.targets);
        if !is_right_response {
            // The entry shows how responses vary, so the requests for this variant can share the
            // next fetch.
            let variant = storing::variant(&entry.head.headers, &self.headers);
            return Err(AttemptError::Retry(Mode::Shared(Some(variant))));
        }
        if !entry.head.is_fresh(self.now()) || !self.can_read(entry, fill) {
            return Err(AttemptError::Retry(Mode::Alone));
        }
        Ok(())
    }

    /// Prepares a fetch for this request, which revalidates the `stored` entry if possible.
    fn new_fetch(
        self: &Rc<Self>,
        guard: FlightGuard,
        mode: Mode,
        stored: Option<&Arc<Entry>>,
    ) -> Fetch {
        let mut fetch = Fetch {
            request: Rc::clone(self),
            guard,
            is_direct: mode == Mode::Direct,
            old: None,
            has_fallback: self.sender_has_fallback(),
        };
        if let Some(entry) = stored {
            // A purged entry may be revalidated only with a strong entity tag. A date or a weak tag
            // does not prove that the bytes are the same.
            let can_revalidate =
                !self.is_purged(entry) || conditions::strong_tag(&entry.head).is_some();
            if can_revalidate && !fetch.is_direct {
                fetch.old = Some(Arc::clone(entry));
            }
            fetch.has_fallback |= self.may_replace_error(entry);
        }
        fetch
    }

    /// Returns, for the statistics, why the `stored` entry could not answer this request.
    fn why_unusable(&self, stored: Option<&Entry>) -> MissReason {
        match stored {
            None if self.method == Method::HEAD => MissReason::Head,
            None => MissReason::Absent,
            Some(entry) if self.is_purged(entry) => MissReason::Purged,
            Some(entry) if !entry.head.has_lifetime() => MissReason::NoLifetime,
            // The entry is fresh, so the request itself has ruled it out, as with `no-cache`.
            Some(entry) if entry.head.is_fresh(self.now()) => MissReason::Request,
            Some(_) => MissReason::Expired,
        }
    }

    /// Returns whether the request comes from another node that has a stale response of its own.
    fn sender_has_fallback(&self) -> bool {
        matches!(self.sender, Sender::Node { has_fallback: true })
    }

    pub(crate) fn is_purged(&self, entry: &Entry) -> bool {
        let purges = self.cache().purges.read();
        purges.cover(entry.number, &entry.targets)
    }

    fn may_replace_error(&self, entry: &Entry) -> bool {
        entry.head.may_replace_error(self.now()) && !self.is_purged(entry)
    }
}
