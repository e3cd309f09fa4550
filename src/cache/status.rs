//! What the cache has done with a request, for `Cache-Status` (RFC 9211), the metrics and error
//! responses.

use actix_web::http::StatusCode;
use gossip_cdn_schema::site::misses::MissReason;
use gossip_cdn_server::problem::Problem;

use crate::origins::MAX_WAIT;

/// The result of a request in the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Hit,
    Stale,
    Revalidated,
    Miss,
    Bypass,
    Error,
}

impl Outcome {
    /// The names of the variants, in their order.
    pub(crate) const NAMES: [&str; 6] = ["hit", "stale", "revalidated", "miss", "bypass", "error"];

    pub(crate) fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }
}

/// How the cache has answered a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) outcome: Outcome,
    /// The value of `Cache-Status`.
    pub(crate) header: &'static str,
}

impl Status {
    pub(crate) const HIT: Self = Self::new(Outcome::Hit, "gossip-cdn; hit");
    pub(crate) const WHILE_REVALIDATING: Self = Self::new(
        Outcome::Stale,
        "gossip-cdn; hit; detail=stale-while-revalidate",
    );
    pub(crate) const IN_PLACE_OF_ERROR: Self = Self::new(
        Outcome::Stale,
        "gossip-cdn; fwd=stale; detail=stale-if-error",
    );
    pub(crate) const REVALIDATED: Self = Self::new(
        Outcome::Revalidated,
        "gossip-cdn; fwd=stale; fwd-status=304",
    );
    pub(crate) const STORED: Self = Self::new(Outcome::Miss, "gossip-cdn; fwd=miss; stored");
    pub(crate) const COLLAPSED: Self = Self::new(Outcome::Miss, "gossip-cdn; fwd=miss; collapsed");
    pub(crate) const PARTIAL: Self = Self::new(Outcome::Miss, "gossip-cdn; fwd=partial");
    pub(crate) const NOT_STORED: Self = Self::new(Outcome::Miss, "gossip-cdn; fwd=miss; stored=?0");
    pub(crate) const NO_ROOM: Self = Self::new(
        Outcome::Miss,
        "gossip-cdn; fwd=miss; stored=?0; detail=busy",
    );
    pub(crate) const BYPASS: Self = Self::new(Outcome::Bypass, "gossip-cdn; fwd=bypass");
    pub(crate) const METHOD: Self = Self::new(Outcome::Bypass, "gossip-cdn; fwd=method");

    const fn new(outcome: Outcome, header: &'static str) -> Self {
        Self { outcome, header }
    }

    /// Returns why a request with this status was a miss, or `None` if it was a hit. `recorded` is
    /// the reason that was noted while the request was handled.
    pub(crate) fn miss_reason(
        self,
        response: StatusCode,
        recorded: Option<MissReason>,
    ) -> Option<MissReason> {
        match self {
            Self::HIT | Self::WHILE_REVALIDATING => None,
            Self::METHOD => Some(MissReason::Method),
            Self::PARTIAL => Some(MissReason::Partial),
            Self::NO_ROOM => Some(MissReason::Busy),
            Self::IN_PLACE_OF_ERROR => Some(MissReason::OriginFailed),
            _ if response.is_server_error() => Some(MissReason::OriginFailed),
            _ => Some(recorded.unwrap_or(MissReason::Request)),
        }
    }
}

/// Why a request has no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CacheError {
    /// There is no connection to the origin.
    Unreachable,
    /// The connection has ended without a valid response.
    Closed,
    /// The origin has stayed silent.
    Timeout,
    /// Too many requests wait for the origin.
    Busy,
    /// The origin has as many requests as its `max_requests` allows, and none has ended in time.
    Overloaded,
    /// The origin has answered with an error that a stale response should replace.
    ServerError,
    /// The body has ended early.
    Truncated,
    /// The origin has another version than the one whose slices are cached.
    Changed,
    /// The response cannot be shared, so the node that has asked should ask the origin itself.
    NotShared,
}

impl CacheError {
    /// Converts the error into the response for a client.
    pub(crate) fn problem(self) -> Problem {
        let (status, kind, detail) = match self {
            Self::Unreachable | Self::Closed => (
                StatusCode::BAD_GATEWAY,
                "origin-unreachable",
                "The server behind this cache cannot be reached.",
            ),
            Self::Timeout => (
                StatusCode::GATEWAY_TIMEOUT,
                "origin-timeout",
                "The server behind this cache did not respond in time.",
            ),
            Self::Busy => (
                StatusCode::GATEWAY_TIMEOUT,
                "origin-busy",
                "Too many requests are waiting for the server behind this cache.",
            ),
            Self::Overloaded => (
                StatusCode::SERVICE_UNAVAILABLE,
                "origin-overloaded",
                "The server behind this cache has too many requests.",
            ),
            Self::Changed => (
                StatusCode::BAD_GATEWAY,
                "origin-changed",
                "This file keeps changing at the server behind this cache.",
            ),
            Self::ServerError | Self::Truncated | Self::NotShared => (
                StatusCode::BAD_GATEWAY,
                "origin-failed",
                "The server behind this cache has failed.",
            ),
        };
        let problem = Problem::new(status, kind, format!("{detail} Try again later.")).header(
            "Cache-Status",
            format_args!("gossip-cdn; fwd=miss; detail={kind}"),
        );
        if self == Self::Overloaded {
            return problem.header("Retry-After", MAX_WAIT.as_secs());
        }
        problem
    }
}

impl From<CacheError> for std::io::Error {
    fn from(failure: CacheError) -> Self {
        Self::other(format!(
            "the response from an origin broke off: {}",
            failure.problem().kind()
        ))
    }
}
