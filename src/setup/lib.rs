//! Makes a network match a [`Setup`], and describes a network as one (proposal 0065).
//!
//! 1. The whole setup is checked before the first change.
//! 2. Each change leads to a state and can be repeated. So several nodes may apply one setup at the
//!    same time, and an attempt that was interrupted is finished by the next.
//! 3. No bucket is ever removed. Anything else that the setup leaves out is removed only by
//!    pruning.
//!
//! | module | contents |
//! |---|---|
//! | `buckets`, `keys`, `sites` | what each section of a setup means |
//! | `difference` | the lines that describe a change |

mod buckets;
mod difference;
mod keys;
mod sites;

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_platform::password;
use gossip_cdn_protocol::model::grant::Invalid;
use gossip_cdn_protocol::model::object::check_place;
use gossip_cdn_protocol::model::owner::hosts::ApiHosts;
use gossip_cdn_protocol::model::owner::system::{OwnerSettings, Webhook};
use gossip_cdn_schema::setup::Setup;
use gossip_cdn_schema::setup::webhooks::WebhookRequest;
use gossip_cdn_schema::site::admin::HostsChange;
use gossip_cdn_service::admin::access_logs::prepare_target;
use gossip_cdn_service::auth::{KeyRequest, Principal};
use gossip_cdn_service::buckets::BucketConfig;
use gossip_cdn_service::readiness::joining::Duty;
use gossip_cdn_service::webhooks::{MAX_WAITING, check_rules};
use gossip_cdn_service::{Error, ErrorKind, Service};

use self::difference::Difference;

/// How many setups a network remembers.
const MAX_APPLIED: usize = 4096;
/// What an export has in the place of a text that may be secret. In a setup, it stands for the
/// present text.
const HIDDEN: &str = "(hidden)";

/// The checked changes that make a network match a setup.
pub struct Plan<'a> {
    service: &'a Service,
    /// With its passwords hashed, and its hidden texts filled in.
    setup: Setup,
    /// Identifies the setup with its secrets.
    fingerprint: u64,
    prunes: bool,
    difference: Difference,
    /// The buckets to create or to change.
    buckets: Vec<String>,
    new_keys: Vec<KeyRequest>,
    revoked_keys: Vec<String>,
    removed_webhooks: Vec<String>,
}

/// The present state of the network, without secrets.
pub async fn export(service: &Service) -> Result<Setup, Error> {
    service.barriers.pass().await?;
    let mut setup = Setup::default();
    for bucket in service.buckets.list("", "", usize::MAX)? {
        setup.sites.extend(
            bucket
                .config
                .site
                .as_ref()
                .map(|site| (bucket.name.clone(), sites::without_secrets(site))),
        );
        setup
            .buckets
            .insert(bucket.name, buckets::describe(&bucket.config));
    }
    let kept = keys::issued(service)
        .await?
        .into_iter()
        .filter(|(_, (_, validity))| *validity != Err(Invalid::Exposed));
    setup.keys = kept
        .map(|(id, (key, _))| (id, keys::describe(&key)))
        .collect();
    let settings = service.owner_settings()?;
    setup.hosts =
        Some(Vec::from_iter(settings.hosts.declared.into_keys())).filter(|names| !names.is_empty());
    setup.dns = settings.domains;
    setup.access_logs = settings.access_logs;
    for (name, webhook) in settings.webhooks {
        let url = if is_plain(&webhook.url) {
            &webhook.url
        } else {
            HIDDEN
        }
        .to_owned();
        setup.webhooks.insert(
            name,
            WebhookRequest {
                url,
                token: None,
                secret: None,
                ..describe_webhook(&webhook)
            },
        );
    }
    Ok(setup)
}

/// Whether a URL has only a few words after its host. Anything else may be a token.
fn is_plain(url: &str) -> bool {
    let path = url.splitn(4, '/').nth(3).unwrap_or_default();
    !url.contains('?')
        && path.len() <= 24
        && path
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || b"/-_".contains(&byte))
}

/// Applies a setup, unless the network has done so before. Returns the changes. If this node knows
/// that it was applied, it needs no other node. The setup comes from the node's configuration, so
/// it has the rights of the admin key.
pub async fn apply_once(service: &Service, setup: &Setup) -> Result<Vec<String>, Error> {
    let fingerprint = fingerprint_of(setup).await?;
    let was_applied = || {
        service
            .owner_settings()
            .map(|settings| settings.applied.contains(&fingerprint))
    };
    if !was_applied()? {
        service.settings.joining.check(Duty::Clients)?;
        service.barriers.pass().await?;
    }
    if was_applied()? {
        Ok(Vec::new())
    } else {
        Plan::new(service, &Principal::Admin, setup.clone(), false)
            .await?
            .apply()
            .await
    }
}

/// Whether an error means that the setup is wrong, so that trying again would not help.
pub fn is_refusal(error: &Error) -> bool {
    use ErrorKind as K;
    matches!(
        error.describe().0,
        K::Invalid | K::InvalidObject(_) | K::Conflict | K::BucketState | K::Forbidden
    )
}

/// Names the entry of the setup that an error is about.
fn in_entry(kind: &str, name: &str, error: Error) -> Error {
    if is_refusal(&error) {
        invalid(format!("{kind} {name}: {}", error.describe().2))
    } else {
        error
    }
}

fn describe_webhook(
    Webhook {
        url,
        secret,
        bearer,
        max_waiting,
        ..
    }: &Webhook,
) -> WebhookRequest {
    let max_waiting = Some(*max_waiting).filter(|most| *most != MAX_WAITING);
    WebhookRequest {
        url: url.clone(),
        token: bearer.clone(),
        secret: Some(secret.clone()),
        max_waiting,
    }
}

fn invalid(why: impl Into<String>) -> Error {
    Error::Invalid("bad-setup", why.into())
}

async fn fingerprint_of(setup: &Setup) -> Result<u64, Error> {
    let text = serde_json::to_string(setup).map_err(Error::internal)?;
    let fingerprint = tokio::task::spawn_blocking(move || password::fingerprint(&text))
        .await
        .map_err(|_| Error::Stopped)?;
    fingerprint.ok_or_else(|| Error::internal("a setup cannot be hashed"))
}

impl<'a> Plan<'a> {
    /// Compares the network with a setup, and changes nothing. With `prunes`, what the setup leaves
    /// out is to be removed.
    pub async fn new(
        service: &'a Service,
        author: &Principal,
        setup: Setup,
        prunes: bool,
    ) -> Result<Self, Error> {
        service.barriers.pass().await?;
        service.refresh_sites()?;
        let mut plan = Self {
            service,
            fingerprint: fingerprint_of(&setup).await?,
            setup,
            prunes,
            difference: Difference::default(),
            buckets: Vec::new(),
            new_keys: Vec::new(),
            revoked_keys: Vec::new(),
            removed_webhooks: Vec::new(),
        };
        let settings = plan.plan_settings()?;
        sites::prepare(service, author, &settings.hosts, &mut plan.setup.sites).await?;
        plan.plan_buckets(&settings).await?;
        plan.plan_keys().await?;
        Ok(plan)
    }

    /// One line for each change.
    pub fn changes(self) -> Vec<String> {
        self.difference.0
    }

    /// Makes the changes, and returns their lines.
    pub async fn apply(mut self) -> Result<Vec<String>, Error> {
        let service = self.service;
        service
            .change_owner_settings(|settings| self.change_settings(settings))
            .await?;
        for name in &self.buckets {
            if service.buckets.bucket(name)?.is_none() {
                // No write must find the bucket without its versioning, its locks or its events.
                let mut initial = BucketConfig::default();
                self.configure(name, &mut initial)?;
                if service
                    .buckets
                    .make(&Principal::Admin, name, |config| {
                        config.clone_from(&initial)
                    })
                    .await?
                {
                    continue;
                }
            }
            service
                .buckets
                .configure(name, |config| self.configure(name, config))
                .await?;
        }
        service.refresh_sites()?;
        for request in std::mem::take(&mut self.new_keys) {
            service.issue_key(request).await?;
        }
        for name in &self.removed_webhooks {
            service.remove_webhook(name).await?;
        }
        for id in &self.revoked_keys {
            service.revoke_key(id.clone()).await?;
        }
        let remember = |OwnerSettings { applied, .. }: &mut OwnerSettings| {
            applied.retain(|known| *known != self.fingerprint);
            applied.push(self.fingerprint);
            applied.drain(..applied.len().saturating_sub(MAX_APPLIED));
            Ok(())
        };
        service.change_owner_settings(remember).await?;
        Ok(self.changes())
    }

    /// Returns the settings as they will be.
    fn plan_settings(&mut self) -> Result<OwnerSettings, Error> {
        let before = OwnerSettings {
            hosts: self.service.api_hosts()?,
            ..self.service.owner_settings()?
        };
        let mut after = before.clone();
        self.change_settings(&mut after)?;
        self.difference
            .add_all("host", &before.hosts.declared, &after.hosts.declared);
        self.difference
            .add_all("domain", &before.domains, &after.domains);
        self.difference
            .add_all("access log", &before.access_logs, &after.access_logs);
        for (name, webhook) in after.webhooks.clone() {
            let is_removed = self.prunes && !self.setup.webhooks.contains_key(&name);
            self.difference.add(
                "webhook",
                &name,
                before.webhooks.get(&name).map(describe_webhook),
                (!is_removed).then(|| describe_webhook(&webhook)),
            );
            if is_removed {
                after.webhooks.remove(&name);
                self.removed_webhooks.push(name);
            }
        }
        Ok(after)
    }

    fn change_settings(&self, settings: &mut OwnerSettings) -> Result<(), Error> {
        if self.prunes {
            settings.domains.clear();
            settings.access_logs.clear();
        }
        self.set_hosts(&mut settings.hosts)?;
        settings.domains.extend(self.setup.dns.clone());
        gossip_cdn_dns::settings::check(self.service, settings)?;
        for (name, log) in &self.setup.access_logs {
            self.service
                .add_access_log(settings, name, log)
                .map_err(|error| in_entry("access log", name, error))?;
        }
        self.set_webhooks(settings)
    }

    fn set_hosts(&self, hosts: &mut ApiHosts) -> Result<(), Error> {
        let Some(wanted) = &self.setup.hosts else {
            return Ok(());
        };
        let mut change = HostsChange {
            add: wanted.clone(),
            remove: Vec::new(),
        };
        if self.prunes {
            let is_wanted = |name: &str| {
                wanted
                    .iter()
                    .any(|wanted| wanted.trim_end_matches('.').eq_ignore_ascii_case(name))
            };
            change.remove.extend(
                hosts
                    .declared
                    .keys()
                    .filter(|name| !is_wanted(name))
                    .cloned(),
            );
        }
        self.service.edit_api_hosts(hosts, &change)
    }

    fn set_webhooks(&self, settings: &mut OwnerSettings) -> Result<(), Error> {
        for (name, request) in &self.setup.webhooks {
            let url = settings
                .webhooks
                .get(name)
                .filter(|_| request.url == HIDDEN)
                .map_or(&request.url, |old| &old.url)
                .clone();
            self.service
                .set_webhook(
                    settings,
                    name,
                    &WebhookRequest {
                        url,
                        ..request.clone()
                    },
                )
                .map_err(|error| in_entry("webhook", name, error))?;
        }
        Ok(())
    }

    async fn plan_buckets(&mut self, settings: &OwnerSettings) -> Result<(), Error> {
        let present = BTreeMap::from_iter(
            self.service
                .buckets
                .list("", "", usize::MAX)?
                .into_iter()
                .map(|bucket| (bucket.name, bucket.config)),
        );
        let logged = self
            .setup
            .access_logs
            .iter()
            .flat_map(|(name, log)| [name, &log.to]);
        let declared = self
            .setup
            .buckets
            .keys()
            .chain(self.setup.sites.keys())
            .chain(logged);
        for name in BTreeSet::from_iter(
            declared
                .chain(present.keys().filter(|_| self.prunes))
                .cloned(),
        ) {
            self.plan_bucket(&name, present.get(&name), settings)
                .await
                .map_err(|error| in_entry("bucket", &name, error))?;
        }
        Ok(())
    }

    async fn plan_bucket(
        &mut self,
        name: &str,
        before: Option<&BucketConfig>,
        settings: &OwnerSettings,
    ) -> Result<(), Error> {
        check_place(name, "").map_err(Error::Object)?;
        let mut after = before.cloned().unwrap_or_default();
        self.configure(name, &mut after)?;
        if let Some(used) = self
            .removed_webhooks
            .iter()
            .find(|name| after.events.iter().any(|rule| rule.webhook_name() == *name))
        {
            return Err(invalid(format!(
                "Pruning would remove the webhook {used}, to which it sends events. Add that to \
                 the file."
            )));
        }
        check_rules(settings, &after.events)?;
        if before != Some(&after) {
            self.service
                .buckets
                .check_configure_even_if_new(name, |config| self.configure(name, config))
                .await?;
            self.difference.add(
                "bucket",
                name,
                before.map(buckets::describe),
                Some(buckets::describe(&after)),
            );
            self.difference.add(
                "site",
                name,
                before.and_then(|before| before.site.as_ref()),
                after.site.as_ref(),
            );
            self.buckets.push(name.to_owned());
        }
        Ok(())
    }

    fn configure(&self, name: &str, config: &mut BucketConfig) -> Result<(), Error> {
        if let Some(wanted) = self.setup.buckets.get(name) {
            buckets::configure(name, wanted, self.prunes, config)?;
        }
        config.site = self
            .setup
            .sites
            .get(name)
            .cloned()
            .or(config.site.take().filter(|_| !self.prunes));
        for (source, log) in self
            .setup
            .access_logs
            .iter()
            .filter(|(_, log)| log.to == name)
        {
            prepare_target(config, source, log)?;
        }
        Ok(())
    }
}
