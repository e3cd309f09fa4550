//! Says which rules match a request, where it would go, and why its response would or would not be
//! stored.

use std::sync::Arc;

use actix_web::http::Uri;
use actix_web::http::header::{self, HeaderMap};
use actix_web::web::Data;
use gossip_cdn_cache::{Destination, Origin, Sharing, Terms, Worker};
use gossip_cdn_protocol::model::bucket::site::FileSource;
use gossip_cdn_schema::site::admin::{ExplainRequest, ExplainResponse};
use gossip_cdn_schema::site::paths::{Glob, Spellings};
use gossip_cdn_schema::site::redirects::Route;
use gossip_cdn_schema::site::{Asked, Password};
use gossip_cdn_service::sites::SiteName;
use gossip_cdn_service::{Error, Service};
use percent_encoding::percent_decode_str;

use crate::Sites;
use crate::rules::{Decision, Rule};
use crate::site::Site;

/// The request that is explained, and the explanation so far.
struct Explanation<'a> {
    worker: &'a Data<Worker>,
    site: &'a Site,
    name: &'a SiteName,
    url: &'a Uri,
    headers: &'a HeaderMap,
    has_password: bool,
    said: ExplainResponse,
}

impl Sites {
    /// Explains a `GET`. If it would go to an origin, the node sends it there, and stores nothing.
    pub async fn explain(
        &self,
        service: &Service,
        worker: &Data<Worker>,
        request: &ExplainRequest,
    ) -> Result<ExplainResponse, Error> {
        let invalid = |why: &str| Error::Invalid("bad-request", why.to_owned());
        let url = request
            .url
            .parse::<Uri>()
            .ok()
            .filter(|url| url.scheme().is_some());
        let url = url.ok_or_else(|| {
            invalid("Give a whole URL as visitors send it, such as https://www.example.org/a%20b.")
        })?;
        let headers = headers_in(&request.headers)
            .ok_or_else(|| invalid("Write each header as `Name: value`."))?;
        let path = Spellings::of_request(url.path())
            .ok_or_else(|| invalid("A path with a `..` segment gets 400 at every site."))?;
        let host = url
            .host()
            .unwrap_or_default()
            .trim_end_matches('.')
            .to_ascii_lowercase();
        let unknown = || {
            Error::NotFound(
                "no-site",
                format!("No site has the name {host}. `gossip-cdn site ls` lists all names."),
            )
        };
        let name = self
            .records
            .find(|| Some(host.clone()))
            .ok_or_else(unknown)?;
        let site = self.site(&name.record).map_err(|error| {
            Error::Conflict("wrong-site", format!("The site is not served: {error}."))
        })?;
        let settings = &name.record.settings;
        let mut said = ExplainResponse {
            site: name.record.name.clone(),
            ..ExplainResponse::default()
        };
        if let Some(domain) = settings
            .main_domain()
            .filter(|_| settings.redirect_from.contains(&host))
        {
            return Ok(ExplainResponse {
                source: format!("a redirect to {domain}, because of redirect_from"),
                ..said
            });
        }
        let text = |name| {
            headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };
        let encoded_path = url.path().strip_prefix('/').unwrap_or_default();
        let asked = Asked {
            host: &host,
            is_https: url.scheme_str() == Some("https"),
            path: &percent_decode_str(encoded_path).decode_utf8_lossy(),
            encoded_path,
            query: url.query().unwrap_or_default(),
            languages: text(header::ACCEPT_LANGUAGE),
            cookies: text(header::COOKIE),
        };
        said.rules
            .extend(site.rules.matching(&name, &path).map(describe));
        let mut explanation = Explanation {
            worker,
            site: &site,
            name: &name,
            url: &url,
            headers: &headers,
            has_password: false,
            said,
        };
        explanation.add_guards(&path);
        let decision = site.rules.decide(&name, &path, &asked);
        match (
            &decision.redirect,
            decision.origin.and_then(|origin| site.origins.get(origin)),
        ) {
            (Some((location, status)), _) => {
                explanation.said.source =
                    format!("a redirect to {location}, with the status {status}")
            }
            (None, Some(origin)) => {
                explanation.add_passwords(&self.live_passwords(service, &name).await?, &[path]);
                explanation
                    .add_origin(origin, decision.terms, decision.sharing)
                    .await;
            }
            (None, None) if settings.files == FileSource::Bucket => {
                explanation.said.source = format!("the bucket {}", name.record.name)
            }
            (None, None) => {
                self.explain_release(service, &mut explanation, &decision, &asked, path)
                    .await?
            }
        }
        Ok(explanation.said)
    }

    async fn explain_release(
        &self,
        service: &Service,
        explanation: &mut Explanation<'_>,
        decision: &Decision<'_>,
        asked: &Asked<'_>,
        path: Spellings,
    ) -> Result<(), Error> {
        let Some(candidates) = self.candidates(service, explanation.name, true).await? else {
            explanation.said.source =
                "nothing: this name has no release, and no rule names an origin".to_owned();
            return Ok(());
        };
        let (_, route) = candidates.route(asked, service, &explanation.name.record.name);
        let mut paths = vec![path];
        if let Route::File(file) | Route::Rewrite(file, _) = &route {
            paths.extend(Spellings::of_file(file));
        }
        for path in &paths {
            explanation.add_guards(path);
        }
        explanation.add_passwords(&candidates.passwords, &paths);
        explanation.said.source = match route {
            Route::File(file) => format!("the file {file} of the release"),
            Route::Rewrite(file, status) => {
                format!("the file {file} with the status {status}, by a rule of the release")
            }
            Route::Redirect(location, status) => {
                format!("a redirect of the release to {location}, with the status {status}")
            }
            Route::NotFound => {
                "nothing: the release has no such file, so the status is 404".to_owned()
            }
            Route::Proxy(proxy) => {
                let Explanation { site, name, .. } = *explanation;
                let url = format!("{}{}", proxy.server, proxy.path);
                match site
                    .origin_for(&proxy, name)
                    .zip(Spellings::of_request(proxy.bare_path()))
                {
                    Some((origin, target)) => {
                        let terms = site.rules.terms_for(
                            name,
                            decision,
                            &proxy,
                            &origin.config.name,
                            &target,
                        );
                        explanation
                            .add_origin(origin, terms, decision.sharing)
                            .await;
                        format!("{url}, by a proxy rule of the release")
                    }
                    None => format!(
                        "nothing: a proxy rule of the release leads to {url}, which the site does \
                         not allow"
                    ),
                }
            }
        };
        Ok(())
    }
}

impl Explanation<'_> {
    fn add_guards(&mut self, path: &Spellings) {
        for (
            _,
            Rule {
                label, settings, ..
            },
        ) in self.site.rules.guarding(self.name, path)
        {
            self.has_password |= settings.password.is_some();
            let allow = settings
                .allow
                .as_ref()
                .map(|ranges| format!("an address in {}", ranges.join(", ")));
            let rate = settings
                .rate
                .as_ref()
                .map(|rate| format!("at most {rate} requests"));
            for demand in [
                allow,
                rate,
                settings.password.as_ref().map(|_| "a password".to_owned()),
            ]
            .into_iter()
            .flatten()
            {
                let line = format!("{demand}, by {label}");
                if !self.said.access.contains(&line) {
                    self.said.access.push(line);
                }
            }
        }
    }

    fn add_passwords(&mut self, of_releases: &[Password], paths: &[Spellings]) {
        for password in of_releases.iter().filter(|password| {
            paths
                .iter()
                .any(|path| Glob::new(&password.path).may_match(path))
        }) {
            self.has_password = true;
            self.said.access.push(format!(
                "a password, by the release's rule for {}",
                password.path
            ));
        }
    }

    async fn add_origin(&mut self, origin: &Arc<Origin>, terms: Terms, sharing: Sharing<'_>) {
        self.said.source = format!(
            "the origin {} at {}",
            origin.config.name,
            origin.config.urls.join(", or else ")
        );
        let destination = Destination {
            origin,
            name: &self.name.host,
            terms,
            sharing,
            has_site_password: self.has_password,
            keeps_path_override: false,
        };
        self.said.caching = Box::pin(gossip_cdn_cache::explain(
            Data::clone(self.worker),
            destination,
            self.url,
            self.headers,
        ))
        .await;
    }
}

/// A rule with the names of its settings. Their values may be long, or secret.
fn describe(rule: &Rule) -> String {
    let settings = serde_json::json!(rule.settings);
    let setting = |(name, value): (&String, &serde_json::Value)| {
        if value.is_array() || value.is_object() {
            name.clone()
        } else {
            format!("{name} = {value}")
        }
    };
    let settings = Vec::from_iter(
        settings
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(name, _)| *name != "path")
            .map(setting),
    );
    format!(
        "{} for {}: {}",
        rule.label,
        rule.settings.path,
        settings.join(", ")
    )
}

fn headers_in(lines: &[String]) -> Option<HeaderMap> {
    let mut headers = HeaderMap::new();
    for line in lines {
        let (name, value) = line.split_once(':')?;
        headers.append(name.trim().parse().ok()?, value.trim().parse().ok()?);
    }
    Some(headers)
}
