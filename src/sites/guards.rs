//! Restricts access by address, password and rate.
//!
//! 1. Guards add up: a request must pass all that match any spelling of its path.
//! 2. They are checked again for the file or the path that a rule of a release leads to. Each
//!    counts a request once.

use std::net::IpAddr;
use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use gossip_cdn_protocol::model::bucket::site::SiteRule;
use gossip_cdn_schema::site::Password;
use gossip_cdn_schema::site::paths::{Glob, Spellings};
use gossip_cdn_server::limiter::Limiter;
use gossip_cdn_server::passwords::Passwords;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::sender_of;
use gossip_cdn_server::transport::AddressRange;
use gossip_cdn_service::sites::SiteName;

use crate::passwords::check_login;
use crate::rules::Rules;
use crate::site::SiteError;

/// The restrictions of one rule.
pub(crate) struct Guard {
    allow: Option<Vec<AddressRange>>,
    /// Each as `USER:HASH`.
    logins: Option<Vec<String>>,
    rate: Option<Limiter>,
}

/// Why a visitor gets no answer.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Refusal {
    Address,
    Password,
    /// It may try again after this time.
    Rate(Duration),
}

/// The checks of one request.
pub(crate) struct Checks<'a> {
    request: &'a HttpRequest,
    name: &'a SiteName,
    rules: &'a Rules,
    passwords: &'a Passwords,
    /// The positions of the rules that it has passed.
    passed: Vec<usize>,
    /// Whether an address or a password was required, so that no other cache may store the
    /// response.
    pub(crate) is_restricted: bool,
    /// Whether a password was required.
    pub(crate) has_password: bool,
}

impl Guard {
    /// `None` if the rule has no restriction.
    pub(crate) fn of(rule: &SiteRule) -> Result<Option<Self>, SiteError> {
        let ranges = |texts: &Vec<String>| {
            texts
                .iter()
                .map(|text| text.parse())
                .collect::<Result<Vec<_>, _>>()
        };
        let allow = rule
            .allow
            .as_ref()
            .map(ranges)
            .transpose()
            .map_err(|why| SiteError::new("allow", why))?;
        if allow.as_ref().is_some_and(Vec::is_empty) {
            return Err(SiteError::new(
                "allow",
                "an empty list would let nobody in, and lifts no earlier list; name a range",
            ));
        }
        let is_login = |login: &String| {
            login
                .split_once(':')
                .is_some_and(|(user, password)| !user.is_empty() && !password.is_empty())
        };
        if rule
            .password
            .as_ref()
            .is_some_and(|logins| logins.is_empty() || !logins.iter().all(is_login))
        {
            return Err(SiteError::new(
                "password",
                r#"expected a list of logins, such as ["USER:PASSWORD"]"#,
            ));
        }
        let wrong_rate = || {
            SiteError::new(
                "rate",
                "expected a number of requests in a second, minute or hour, such as 10/s or 600/m",
            )
        };
        let rate = rule
            .rate
            .as_deref()
            .map(|text| limiter_of(text).ok_or_else(wrong_rate))
            .transpose()?;
        let guard = Self {
            allow,
            logins: rule.password.clone(),
            rate,
        };
        Ok(
            (guard.allow.is_some() || guard.logins.is_some() || guard.rate.is_some())
                .then_some(guard),
        )
    }
}

fn limiter_of(rate: &str) -> Option<Limiter> {
    let (count, unit) = rate.split_once('/')?;
    let (_, seconds) = [("s", 1), ("m", 60), ("h", 3600)]
        .into_iter()
        .find(|(name, _)| *name == unit)?;
    Some(Limiter::new(
        count.parse().ok().filter(|count| *count > 0)?,
        Duration::from_secs(seconds),
    ))
}

impl<'a> Checks<'a> {
    pub(crate) fn new(
        request: &'a HttpRequest,
        name: &'a SiteName,
        rules: &'a Rules,
        passwords: &'a Passwords,
    ) -> Self {
        Self {
            request,
            name,
            rules,
            passwords,
            passed: Vec::new(),
            is_restricted: false,
            has_password: false,
        }
    }

    /// Checks the site's guards of a path, and those of these passwords of releases that match it.
    pub(crate) async fn pass(
        &mut self,
        path: &Spellings,
        of_releases: &[Password],
    ) -> Result<(), Refusal> {
        let due = self
            .rules
            .guarding(self.name, path)
            .filter(|(at, _)| !self.passed.contains(at));
        let (positions, guards): (Vec<_>, Vec<_>) = due
            .filter_map(|(at, rule)| Some((at, rule.guard.as_ref()?)))
            .unzip();
        self.passed.extend(positions);
        // Nobody from a wrong address learns that there is a password, or can try one.
        for ranges in guards.iter().filter_map(|guard| guard.allow.as_ref()) {
            self.is_restricted = true;
            if !ranges.iter().any(|range| range.contains(self.address())) {
                return Err(Refusal::Address);
            }
        }
        for limiter in guards.iter().filter_map(|guard| guard.rate.as_ref()) {
            limiter.take(self.address()).map_err(Refusal::Rate)?;
        }
        let matching = of_releases
            .iter()
            .filter(|password| Glob::new(&password.path).may_match(path));
        for logins in guards
            .iter()
            .filter_map(|guard| guard.logins.as_ref())
            .chain(matching.map(|password| &password.logins))
        {
            self.is_restricted = true;
            self.has_password = true;
            Box::pin(check_login(
                self.passwords,
                logins,
                self.request.headers(),
                self.address(),
            ))
            .await?;
        }
        Ok(())
    }

    fn address(&self) -> IpAddr {
        sender_of(self.request).address.to_canonical()
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Address => Self::new(
                StatusCode::FORBIDDEN,
                "address",
                "This page is not available from your address.",
            ),
            Refusal::Password => Self::new(
                StatusCode::UNAUTHORIZED,
                "password",
                "This page needs a user name and a password.",
            )
            .header(
                "WWW-Authenticate",
                r#"Basic realm="Restricted", charset="UTF-8""#,
            ),
            Refusal::Rate(wait) => Self::new(
                StatusCode::TOO_MANY_REQUESTS,
                "rate",
                "Your address has sent too many requests. Try again later.",
            )
            .header("Retry-After", wait.as_secs() + 1),
        }
    }
}
