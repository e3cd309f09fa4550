//! Checks one request against the guards of a site, in this order: address, rate, signature,
//! password, forward auth.

use std::net::IpAddr;
use std::sync::Arc;

use actix_web::dev::RequestHead;
use actix_web::http::header::{HeaderMap, HeaderValue};
use actix_web::web::Data;
use gossip_cdn_cache::{Destination, HeaderChanges, Origin, Terms, Worker};
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::bucket::site::RELEASE_PREFIX;
use gossip_cdn_schema::keys::{escaped, is_folder};
use gossip_cdn_schema::site::Password;
use gossip_cdn_schema::site::forwarding::as_gateways_read;
use gossip_cdn_schema::site::paths::{Glob, Spellings};
use gossip_cdn_schema::site::redirects::Route;
use gossip_cdn_server::guard::host_port;
use gossip_cdn_server::passwords::Passwords;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_service::sites::SiteName;
use gossip_cdn_service::sites::guarded::guards_part_of;
use percent_encoding::percent_decode_str;

use super::canonical::{canonical, with_query};
use super::login::Login;
use super::passwords::has_valid_login;
use super::signature::{SignatureError, SignedRequest};
use super::{Credentials, Guard, Refusal, Rejection};
use crate::rules::Decision;
use crate::site::Site;

/// A request, as far as the guards read it.
pub(crate) struct Visitor<'a> {
    /// The request, from which [`Credentials::take`] has removed the credentials.
    pub(crate) request: &'a RequestHead,
    pub(crate) is_https: bool,
    pub(crate) address: IpAddr,
    pub(crate) now: WallTime,
    /// Fails if the request has an access key of this network, which no login server may see. It is
    /// `None` for a request that is only explained, and that no rate limit counts.
    pub(crate) refuse_own_key: Option<&'a dyn Fn() -> Result<(), Problem>>,
}

impl Visitor<'_> {
    /// Returns whether the request is only being explained, and will not be served.
    fn is_only_explained(&self) -> bool {
        self.refuse_own_key.is_none()
    }
}

/// What a request leads to.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    /// Its own path.
    Own,
    /// The file that its own path stands for, such as `a/index.html` for `/a/`.
    OwnFile(&'a str),
    /// Another file.
    OtherFile(&'a str),
    /// The path and the query of a proxy rule.
    Proxy(&'a str),
    /// A path in a header such as `X-Original-URL`. That header is removed if a guard would have to
    /// judge the path.
    Override,
}

impl<'a> Target<'a> {
    /// Returns the target for the file `key`: `OwnFile` if `route` says that the request's path
    /// stands for this file, and `OtherFile` for any other route.
    pub(crate) fn of_file(key: &'a str, route: &Route) -> Self {
        if matches!(route, Route::File(_)) {
            Self::OwnFile(key)
        } else {
            Self::OtherFile(key)
        }
    }
}

/// Checks one request against the guards of a site, and remembers what they have required.
pub struct Checks<'a> {
    pub(super) visitor: Visitor<'a>,
    pub(super) credentials: Credentials,
    pub(super) name: &'a SiteName,
    pub(super) site: &'a Site,
    pub(super) worker: &'a Data<Worker>,
    passwords: &'a Passwords,
    /// The login server that answers the request itself.
    pub(crate) own_login: Option<&'a Login>,
    /// The positions of the rules whose addresses, rates and passwords were checked.
    checked_rules: Vec<usize>,
    /// The lists of signers whose signature was verified, each with a path and a query.
    verified_signatures: Vec<(&'a [String], String)>,
    /// The names of the login servers that have agreed, each with a path and a query.
    consents: Vec<(&'a str, String)>,
    /// The headers that the login servers have set for the origin.
    pub(super) login_headers: HeaderMap,
    /// The `Set-Cookie` headers that the login servers have sent for the visitor.
    pub(crate) new_cookies: Vec<HeaderValue>,
    /// Whether any guard applies.
    pub(crate) is_guarded: bool,
    /// Whether no other cache may store the response, because only some visitors get it.
    is_restricted: bool,
    /// Whether a signature or a login server has judged a path.
    has_judged_path: bool,
    /// Whether a password guard applies, so that `Authorization` is meant for the site itself.
    pub(super) has_password: bool,
    opens_private_file: bool,
}

impl<'a> Checks<'a> {
    /// Begins the checks of a request for the host name `name` of `site`.
    pub(crate) fn new(
        visitor: Visitor<'a>,
        credentials: Credentials,
        name: &'a SiteName,
        site: &'a Site,
        worker: &'a Data<Worker>,
        passwords: &'a Passwords,
    ) -> Self {
        let path = visitor.request.uri.path();
        Self {
            own_login: site.logins.iter().find(|login| login.owns(path)),
            visitor,
            credentials,
            name,
            site,
            worker,
            passwords,
            checked_rules: Vec::new(),
            verified_signatures: Vec::new(),
            consents: Vec::new(),
            login_headers: HeaderMap::new(),
            new_cookies: Vec::new(),
            is_guarded: false,
            is_restricted: false,
            has_judged_path: false,
            has_password: false,
            opens_private_file: false,
        }
    }

    /// Checks the site's guards for `path`, which is a spelling of `target`, and those of
    /// `release_passwords` that match it. What an earlier call has checked is not checked again.
    pub(crate) async fn check(
        &mut self,
        path: &Spellings,
        target: Target<'_>,
        release_passwords: &[Password],
    ) -> Result<(), Rejection> {
        let site = self.site;
        let is_unguarded = site.rules.guarding(self.name, path).next().is_none();
        if is_unguarded && release_passwords.is_empty() {
            return Ok(());
        }
        Box::pin(self.check_in_order(path, target, release_passwords)).await
    }

    /// Checks the guards of every path that leads to the file `key`, so that neither a rewrite nor
    /// a shorter URL bypasses them. `route` has led there.
    pub async fn check_file(
        &mut self,
        key: &str,
        route: &Route,
        release_passwords: &[Password],
    ) -> Result<(), Rejection> {
        let target = Target::of_file(key, route);
        for spellings in Spellings::of_file(key) {
            self.check(&spellings, target, release_passwords).await?;
        }
        Ok(())
    }

    /// Does the work of [`Self::check`], one kind of guard after the other.
    ///
    /// The address, the rate and the password of a rule are checked once for each request.
    /// Signatures and login servers judge a path, so they are checked for each `target`.
    async fn check_in_order(
        &mut self,
        path: &Spellings,
        target: Target<'_>,
        release_passwords: &[Password],
    ) -> Result<(), Rejection> {
        let site = self.site;
        let rules = Vec::from_iter(site.rules.guarding(self.name, path));
        let mut new_rules = Vec::new();
        for rule in &rules {
            if self.checked_rules.contains(&rule.position) {
                continue;
            }
            self.checked_rules.push(rule.position);
            self.is_guarded = true;
            self.is_restricted |= rule.guard.allow.is_some() || rule.guard.judges_path();
            new_rules.push(*rule);
        }

        // Addresses come first, so that a visitor from a forbidden address cannot try a password,
        // or even learn that there is one.
        for rule in &new_rules {
            let verdict = self.check_address(rule.guard);
            verdict.map_err(|why| why.by(rule.label))?;
        }
        for rule in &new_rules {
            let verdict = self.check_rate(rule.guard);
            verdict.map_err(|why| why.by(rule.label))?;
        }
        for rule in &rules {
            let verdict = self.check_signature(rule.guard, target);
            verdict.map_err(|why| why.by(rule.label))?;
        }
        for rule in &new_rules {
            if let Some(logins) = &rule.guard.passwords {
                let verdict = self.check_password(logins).await;
                verdict.map_err(|why| why.by(rule.label))?;
            }
        }
        for password in release_passwords {
            if Glob::new(&password.path).may_match(path) {
                let verdict = self.check_password(&password.logins).await;
                verdict.map_err(|why| why.by("the release"))?;
            }
        }
        for rule in &rules {
            self.check_forward_auth(rule.guard, target, rule.label)
                .await?;
        }

        if matches!(target, Target::Own) {
            self.opens_private_file = rules
                .iter()
                .any(|rule| self.is_private_file_opened_by(rule.guard));
        }
        Ok(())
    }

    fn check_address(&self, guard: &Guard) -> Result<(), Refusal> {
        if let Some(ranges) = &guard.allow
            && !ranges.iter().any(|it| it.contains(self.visitor.address))
        {
            return Err(Refusal::Address);
        }
        Ok(())
    }

    /// Counts the request against the guard's rate limit, and fails if that is exceeded. A request
    /// that is only explained does not count.
    fn check_rate(&self, guard: &Guard) -> Result<(), Refusal> {
        if self.visitor.is_only_explained() {
            return Ok(());
        }
        match &guard.rate {
            Some(limiter) => limiter.take(self.visitor.address).map_err(Refusal::Rate),
            None => Ok(()),
        }
    }

    /// Fails unless the request has the user name and the password of one of `logins`.
    async fn check_password(&mut self, logins: &[String]) -> Result<(), Refusal> {
        // Note that a password guard applies, whether or not the visitor passes it.
        self.is_guarded = true;
        self.is_restricted = true;
        self.has_password = true;
        let headers = &self.visitor.request.headers;
        match has_valid_login(self.passwords, logins, headers, self.visitor.address).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Refusal::Password),
            // The visitor has made too many guesses.
            Err(wait) => Err(Refusal::Rate(wait)),
        }
    }

    /// Fails unless one of the guard's signers has signed a policy that covers `target`. Passes if
    /// the guard names no signers.
    fn check_signature(&mut self, guard: &'a Guard, target: Target<'_>) -> Result<(), Refusal> {
        let Some(names) = &guard.signed_by else {
            return Ok(());
        };
        // A signature for `/a/` also covers `a/index.html`. So for such a file, judge the request's
        // own path instead.
        let target = match target {
            Target::OwnFile(_) => Target::Own,
            Target::Own | Target::OtherFile(_) | Target::Proxy(_) | Target::Override => target,
        };
        let Some(uri) = self.begin_judging(target)? else {
            return Ok(()); // The path is in a header that the origin will not get.
        };
        let is_already_verified = self.verified_signatures.contains(&(names, uri.clone()));
        if is_already_verified {
            return Ok(());
        }
        let Some(signature) = &self.credentials.signature else {
            return Err(Refusal::Signature(SignatureError::Missing));
        };

        let visitor = &self.visitor;
        // Only the request's own path has a second spelling: the one that the visitor has sent.
        let sent_path = if matches!(target, Target::Own) {
            &self.credentials.sent_path
        } else {
            &uri
        };
        let request = SignedRequest {
            scheme: if visitor.is_https { "https" } else { "http" },
            host: &match host_port(visitor.request) {
                Some(port) => format!("{}:{port}", self.name.host),
                None => self.name.host.clone(),
            },
            sent_path,
            canonical_path: &uri,
            address: visitor.address,
            now: visitor.now,
        };
        let verdict = signature.verify(&self.site.signers, names, &request);
        verdict.map_err(Refusal::Signature)?;
        self.verified_signatures.push((names, uri));
        Ok(())
    }

    /// Asks the guard's login server about `target`, and fails unless the server agrees. Passes if
    /// the guard names no login server. A server is not asked about its own paths, nor twice about
    /// the same path. `label` names the guard's rule in a refusal.
    async fn check_forward_auth(
        &mut self,
        guard: &Guard,
        target: Target<'_>,
        label: &str,
    ) -> Result<(), Rejection> {
        let Some(name) = &guard.forward_auth else {
            return Ok(());
        };
        let site = self.site;
        let login = site.logins.iter().find(|login| login.origin == *name);
        let login = login.ok_or_else(|| Problem::internal("a rule names no login server"))?;
        let Some(uri) = self.begin_judging(target).map_err(|why| why.by(label))? else {
            return Ok(()); // The path is in a header that the origin will not get.
        };
        let question = (login.origin.as_str(), uri);
        let is_own_path = self.own_login.is_some_and(|own| own.origin == *name);
        if is_own_path || self.consents.contains(&question) {
            return Ok(());
        }

        // A login server must not see an access key of this network. It gets the header
        // `Authorization` unless a password guard has used that header, so check the header first.
        if let Some(refuse_own_key) = self.visitor.refuse_own_key
            && !self.has_password
        {
            refuse_own_key()?;
        }
        let (_, uri) = &question;
        let consent = self.ask(login, uri).await;
        self.on_consent(login, &consent.map_err(|why| why.by(label))?);
        self.consents.push(question);
        Ok(())
    }

    /// Notes that a signature or a login server judges `target`, and returns the canonical path and
    /// query to judge. Fails if the path is ambiguous.
    ///
    /// Returns `None` for a path in a header such as `X-Original-URL` ([`Target::Override`]). That
    /// header is removed from the request, so there is nothing to judge.
    fn begin_judging(&mut self, target: Target<'_>) -> Result<Option<String>, Refusal> {
        let own = &self.visitor.request.uri;
        let uri = match target {
            Target::Override => return Ok(None),
            // The source gets the request's path as it is now, so that must be canonical already.
            Target::Own => {
                let uri = with_query(own.path(), own.query());
                canonical(&uri).filter(|canonical| *canonical == uri)
            }
            Target::OwnFile(key) | Target::OtherFile(key) => {
                canonical(&with_query(&format!("/{}", escaped(key)), own.query()))
            }
            Target::Proxy(uri) => canonical(uri),
        };
        self.has_judged_path = true;
        uri.map(Some).ok_or(Refusal::AmbiguousPath)
    }

    /// Returns whether the `private_files` of `guard` let the visitor read the object at the
    /// request's path, even if it is private. That never applies to folders or to releases.
    fn is_private_file_opened_by(&self, guard: &Guard) -> bool {
        let Some(pattern) = &guard.private_files else {
            return false;
        };
        let path = self.visitor.request.uri.path();
        let decoded = percent_decode_str(path).decode_utf8_lossy();
        let key = decoded.strip_prefix('/').unwrap_or_default();
        pattern.matches(path) && !is_folder(key) && !key.starts_with(RELEASE_PREFIX)
    }

    /// Returns whether the visitor may download the object that the request's path names, even if
    /// it is private.
    pub fn opens_private_file(&self) -> bool {
        self.opens_private_file
    }

    /// Returns whether a guard may cover a file in `folder` of the site's bucket.
    pub fn guards_part_of(&self, folder: &str) -> bool {
        guards_part_of(&self.name.record.settings, folder)
    }

    /// Returns whether a guard other than a rate limit applies.
    pub fn is_restricted(&self) -> bool {
        self.is_restricted
    }

    /// Returns whether `Authorization` has a password of the site, and so no access key.
    pub fn has_password(&self) -> bool {
        self.has_password
    }

    /// Returns whether the request has passed a guard with its signature.
    pub(crate) fn is_signed(&self) -> bool {
        !self.verified_signatures.is_empty()
    }

    /// Describes for the cache how the request goes to `origin`. Call it after all checks, because
    /// the result includes the headers that login servers have set.
    pub(crate) fn destination<'d>(
        &self,
        origin: &'d Arc<Origin>,
        mut terms: Terms,
        decision: &Decision<'d>,
    ) -> Destination<'d>
    where
        'a: 'd,
    {
        let copied_names = &self.site.copied_headers;
        // A request for a login server's own path gets the changes that this server needs. In any
        // other request, the headers from login servers replace those that the visitor has sent
        // under the same names.
        let changes = match self.own_login {
            Some(login) => {
                let uri = &self.visitor.request.uri;
                self.changes_for_login(login, &with_query(uri.path(), uri.query()))
            }
            None => HeaderChanges {
                removes_overrides: self.has_judged_path,
                removed: copied_names.clone(),
                added: self.login_headers.clone(),
            },
        };
        // Added headers may tell the origin who the visitor is. The response may then be personal,
        // so it bypasses the cache.
        let mut sharing = decision.sharing;
        sharing.bypass |= !changes.added.is_empty();

        // Only login servers may set the copied headers, so drop those that a proxy rule has set.
        let is_copied = |name: &str| copied_names.iter().any(|it| *it == as_gateways_read(name));
        terms.headers.retain(|(name, _)| !is_copied(name));
        if let Some(target) = &mut terms.target {
            *target = self.site.path_for_source(self.name, target);
        }
        Destination {
            origin,
            name: &self.name.host,
            terms,
            sharing,
            upgrades: decision.upgrades,
            has_site_password: self.has_password,
            // The caller may allow a header such as `X-Original-URL`, once it has checked its path.
            keeps_path_override: false,
            changes,
        }
    }
}
