//! Takes what only the guards may see out of a request, before anything else reads it.
//!
//! So no rule, cache key, origin or log has a signature or the cookie of a login, on any path. A
//! site without signers and login servers gets its requests as they came.

use actix_web::dev::RequestHead;
use actix_web::http::Uri;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use gossip_cdn_schema::site::paths::Spellings;
use gossip_cdn_service::sites::SiteName;

use super::canonical::canonical;
use super::signature::{self, Signature};
use crate::site::Site;

/// What was taken out of a request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Credentials {
    /// The signature in the query, or else that in the cookies.
    pub(super) signature: Option<Signature>,
    /// The path and the query as they were sent, without the signature.
    pub(super) sent_path: String,
    /// The cookies of the login servers.
    pub(super) cookies: Vec<Cookie>,
}

/// A cookie as `NAME=VALUE`. It need not be text.
#[derive(Debug, Clone)]
pub(super) struct Cookie(Vec<u8>);

impl Credentials {
    /// Removes the credentials from a request for `site`, and returns them. If a guard will judge
    /// the path, or a login server may own it, also gives the path its canonical spelling.
    pub(crate) fn take(request: &mut RequestHead, site: &Site, name: &SiteName) -> Self {
        let whole_path = request.uri.path_and_query().map_or("/", |it| it.as_str());
        let mut taken = Self {
            sent_path: whole_path.to_owned(),
            ..Self::default()
        };

        if !site.signers.is_empty() {
            let cookies = take_cookies(&mut request.headers, signature::is_cookie);
            taken.signature = Signature::in_cookies(&cookies);
            if let Some((signature, rest)) = Signature::in_url(whole_path) {
                taken.signature = Some(signature);
                taken.sent_path = rest;
            }
            remove_signature_from_referer(&mut request.headers);
        }
        taken.cookies = take_cookies(&mut request.headers, |cookie| {
            site.logins.iter().any(|login| login.owns_cookie(cookie))
        });

        // Put the path back into the request, without the signature.
        let path = site.path_for_source(name, &taken.sent_path);
        if path == whole_path {
            return taken;
        }
        let mut parts = request.uri.clone().into_parts();
        parts.path_and_query = path.parse().ok();
        // If the new path is no valid URI, the old one stays. The guards refuse it unless it is
        // canonical.
        if parts.path_and_query.is_some()
            && let Ok(uri) = Uri::from_parts(parts)
        {
            request.uri = uri;
        }
        taken
    }
}

impl Site {
    /// Returns a path and its query as the source gets them: canonical if a guard judges the path
    /// or a login server may own it, and otherwise unchanged.
    pub(crate) fn path_for_source(&self, name: &SiteName, path_and_query: &str) -> String {
        let path = path_and_query.split('?').next().unwrap_or_default();
        // Most paths are canonical already, and then need not be compared with the rules.
        // A path that has no canonical spelling stays as it is, for the guards to refuse.
        if let Some(canonical) = canonical(path_and_query)
            && canonical != path_and_query
            && let Some(spellings) = Spellings::of_request(path)
            && self.needs_canonical_path(name, &spellings)
        {
            return canonical;
        }
        path_and_query.to_owned()
    }

    /// Returns whether a guard judges `path`, or a login server may own it.
    pub(crate) fn needs_canonical_path(&self, name: &SiteName, path: &Spellings) -> bool {
        let mut guards = self.rules.guarding(name, path);
        guards.any(|rule| rule.guard.judges_path())
            || self.logins.iter().any(|login| login.may_own(path))
    }
}

impl Cookie {
    /// Returns the cookies of a request, in their order.
    pub(super) fn all_in(headers: &HeaderMap) -> Vec<Self> {
        let mut cookies = Vec::new();
        for line in headers.get_all(header::COOKIE) {
            for pair in line.as_bytes().split(|byte| *byte == b';') {
                if !pair.trim_ascii().is_empty() {
                    cookies.push(Self(pair.trim_ascii().to_vec()));
                }
            }
        }
        cookies
    }

    /// Returns the cookie that a `Set-Cookie` header sets.
    pub(super) fn set_by(header: &HeaderValue) -> Self {
        let pair = header.as_bytes().split(|byte| *byte == b';').next();
        Self(pair.unwrap_or_default().trim_ascii().to_vec())
    }

    /// Returns the `Cookie` header with these cookies, or `None` if there are none.
    pub(super) fn header<'a>(cookies: impl Iterator<Item = &'a Self>) -> Option<HeaderValue> {
        let pairs = Vec::from_iter(cookies.map(|cookie| cookie.0.as_slice()));
        if pairs.is_empty() {
            return None;
        }
        HeaderValue::try_from(pairs.join(b"; ".as_slice())).ok()
    }

    /// Returns the name, or an empty string if that is not text.
    pub(super) fn name(&self) -> &str {
        let name = self.0.split(|byte| *byte == b'=').next();
        str::from_utf8(name.unwrap_or_default().trim_ascii()).unwrap_or_default()
    }

    /// Returns the value, or an empty string if that is not text.
    pub(super) fn value(&self) -> &str {
        let value = self.0.splitn(2, |byte| *byte == b'=').nth(1);
        str::from_utf8(value.unwrap_or_default().trim_ascii()).unwrap_or_default()
    }
}

/// Removes the cookies whose names `should_take` accepts from a request, and returns them.
fn take_cookies(headers: &mut HeaderMap, should_take: impl Fn(&str) -> bool) -> Vec<Cookie> {
    let mut cookies = Cookie::all_in(headers);
    let taken = Vec::from_iter(cookies.extract_if(.., |cookie| should_take(cookie.name())));
    if !taken.is_empty() {
        headers.remove(header::COOKIE);
        if let Some(rest) = Cookie::header(cookies.iter()) {
            headers.insert(header::COOKIE, rest);
        }
    }
    taken
}

/// Removes the signature from the URL in `Referer`. A page that was opened by a signed URL names
/// that URL in the requests for its pictures.
fn remove_signature_from_referer(headers: &mut HeaderMap) {
    for referer in headers.remove(header::REFERER) {
        let cleaned = match Signature::in_url(&String::from_utf8_lossy(referer.as_bytes())) {
            Some((_, rest)) => HeaderValue::try_from(rest).ok(),
            None => Some(referer),
        };
        // If the rest is no valid header value, the request goes on without this header.
        if let Some(cleaned) = cleaned {
            headers.append(header::REFERER, cleaned);
        }
    }
}
