//! Why a visitor does not get what they have asked for.

use std::fmt;
use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::http::{StatusCode, header};
use gossip_cdn_server::problem::Problem;

use super::signature::SignatureError;

/// What ends a visit early.
#[derive(Debug)]
pub struct Rejection(pub(crate) Box<Cause>);

#[derive(Debug)]
pub(crate) enum Cause {
    Error(Problem),
    /// The guard of the rule with this label refuses the request.
    Guard(Refusal, String),
}

/// Why a guard refuses a request.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// Servers read the path in different ways.
    AmbiguousPath,
    Address,
    /// The visitor has exceeded a rate limit, and may try again after this time.
    Rate(Duration),
    Signature(SignatureError),
    Password,
    /// The login server has not agreed, and the visitor gets its response.
    Login(Box<HttpResponse>),
    /// The login server has given no verdict, for this reason.
    NoVerdict(String),
}

impl From<Problem> for Rejection {
    fn from(problem: Problem) -> Self {
        Self(Box::new(Cause::Error(problem)))
    }
}

impl Refusal {
    /// Attributes the refusal to the rule with that `label`.
    pub(super) fn by(self, label: &str) -> Rejection {
        Rejection(Box::new(Cause::Guard(self, label.to_owned())))
    }

    /// Returns the name of the guard that has refused, as statistics and explanations show it.
    pub(crate) fn guard_name(&self) -> &'static str {
        match self {
            Self::AmbiguousPath => "path",
            Self::Address => "allow",
            Self::Rate(_) => "rate",
            Self::Signature(_) => "signed_by",
            Self::Password => "password",
            Self::Login(_) | Self::NoVerdict(_) => "forward_auth",
        }
    }

    /// Returns the response for the visitor.
    pub(crate) fn into_response(self) -> HttpResponse {
        let problem = match self {
            Self::Login(response) => return *response,
            Self::AmbiguousPath => Problem::new(
                StatusCode::BAD_REQUEST,
                "bad-path",
                "This path cannot have an encoded slash, a backslash, a semicolon, a control \
                 character or double encoding.",
            ),
            Self::Address => Problem::new(
                StatusCode::FORBIDDEN,
                "address",
                "This page is not available from your address.",
            ),
            // `as_secs` rounds down, so one second is added.
            Self::Rate(wait) => Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "rate",
                "Your address has sent too many requests. Try again later.",
            )
            .header("Retry-After", wait.as_secs() + 1),
            Self::Signature(error) => Problem::new(
                StatusCode::FORBIDDEN,
                "signature",
                format!("This needs a valid signed URL or signed cookies, but {error}."),
            ),
            Self::Password => Problem::new(
                StatusCode::UNAUTHORIZED,
                "password",
                "This page needs a user name and a password.",
            )
            .header(
                "WWW-Authenticate",
                r#"Basic realm="Restricted", charset="UTF-8""#,
            ),
            Self::NoVerdict(_) => Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "login-unavailable",
                "The server that checks logins for this page does not answer. Try again later.",
            )
            .header("Retry-After", 5),
        };
        HttpResponse::from_error(problem)
    }
}

/// The reason, as a clause for the operator.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AmbiguousPath => f.write_str("servers read this path in different ways"),
            Self::Address => f.write_str("your address is not in the list"),
            Self::Rate(_) => f.write_str("your address has sent too many requests"),
            Self::Signature(error) => error.fmt(f),
            Self::Password => f.write_str("the request has no valid user name and password"),
            Self::NoVerdict(why) => write!(f, "the login server gives no verdict ({why})"),
            Self::Login(response) => {
                write!(f, "the login server answers {}", response.status())?;
                if let Some(location) = response.headers().get(header::LOCATION)
                    && let Ok(location) = location.to_str()
                {
                    let without_query = location.split('?').next().unwrap_or_default();
                    write!(f, ", and leads to {without_query}")?;
                }
                Ok(())
            }
        }
    }
}
