//! Restricts access to the paths of a site (proposal 0097).
//!
//! 1. Guards add up: a request must pass all that match any spelling of its path.
//! 2. Guards are checked again for the file or the path that a rewrite or a proxy rule leads to. A
//!    rate limit still counts each request only once.
//! 3. The node that has the visitor checks them, before the cache, and remembers no verdict.
//! 4. A response that has passed any guard is never prepared for other visitors.
//!
//! | module | contents |
//! |---|---|
//! | `credentials` | taking signatures and the cookies of logins out of a request |
//! | `canonical` | the one spelling of a path that a signature or a login server judges |
//! | `checks`, `refusal` | checking one request; why it is refused |
//! | `passwords` | HTTP Basic authentication |
//! | `signature` | signed URLs and cookies in CloudFront's format |
//! | `login`, `forward_auth` | the settings of a login server; asking it |

mod canonical;
mod checks;
mod credentials;
mod forward_auth;
mod login;
mod passwords;
mod refusal;
mod signature;

use std::time::Duration;

use gossip_cdn_protocol::model::bucket::site::{FileSource, SiteRule, SiteSettings};
use gossip_cdn_schema::site::paths::matches_wildcards;
use gossip_cdn_server::limiter::Limiter;
use gossip_cdn_server::transport::AddressRange;
use gossip_cdn_service::sites::guarded::restricts_access;
use percent_encoding::percent_decode_str;

pub use self::checks::Checks;
pub(crate) use self::checks::{Target, Visitor};
pub(crate) use self::credentials::Credentials;
pub(crate) use self::login::{Login, parse_logins};
pub use self::refusal::Rejection;
pub(crate) use self::refusal::{Cause, Refusal};
pub(crate) use self::signature::{Signers, parse_signers};
use crate::setting::SiteError;

/// The restrictions of one rule.
pub(crate) struct Guard {
    allow: Option<Vec<AddressRange>>,
    rate: Option<Limiter>,
    /// The names of the signers.
    signed_by: Option<Vec<String>>,
    /// Each has the form `USER:HASH`.
    passwords: Option<Vec<String>>,
    /// The name of the origin that is asked.
    forward_auth: Option<String>,
    /// The private objects that a visitor who has passed may download.
    private_files: Option<ExactPattern>,
}

/// A pattern that grants something. Unlike one that restricts, it matches only one spelling of a
/// path, with its case.
struct ExactPattern(String);

impl Guard {
    /// Parses the restrictions of a rule of `site`. Returns `None` if it has none.
    pub(crate) fn of(rule: &SiteRule, site: &SiteSettings) -> Result<Option<Self>, SiteError> {
        // This comes before the early return, so that `private_files` in a rule without a guard is
        // an error, and is not silently ignored.
        let private_files = parse_private_files(rule, site)?;
        if !restricts_access(rule) && rule.rate.is_none() {
            return Ok(None);
        }
        if let Some(names) = &rule.signed_by {
            check_signed_by(names, site)?;
        }
        if let Some(name) = &rule.forward_auth {
            check_forward_auth(name, site)?;
        }
        Ok(Some(Self {
            allow: rule.allow.as_deref().map(parse_ranges).transpose()?,
            rate: rule.rate.as_deref().map(parse_rate).transpose()?,
            signed_by: rule.signed_by.clone(),
            passwords: rule.password.as_deref().map(parse_passwords).transpose()?,
            forward_auth: rule.forward_auth.clone(),
            private_files,
        }))
    }

    /// Returns whether this guard has a signature or a login server. Their verdicts depend on the
    /// path, which must therefore be canonical.
    fn judges_path(&self) -> bool {
        self.signed_by.is_some() || self.forward_auth.is_some()
    }
}

impl ExactPattern {
    /// Parses `text` as a path pattern in which only `*` is special. `setting` is the name under
    /// which an error is reported.
    fn new(setting: &str, text: &str) -> Result<Self, SiteError> {
        let has_placeholder = text.split('/').any(|segment| segment.starts_with(':'));
        let is_plain = text.starts_with('/')
            && !text.contains(['?', '#'])
            && !text.contains("//")
            && !has_placeholder;
        match percent_decode_str(text).decode_utf8() {
            Ok(pattern) if is_plain => Ok(Self(pattern.into_owned())),
            Ok(_) | Err(_) => Err(SiteError::new(
                setting,
                "this needs a path such as /a/*, without a query, a placeholder or a double slash",
            )),
        }
    }

    /// Returns whether the pattern matches a path as it was sent.
    fn matches(&self, path: &str) -> bool {
        let decoded = percent_decode_str(path).decode_utf8();
        decoded.is_ok_and(|path| matches_wildcards(&self.0, &path))
    }

    /// Returns whether some path may match both patterns. It may return true although none does.
    fn may_overlap(&self, other: &Self) -> bool {
        self.may_match_start_of(other) || other.may_match_start_of(self)
    }

    /// Returns whether this pattern may match a path that begins with the fixed start of `other`,
    /// which is the text before its first `*`. For example, `/a/*.jpg` may match the start of
    /// `/a/b/*`, because its own `*` can cover `b/`. A pattern without `*` must equal that start.
    fn may_match_start_of(&self, other: &Self) -> bool {
        let start = other.0.split('*').next().unwrap_or_default();
        let wildcard_covers_rest = match self.0.split_once('*') {
            Some((own_start, _)) => start.starts_with(own_start),
            None => false,
        };
        wildcard_covers_rest || matches_wildcards(&self.0, start)
    }
}

/// Fails if a site has a signer or a login server that no rule names. Its owner would believe that
/// something is protected.
pub(crate) fn refuse_unused_signers_and_logins(site: &SiteSettings) -> Result<(), SiteError> {
    for name in site.signers.keys() {
        let mut lists = site.rules.iter().filter_map(|rule| rule.signed_by.as_ref());
        if !lists.any(|names| names.contains(name)) {
            return Err(SiteError {
                place: vec!["signers".to_owned(), name.clone()],
                why: format!(r#"it protects nothing; give a rule signed_by = ["{name}"]"#),
            });
        }
    }
    for (name, origin) in &site.origins {
        let is_asked = site
            .rules
            .iter()
            .any(|rule| rule.forward_auth.as_ref() == Some(name));
        if origin.check.is_some() && !is_asked {
            let why = format!(r#"it protects nothing; give a rule forward_auth = "{name}""#);
            return Err(SiteError::new("check", why).within("origins", name));
        }
    }
    Ok(())
}

/// Returns the rule's path as a pattern if the rule has `private_files`. Fails if the rule does not
/// identify its visitors, or serves no files of the bucket.
fn parse_private_files(
    rule: &SiteRule,
    site: &SiteSettings,
) -> Result<Option<ExactPattern>, SiteError> {
    if !rule.private_files {
        return Ok(None);
    }
    let refuse = |why| Err(SiteError::new("private_files", why));
    if rule.password.is_none() && rule.signed_by.is_none() && rule.forward_auth.is_none() {
        return refuse("the same rule needs a password, signed_by or forward_auth");
    }
    if site.files != FileSource::Bucket {
        return refuse(r#"only a site with files = "bucket" has private files"#);
    }
    let has_origin = (rule.origin.as_ref()).is_some_and(|name| site.origins.contains_key(name));
    if has_origin || rule.redirect.is_some() {
        return refuse("a rule with an origin or a redirect serves no files");
    }
    ExactPattern::new("private_files", &rule.path).map(Some)
}

/// Checks that the `signed_by` of a rule names at least one signer, and only those of `site`.
fn check_signed_by(names: &[String], site: &SiteSettings) -> Result<(), SiteError> {
    if names.is_empty() {
        let why = "an empty list would let nobody in; name a key of [signers]";
        return Err(SiteError::new("signed_by", why));
    }
    match names.iter().find(|name| !site.signers.contains_key(*name)) {
        Some(name) => Err(SiteError::new(
            "signed_by",
            format!(
                "the site has no signer {name:.64}; add its key to [signers], or remove it here"
            ),
        )),
        None => Ok(()),
    }
}

/// Checks that the `forward_auth` of a rule names an origin of `site` that has a `check`.
fn check_forward_auth(name: &str, site: &SiteSettings) -> Result<(), SiteError> {
    let why = match site.origins.get(name) {
        Some(origin) if origin.check.is_some() => return Ok(()),
        Some(_) => format!(r#"add the path to ask to [origins.{name}], such as check = "/""#),
        None => format!("the site has no origin {name:?}; add it with its urls and a check"),
    };
    Err(SiteError::new("forward_auth", why))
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
fn parse_passwords(logins: &[String]) -> Result<Vec<String>, SiteError> {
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
