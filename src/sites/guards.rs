//! Restricts access by address, password and rate.
//!
//! 1. Guards add up: a request must pass all that match any spelling of its path.
//! 2. Guards are checked again for the file or the path that a rule of a release leads to. A rate
//!    limit still counts each request only once.
//! 3. A response that has passed any guard is never prepared for other visitors.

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
use gossip_cdn_server::request::{reuse, sender_of};
use gossip_cdn_server::transport::AddressRange;
use gossip_cdn_service::sites::SiteName;

use crate::passwords::has_valid_login;
use crate::rules::Rules;
use crate::setting::SiteError;

/// The restrictions of one rule.
pub(crate) struct Guard {
    allow: Option<Vec<AddressRange>>,
    /// Each login has the form `USER:HASH`.
    logins: Option<Vec<String>>,
    rate: Option<Limiter>,
}

/// Why a guard refuses a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Refusal {
    Address,
    Password,
    /// The visitor has exceeded a rate limit, and may try again after this time.
    Rate(Duration),
}

/// Checks one request against the guards of a site, and remembers what was required.
pub(crate) struct Checks<'a> {
    request: &'a HttpRequest,
    name: &'a SiteName,
    rules: &'a Rules,
    passwords: &'a Passwords,
    /// The positions of the rules whose guards have already been checked for this request.
    checked_rules: Vec<usize>,
    /// Whether an address or a password was required, so that no other cache may store the
    /// response.
    pub(crate) is_restricted: bool,
    /// Whether a password was required.
    pub(crate) has_password: bool,
}

impl Guard {
    /// Parses the restrictions of a rule. Returns `None` if it has none.
    pub(crate) fn of(rule: &SiteRule) -> Result<Option<Self>, SiteError> {
        if rule.allow.is_none() && rule.password.is_none() && rule.rate.is_none() {
            return Ok(None);
        }
        Ok(Some(Self {
            allow: rule.allow.as_deref().map(parse_ranges).transpose()?,
            logins: rule.password.as_deref().map(parse_logins).transpose()?,
            rate: rule.rate.as_deref().map(parse_rate).transpose()?,
        }))
    }
}

/// Parses the `allow` setting of a rule.
fn parse_ranges(texts: &[String]) -> Result<Vec<AddressRange>, SiteError> {
    if texts.is_empty() {
        return Err(SiteError::new(
            "allow",
            "an empty list would let nobody in, and lifts no earlier list; name a range",
        ));
    }
    texts
        .iter()
        .map(|text| {
            text.parse::<AddressRange>()
                .map_err(|why| SiteError::new("allow", why))
        })
        .collect()
}

/// Checks the `password` setting of a rule, and returns its logins.
fn parse_logins(logins: &[String]) -> Result<Vec<String>, SiteError> {
    let is_login = |login: &String| match login.split_once(':') {
        Some((user, password)) => !user.is_empty() && !password.is_empty(),
        None => false,
    };
    if logins.is_empty() || !logins.iter().all(is_login) {
        return Err(SiteError::new(
            "password",
            r#"expected a list of logins, such as ["USER:PASSWORD"]"#,
        ));
    }
    Ok(logins.to_vec())
}

/// Parses the `rate` setting of a rule, such as `10/s`.
fn parse_rate(text: &str) -> Result<Limiter, SiteError> {
    let invalid = || {
        SiteError::new(
            "rate",
            "expected a number of requests in a second, minute or hour, such as 10/s or 600/m",
        )
    };
    let (count, unit) = text.split_once('/').ok_or_else(invalid)?;
    let period = match unit {
        "s" => Duration::from_secs(1),
        "m" => Duration::from_mins(1),
        "h" => Duration::from_hours(1),
        _ => return Err(invalid()),
    };
    match count.parse() {
        Ok(0) | Err(_) => Err(invalid()),
        Ok(count) => Ok(Limiter::new(count, period)),
    }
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
            checked_rules: Vec::new(),
            is_restricted: false,
            has_password: false,
        }
    }

    /// Checks the request against the site's guards for `path`, and against those of
    /// `release_passwords` that match `path`. Skips the guards that an earlier call has checked.
    pub(crate) async fn check(
        &mut self,
        path: &Spellings,
        release_passwords: &[Password],
    ) -> Result<(), Refusal> {
        let guards = self.take_unchecked_guards(path);
        if !guards.is_empty() {
            reuse::forbid(self.request);
        }

        // Addresses come first, so that a visitor from a forbidden address cannot try a password,
        // or even learn that there is one.
        for ranges in guards.iter().filter_map(|guard| guard.allow.as_ref()) {
            self.is_restricted = true;
            if !ranges.iter().any(|range| range.contains(self.address())) {
                return Err(Refusal::Address);
            }
        }
        for limiter in guards.iter().filter_map(|guard| guard.rate.as_ref()) {
            limiter.take(self.address()).map_err(Refusal::Rate)?;
        }

        for logins in guards.iter().filter_map(|guard| guard.logins.as_ref()) {
            Box::pin(self.require_login(logins)).await?;
        }
        for password in release_passwords {
            if Glob::new(&password.path).may_match(path) {
                Box::pin(self.require_login(&password.logins)).await?;
            }
        }
        Ok(())
    }

    /// Returns the guards for `path` that have not been checked yet, and marks them as checked.
    fn take_unchecked_guards(&mut self, path: &Spellings) -> Vec<&'a Guard> {
        let mut guards = Vec::new();
        for (position, rule) in self.rules.guarding(self.name, path) {
            if let Some(guard) = &rule.guard
                && !self.checked_rules.contains(&position)
            {
                self.checked_rules.push(position);
                guards.push(guard);
            }
        }
        guards
    }

    /// Fails unless the request has the user name and the password of one of `logins`.
    async fn require_login(&mut self, logins: &[String]) -> Result<(), Refusal> {
        reuse::forbid(self.request);
        self.is_restricted = true;
        self.has_password = true;
        let headers = self.request.headers();
        match has_valid_login(self.passwords, logins, headers, self.address()).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Refusal::Password),
            Err(wait) => Err(Refusal::Rate(wait)),
        }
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
