//! Answers a `GET` or `HEAD`: from an entry, from another request's fetch, or from a fetch of its
//! own.
//!
//! Requests share a response only if it may be stored, is fresh, is not purged, and matches their
//! headers. Otherwise they all go on at once.

use std::rc::Rc;
use std::sync::Arc;

use actix_web::HttpResponse;
use actix_web::http::Method;
use gossip_cdn_schema::site::misses::MissReason;
use tokio::sync::oneshot;

use crate::entries::Entry;
use crate::fetch::{Fetch, Fetched};
use crate::fill::Fill;
use crate::flights::{Flight, FlightGuard, FlightResult, Role};
use crate::id::Id;
use crate::request::{Request, Sender};
use crate::rules::{Reuse, conditions, storing};
use crate::status::{CacheError, Status};

/// How often a request looks for an entry or a fetch. The last two times it waits for no other
/// request.
const MAX_ATTEMPTS: usize = 5;

/// A response, and how the cache came by it.
pub(crate) type Answer = (HttpResponse, Status);

/// How a request goes on if there is no fresh entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// It shares a fetch with similar requests; only with those for this variant, if it knows how
    /// the responses vary.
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
    fn from(failure: CacheError) -> Self {
        match failure {
            CacheError::Changed => Self::Retry(Mode::Shared(None)),
            CacheError::NotShared => Self::Retry(Mode::Direct),
            CacheError::Unreachable
            | CacheError::Closed
            | CacheError::Timeout
            | CacheError::Busy
            | CacheError::ServerError
            | CacheError::Truncated => Self::Failed(failure),
        }
    }
}

impl Request {
    pub(crate) async fn look_up(self: &Rc<Self>) -> Result<Answer, CacheError> {
        self.cache().purges.reconciled().await;
        let mut mode = Mode::Shared(None);
        for left in (0..MAX_ATTEMPTS).rev() {
            mode = match self.attempt(mode).await {
                Ok(answer) => return Ok(answer),
                Err(AttemptError::Failed(failure)) => return Err(failure),
                Err(AttemptError::Retry(_)) if left == 1 => Mode::Direct,
                Err(AttemptError::Retry(Mode::Shared(_))) if left == 2 => Mode::Alone,
                Err(AttemptError::Retry(mode)) => mode,
            };
        }
        Err(CacheError::Changed)
    }

    async fn attempt(self: &Rc<Self>, mode: Mode) -> Result<Answer, AttemptError> {
        let found = self
            .cache()
            .entries
            .find(self.key, &self.headers, self.context)
            .await
            .filter(|entry| self.can_read(entry, None));
        if let Some(entry) = found.as_ref().filter(|entry| !self.is_purged(entry)) {
            match entry.head.reuse(&self.headers, self.now()) {
                // The origin has refused this client the slices that the entry lacks.
                _ if mode == Mode::Direct && entry.slices().is_some() => {}
                Reuse::Fresh => return Ok(self.reply(entry, None, Status::HIT).await?),
                Reuse::WhileRevalidating => {
                    return Ok(self
                        .reply_and_revalidate(entry, Status::WHILE_REVALIDATING)
                        .await?);
                }
                // Behind a shield, this node may not be meant to reach the origin.
                Reuse::Never
                    if self.origin.is_down()
                        && self.origin.config.shield.is_none()
                        && self.may_replace_error(entry) =>
                {
                    return Ok(self
                        .reply_and_revalidate(entry, Status::IN_PLACE_OF_ERROR)
                        .await?);
                }
                Reuse::Never => {}
            }
        }
        self.reason.set(Some(self.why_unusable(found.as_deref())));
        let failed = match Box::pin(self.forward(mode, found.as_ref())).await {
            Ok(answer) => return Ok(answer),
            Err(failed) => failed,
        };
        match (failed, found.filter(|entry| self.may_replace_error(entry))) {
            (AttemptError::Failed(_), Some(stale)) => {
                Ok(self.reply(&stale, None, Status::IN_PLACE_OF_ERROR).await?)
            }
            // The request that had the error had a stale response to replace it. This one gets the
            // error itself.
            (AttemptError::Failed(CacheError::ServerError), None)
                if self.sender != (Sender::Node { has_fallback: true }) =>
            {
                Err(AttemptError::Retry(Mode::Alone))
            }
            (failed, _) => Err(failed),
        }
    }

    async fn reply_and_revalidate(
        self: &Rc<Self>,
        entry: &Arc<Entry>,
        status: Status,
    ) -> Result<Answer, CacheError> {
        let request = self.background_request(entry);
        if let Role::Lead(guard) = request.join(Mode::Shared(Some(entry.variant))) {
            actix_rt::spawn(Box::pin(
                request
                    .fetch(guard, Mode::Alone, Some(entry))
                    .run_in_background(),
            ));
        }
        self.reply(entry, None, status).await
    }

    async fn forward(
        self: &Rc<Self>,
        mode: Mode,
        found: Option<&Arc<Entry>>,
    ) -> Result<Answer, AttemptError> {
        let mode = match (mode, found) {
            // The origin gets the method that the client has sent, and sends no body that nobody
            // wants.
            _ if self.method == Method::HEAD => Mode::Direct,
            _ if self.is_stripped
                && self
                    .cache()
                    .flights
                    .is_unstorable(self.stripped_class(), self.now()) =>
            {
                Mode::Direct
            }
            _ if self.cache().flights.is_unstorable(self.class(), self.now()) => Mode::Direct,
            (Mode::Shared(_), Some(entry)) if !entry.head.has_lifetime() => Mode::Alone,
            (Mode::Shared(None), Some(entry)) => Mode::Shared(Some(entry.variant)),
            (mode, _) => mode,
        };
        if mode == Mode::Direct && (self.is_stripped || matches!(self.sender, Sender::Node { .. }))
        {
            return Err(AttemptError::Failed(CacheError::NotShared));
        }
        let guard = match self.join(mode) {
            Role::Lead(guard) => guard,
            Role::Follow(flight) => return self.follow(&flight).await,
        };
        let fetch = self.fetch(guard, mode, found);
        let (sender, fetched) = oneshot::channel();
        actix_rt::spawn(Box::pin(fetch.run_while_awaited(sender)));
        match fetched.await.unwrap_or(Err(CacheError::Truncated))? {
            Fetched::Entry(entry, subscription, status) => {
                Ok(self.reply(&entry, subscription, status).await?)
            }
            Fetched::NotStored(response) => Ok((self.pass_on(*response), Status::NOT_STORED)),
        }
    }

    fn join(&self, mode: Mode) -> Role {
        let Mode::Shared(variant) = mode else {
            return self.cache().flights.join(
                self.key,
                None,
                self.cache().purges.read().number(),
                |_| false,
            );
        };
        let range = conditions::widened_range(&self.headers).unwrap_or_default();
        let kind = Id::of([
            &self.class().bytes()[..],
            &variant.unwrap_or_default().bytes(),
            range.as_bytes(),
        ]);
        let targets = self.targets();
        let begun = self.cache().purges.read().number();
        self.cache()
            .flights
            .join(self.key, Some(kind), begun, |flight| {
                match flight.result() {
                    None => self
                        .cache()
                        .purges
                        .read()
                        .allow_sharing(flight.begun, &targets),
                    Some(FlightResult::Stored(entry, fill)) => {
                        self.obstacle(&entry, fill.as_ref()).is_none()
                    }
                    Some(FlightResult::NotStored | FlightResult::Failed(_)) => false,
                }
            })
    }

    async fn follow(self: &Rc<Self>, flight: &Flight) -> Result<Answer, AttemptError> {
        match flight.wait().await {
            FlightResult::Stored(entry, fill) => match self.obstacle(&entry, fill.as_ref()) {
                None => Ok(self
                    .reply(
                        &entry,
                        fill.as_ref().map(Fill::subscribe),
                        Status::COLLAPSED,
                    )
                    .await?),
                Some(mode) => Err(AttemptError::Retry(mode)),
            },
            FlightResult::NotStored => Err(AttemptError::Retry(Mode::Alone)),
            FlightResult::Failed(failure) => Err(failure.into()),
        }
    }

    /// How to go on if this request cannot share the response to another one.
    fn obstacle(&self, entry: &Entry, fill: Option<&Arc<Fill>>) -> Option<Mode> {
        if !entry.matches(&self.headers, self.context)
            || !self
                .cache()
                .purges
                .read()
                .allow_sharing(entry.number, &entry.targets)
        {
            return Some(Mode::Shared(Some(storing::variant(
                &entry.head.headers,
                &self.headers,
            ))));
        }
        (!entry.head.is_fresh(self.now()) || !self.can_read(entry, fill)).then_some(Mode::Alone)
    }

    fn fetch(self: &Rc<Self>, guard: FlightGuard, mode: Mode, found: Option<&Arc<Entry>>) -> Fetch {
        // After a purge, a date or a weak tag is not enough to keep the bytes.
        let old = found.filter(|entry| {
            mode != Mode::Direct
                && (!self.is_purged(entry) || conditions::strong_tag(&entry.head).is_some())
        });
        let has_fallback = found.is_some_and(|entry| self.may_replace_error(entry))
            || self.sender == Sender::Node { has_fallback: true };
        Fetch {
            request: Rc::clone(self),
            guard,
            is_direct: mode == Mode::Direct,
            old: old.cloned(),
            has_fallback,
        }
    }

    fn why_unusable(&self, found: Option<&Entry>) -> MissReason {
        match found {
            None if self.method == Method::HEAD => MissReason::Head,
            None => MissReason::Absent,
            Some(entry) if self.is_purged(entry) => MissReason::Purged,
            Some(entry) if !entry.head.has_lifetime() => MissReason::NoLifetime,
            Some(entry) if entry.head.is_fresh(self.now()) => MissReason::Request,
            Some(_) => MissReason::Expired,
        }
    }

    fn is_purged(&self, entry: &Entry) -> bool {
        self.cache()
            .purges
            .read()
            .cover(entry.number, &entry.targets)
    }

    fn may_replace_error(&self, entry: &Entry) -> bool {
        entry.head.may_replace_error(self.now()) && !self.is_purged(entry)
    }
}
