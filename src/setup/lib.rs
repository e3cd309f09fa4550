//! Makes a network match a [`Setup`], and describes a network as one (proposal 0065).
//!
//! 1. The whole setup is checked before the first change.
//! 2. Each change is idempotent. So several nodes may apply one setup at the same time, and an
//!    attempt that was interrupted is finished by the next.
//! 3. No bucket is ever removed. Anything else that the setup leaves out is removed only by
//!    pruning.
//!
//! | module | contents |
//! |---|---|
//! | `buckets`, `identities`, `keys`, `sites` | what each section of a setup means |
//! | [`bucket_edit`] | changes of single settings of a bucket, with the same checks |
//! | `difference` | the lines that describe a change |

pub mod bucket_edit;
mod buckets;
mod difference;
mod identities;
mod keys;
mod sites;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::LocalBoxFuture;
use gossip_cdn_cache::Worker;
use gossip_cdn_platform::password;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::object::check_place;
use gossip_cdn_protocol::model::owner::hosts::ApiHosts;
use gossip_cdn_protocol::model::owner::system::{OwnerSettings, Webhook};
use gossip_cdn_schema::setup::Setup;
use gossip_cdn_schema::setup::webhooks::WebhookRequest;
use gossip_cdn_schema::site::admin::HostsChange;
use gossip_cdn_service::admin::access_logs::prepare_target;
use gossip_cdn_service::admin::audit::AuditEntry;
use gossip_cdn_service::admin::consequences::{
    Consent, Consequence, NamedReleases, Naming, compare,
};
use gossip_cdn_service::auth::{KeyRequest, Principal};
use gossip_cdn_service::buckets::BucketConfig;
use gossip_cdn_service::readiness::joining::Duty;
use gossip_cdn_service::webhooks::{MAX_WAITING, check_rules};
use gossip_cdn_service::{Error, ErrorKind, Service};
use gossip_cdn_sites::purge_leftovers;
use serde_json::json;

use self::difference::Difference;
pub use self::identities::export_identities;

/// How many fingerprints of applied setups a network remembers.
const MAX_APPLIED: usize = 4096;
/// The placeholder with which an export replaces a text that may be secret. In a setup that is
/// applied, it stands for the current value.
const HIDDEN: &str = "(hidden)";

/// The checked changes that make a network match a setup.
pub struct Plan<'a> {
    service: &'a Service,
    /// The setup, with its passwords hashed and its hidden texts filled in.
    setup: Setup,
    /// Identifies the setup with its secrets, in the form that is stored.
    fingerprint: u64,
    /// Whether the plan removes what the setup leaves out.
    prunes: bool,
    difference: Difference,
    /// What all the changes expose, delete and end.
    consequences: Vec<Consequence>,
    /// The buckets to create or to change.
    buckets: Vec<String>,
    /// Whether a policy, a role or a provider changes.
    changes_identities: bool,
    new_keys: Vec<KeyRequest>,
    revoked_keys: Vec<String>,
    removed_webhooks: Vec<String>,
}

/// Returns the current state of the network as a setup, without secrets.
pub async fn export(service: &Service) -> Result<Setup, Error> {
    service.barriers.pass().await?;
    let mut setup = export_identities(service)?;
    for bucket in service.buckets.list("", "", usize::MAX)? {
        if let Some(site) = &bucket.config.site {
            let site = service.encryption.open_site(&bucket.name, site)?;
            setup
                .sites
                .insert(bucket.name.clone(), sites::without_secrets(&site));
        }
        setup
            .buckets
            .insert(bucket.name, buckets::describe(&bucket.config));
    }
    for (id, existing) in keys::existing(service).await? {
        if !existing.is_exposed && existing.successor.is_none() {
            setup.keys.insert(id, keys::describe(&existing.key));
        }
    }

    let settings = service.owner_settings()?;
    if !settings.hosts.declared.is_empty() {
        setup.hosts = Some(settings.hosts.declared.into_keys().collect());
    }
    setup.trash = settings.trash;
    setup.encryption = settings.encrypts.then_some(true);
    setup.dns = settings.domains;
    setup.access_logs = settings.access_logs;
    for (name, webhook) in settings.webhooks {
        let mut entry = describe_webhook(service, &webhook)?;
        entry.token = None;
        entry.secret = None;
        if may_contain_token(&entry.url) {
            entry.url = HIDDEN.to_owned();
        }
        setup.webhooks.insert(name, entry);
    }
    Ok(setup)
}

/// Returns whether a webhook's URL may contain a secret token. That is assumed unless the URL has
/// only a few lowercase words after its host.
fn may_contain_token(url: &str) -> bool {
    const MAX_PLAIN_PATH: usize = 24;
    // The path follows the third slash of `https://host/path`.
    let path = url.splitn(4, '/').nth(3).unwrap_or_default();
    let has_only_words = path
        .bytes()
        .all(|byte| byte.is_ascii_lowercase() || b"/-_".contains(&byte));
    url.contains('?') || path.len() > MAX_PLAIN_PATH || !has_only_words
}

/// Applies a setup without pruning, unless the network has applied it before. Returns the lines
/// that describe the changes.
///
/// The setup comes from the node's configuration, so it has the rights of the admin key. It has
/// nobody to ask, and so is refused if it needs a confirmation.
pub async fn apply_once(
    service: &Service,
    worker: &Worker,
    setup: &Setup,
) -> Result<Vec<String>, Error> {
    let fingerprint = fingerprint_of(setup).await?;
    // If this node knows that the setup was applied, it needs no other node.
    if was_applied(service, fingerprint)? {
        return Ok(Vec::new());
    }

    // Another node may have applied the setup, so catch up and look again.
    service.settings.joining.check(Duty::Clients)?;
    service.barriers.pass().await?;
    if was_applied(service, fingerprint)? {
        return Ok(Vec::new());
    }

    let prunes = false;
    let plan = Plan::new(service, &Principal::ADMIN, setup.clone(), prunes).await?;
    let consent = Consent::new(Principal::ADMIN, Naming::File, None);
    let changes = plan.apply(worker, &consent).await?;
    if !changes.is_empty() {
        let entry = AuditEntry {
            action: "apply the node's setup file".to_owned(),
            detail: changes.join("; "),
            consequences: consent.accepted(),
            ..AuditEntry::default()
        };
        service.record_own(entry).await;
    }
    Ok(changes)
}

/// Returns whether this node knows that the setup with `fingerprint` was applied.
fn was_applied(service: &Service, fingerprint: u64) -> Result<bool, Error> {
    let forms = service.encryption.forms_of_fingerprint(fingerprint)?;
    let applied = service.owner_settings()?.applied;
    Ok(forms.iter().any(|form| applied.contains(form)))
}

/// Records `fingerprint` as that of the latest applied setup, and forgets the oldest ones beyond
/// [`MAX_APPLIED`].
fn remember_applied(applied: &mut Vec<u64>, fingerprint: u64) {
    applied.retain(|known| *known != fingerprint);
    applied.push(fingerprint);
    let excess = applied.len().saturating_sub(MAX_APPLIED);
    applied.drain(..excess);
}

/// Returns whether `error` means that the setup is wrong, so that trying again would not help.
pub fn is_refusal(error: &Error) -> bool {
    let (kind, ..) = error.describe();
    matches!(
        kind,
        ErrorKind::Invalid
            | ErrorKind::InvalidObject(_)
            | ErrorKind::Conflict
            | ErrorKind::BucketState
            | ErrorKind::Forbidden
    )
}

/// If `error` means that the setup is wrong, puts the kind and the name of the wrong entry before
/// its text. Returns any other error unchanged.
fn in_entry(kind: &str, name: &str, error: Error) -> Error {
    if !is_refusal(&error) {
        return error;
    }
    let (.., text) = error.describe();
    invalid(format!("{kind} {name}: {text}"))
}

/// Returns the entry of a setup for `webhook`, including its secrets.
fn describe_webhook(service: &Service, webhook: &Webhook) -> Result<WebhookRequest, Error> {
    let endpoint = service.encryption.open_endpoint(webhook)?;
    let has_default_limit = webhook.max_waiting == MAX_WAITING;
    Ok(WebhookRequest {
        url: endpoint.url,
        token: endpoint.bearer,
        secret: Some(endpoint.secret),
        max_waiting: (!has_default_limit).then_some(webhook.max_waiting),
        buckets: (!webhook.buckets.is_empty()).then(|| Vec::from_iter(webhook.buckets.clone())),
    })
}

fn invalid(why: impl Into<String>) -> Error {
    Error::Invalid("bad-setup", why.into())
}

/// Returns a hash that identifies `setup`. A setup contains secrets, so this uses the slow hash for
/// passwords, on a thread that may block.
async fn fingerprint_of(setup: &Setup) -> Result<u64, Error> {
    let text = serde_json::to_string(setup).map_err(Error::internal)?;
    let fingerprint = spawn_blocking(move || password::fingerprint(&text))
        .await
        .map_err(|_| Error::Stopped)?;
    fingerprint.ok_or_else(|| Error::internal("a setup cannot be hashed"))
}

impl<'a> Plan<'a> {
    /// Validates `setup` and compares the network with it, without changing anything. If `prunes`
    /// is true, the plan also removes what the setup leaves out.
    pub fn new<'b>(
        service: &'a Service,
        author: &'b Principal,
        setup: Setup,
        prunes: bool,
    ) -> LocalBoxFuture<'b, Result<Self, Error>>
    where
        'a: 'b,
    {
        Box::pin(Self::new_unboxed(service, author, setup, prunes))
    }

    /// Catches up with the log, and then plans the settings, sites, buckets, identities and access
    /// keys, in that order. Later steps check their entries against the planned settings.
    async fn new_unboxed(
        service: &'a Service,
        author: &Principal,
        setup: Setup,
        prunes: bool,
    ) -> Result<Self, Error> {
        service.barriers.pass().await?;
        service.refresh_sites()?;
        let fingerprint = fingerprint_of(&setup).await?;
        // The first form is the one to store.
        let stored_fingerprint = service.encryption.forms_of_fingerprint(fingerprint)?[0];
        let mut plan = Self {
            service,
            fingerprint: stored_fingerprint,
            setup,
            prunes,
            difference: Difference::default(),
            consequences: Vec::new(),
            buckets: Vec::new(),
            changes_identities: false,
            new_keys: Vec::new(),
            revoked_keys: Vec::new(),
            removed_webhooks: Vec::new(),
        };

        let settings = plan.plan_settings()?;
        sites::prepare(service, author, &settings.hosts, &mut plan.setup.sites).await?;
        plan.plan_buckets(&settings).await?;
        let identities = plan.plan_identities()?;
        if plan.changes_identities {
            let links = service.side_effects_of_roles(&identities).await?;
            plan.consequences.extend(links);
        }
        plan.plan_keys(&identities).await?;
        Ok(plan)
    }

    /// Returns one line for each change.
    pub fn changes(self) -> Vec<String> {
        self.difference.lines
    }

    /// Returns what the changes expose, delete and end, sorted and without duplicates.
    pub fn consequences(&self) -> Vec<Consequence> {
        BTreeSet::from_iter(self.consequences.clone())
            .into_iter()
            .collect()
    }

    /// Makes the changes if `consent` accepts their consequences, and returns the lines that
    /// describe them. `worker` purges what was cached for earlier sites.
    pub fn apply(
        self,
        worker: &'a Worker,
        consent: &'a Consent,
    ) -> LocalBoxFuture<'a, Result<Vec<String>, Error>> {
        Box::pin(self.apply_unboxed(worker, consent))
    }

    /// Carries out the plan, and returns the lines that describe the changes. Additions come before
    /// removals, so that no bucket refers to a missing webhook.
    async fn apply_unboxed(
        mut self,
        worker: &Worker,
        consent: &Consent,
    ) -> Result<Vec<String>, Error> {
        let service = self.service;
        service.accept(consent, self.consequences())?;
        // The plan is confirmed as a whole, so its single steps ask for no confirmation.
        let consent = &Consent::accepting_all(&consent.author);
        service
            .change_owner_settings(consent, |settings| self.change_settings(settings))
            .await?;
        for name in &self.buckets {
            if let Some(site) = self.setup.sites.get(name) {
                purge_leftovers(service, worker, name, site).await;
            }
            self.apply_bucket(consent, name).await?;
        }
        service.refresh_sites()?;
        if self.changes_identities {
            service
                .change_identities(consent, |all| self.set_identities(all))
                .await?;
        }
        for request in std::mem::take(&mut self.new_keys) {
            service.issue_key(consent, request).await?;
        }

        for name in &self.removed_webhooks {
            service.remove_webhook(consent, name).await?;
        }
        for id in &self.revoked_keys {
            service.revoke_key(consent, id.clone()).await?;
        }
        // Policies are pruned only now, after the keys that name them are revoked.
        if self.changes_identities && self.prunes {
            let prune = |all: &mut _| {
                self.prune_policies(all);
                Ok(())
            };
            service.change_identities(consent, prune).await?;
        }

        // The fingerprint comes last, so that an interrupted attempt does not count as applied.
        let remember = |settings: &mut OwnerSettings| {
            remember_applied(&mut settings.applied, self.fingerprint);
            Ok(())
        };
        service.change_owner_settings(consent, remember).await?;
        Ok(self.changes())
    }

    /// Creates the bucket `name` with its planned settings, or changes its settings if it exists.
    async fn apply_bucket(&self, consent: &Consent, name: &str) -> Result<(), Error> {
        let buckets = &self.service.buckets;
        if buckets.bucket(name)?.is_none() {
            // The bucket gets its settings as it is created, so that no write finds it without its
            // versioning, its locks or its events.
            let mut initial = BucketConfig::default();
            self.configure(name, &mut initial)?;
            let set_initial = |config: &mut BucketConfig| config.clone_from(&initial);
            let is_new = buckets.make(consent, name, set_initial).await?;
            if is_new {
                return Ok(());
            }
        }
        buckets
            .configure(consent, name, |config| self.configure(name, config))
            .await?;
        Ok(())
    }

    /// Plans the changes of the host names, trash, domains, access logs and webhooks. Returns the
    /// owner's settings as they will be afterwards.
    fn plan_settings(&mut self) -> Result<OwnerSettings, Error> {
        let before = OwnerSettings {
            hosts: self.service.api_hosts()?,
            ..self.service.owner_settings()?
        };
        let mut after = before.clone();
        self.change_settings(&mut after)?;

        let difference = &mut self.difference;
        let data_settings = |settings: &OwnerSettings| {
            Some(json!({ "trash": settings.trash, "encryption": settings.encrypts }))
        };
        difference.add(
            "data",
            "settings",
            data_settings(&before),
            data_settings(&after),
        );
        difference.add_all("host", &before.hosts.declared, &after.hosts.declared);
        difference.add_all("domain", &before.domains, &after.domains);
        difference.add_all("access log", &before.access_logs, &after.access_logs);

        for (name, webhook) in after.webhooks.clone() {
            let describe = |webhook| describe_webhook(self.service, webhook);
            let old_entry = before.webhooks.get(&name).map(describe).transpose()?;
            if self.prunes && !self.setup.webhooks.contains_key(&name) {
                difference.add("webhook", &name, old_entry, None);
                after.webhooks.remove(&name);
                self.removed_webhooks.push(name);
            } else {
                difference.add("webhook", &name, old_entry, Some(describe(&webhook)?));
            }
        }
        let facts_of = |settings| self.service.encryption.facts_of_owner(settings);
        let consequences = compare(&facts_of(&before), &facts_of(&after));
        self.consequences.extend(consequences);
        Ok(after)
    }

    /// Writes the setup's host names, trash, domains, access logs and webhooks into `settings`.
    /// This does not prune webhooks: [`Self::apply`] removes them after the buckets have stopped
    /// using them.
    fn change_settings(&self, settings: &mut OwnerSettings) -> Result<(), Error> {
        if self.prunes {
            settings.domains.clear();
            settings.access_logs.clear();
            settings.trash = None;
        }
        settings.trash = self.setup.trash.or(settings.trash);
        settings.encrypts = self.setup.encryption.unwrap_or(settings.encrypts);
        if settings.encrypts {
            self.service.encryption.check_available()?;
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

    /// Adds the setup's host names of the API to `hosts` and, when pruning, removes the others. A
    /// setup without a list of host names changes nothing.
    fn set_hosts(&self, hosts: &mut ApiHosts) -> Result<(), Error> {
        let Some(listed_names) = &self.setup.hosts else {
            return Ok(());
        };
        let mut change = HostsChange {
            add: listed_names.clone(),
            remove: Vec::new(),
        };
        if self.prunes {
            for name in hosts.declared.keys() {
                let is_listed = listed_names
                    .iter()
                    .any(|listed| listed.trim_end_matches('.').eq_ignore_ascii_case(name));
                if !is_listed {
                    change.remove.push(name.clone());
                }
            }
        }
        self.service.edit_api_hosts(hosts, &change)
    }

    /// Writes the setup's webhooks into `settings`. A webhook whose URL is [`HIDDEN`] keeps its
    /// current URL.
    fn set_webhooks(&self, settings: &mut OwnerSettings) -> Result<(), Error> {
        for (name, entry) in &self.setup.webhooks {
            let mut request = entry.clone();
            if self.prunes {
                // An empty list removes the buckets, whereas `None` would keep them.
                request.buckets.get_or_insert_default();
            }
            if request.url == HIDDEN
                && let Some(current) = settings.webhooks.get(name)
            {
                request.url = self.service.encryption.open_endpoint(current)?.url;
            }
            self.service
                .set_webhook(settings, name, &request)
                .map_err(|error| in_entry("webhook", name, error))?;
        }
        Ok(())
    }

    /// Plans each bucket that the setup mentions anywhere and, when pruning, each existing bucket.
    async fn plan_buckets(&mut self, settings: &OwnerSettings) -> Result<(), Error> {
        let mut existing = BTreeMap::new();
        for bucket in self.service.buckets.list("", "", usize::MAX)? {
            existing.insert(bucket.name, bucket.config);
        }

        let mut names = BTreeSet::new();
        names.extend(self.setup.buckets.keys().cloned());
        names.extend(self.setup.sites.keys().cloned());
        for (source, log) in &self.setup.access_logs {
            names.insert(source.clone());
            names.insert(log.to.clone());
        }
        if self.prunes {
            names.extend(existing.keys().cloned());
        }

        for name in names {
            self.plan_bucket(&name, existing.get(&name), settings)
                .await
                .map_err(|error| in_entry("bucket", &name, error))?;
        }
        Ok(())
    }

    /// Validates the new settings of the bucket `name`, and plans a change if they differ from
    /// `before`, which is `None` for a new bucket. `settings` are the owner's future settings.
    async fn plan_bucket(
        &mut self,
        name: &str,
        before: Option<&BucketConfig>,
        settings: &OwnerSettings,
    ) -> Result<(), Error> {
        check_place(name, "").map_err(Error::Object)?;
        let mut after = before.cloned().unwrap_or_default();
        self.configure(name, &mut after)?;
        for webhook in &self.removed_webhooks {
            if after
                .events
                .iter()
                .any(|rule| rule.webhook_name() == webhook)
            {
                return Err(invalid(format!(
                    "Pruning would remove the webhook {webhook}, to which it sends events. Add \
                     that to the file."
                )));
            }
        }
        check_rules(settings, &after.events)?;
        if before == Some(&after) {
            return Ok(());
        }

        let change = |config: &mut BucketConfig| self.configure(name, config);
        let mut consequences = self.service.buckets.preview(name, change).await?;
        if let Some(site) = self.setup.sites.get(name) {
            let named = NamedReleases::Nothing;
            consequences.extend(self.service.side_effects_of_site(name, site, named).await?);
        }
        self.consequences.extend(consequences);

        let old_entry = before.map(buckets::describe);
        let new_entry = buckets::describe(&after);
        self.difference
            .add("bucket", name, old_entry, Some(new_entry));
        let open = |site| self.service.encryption.open_site(name, site);
        let old_site = before.and_then(|before| before.site.as_ref()).map(open);
        let new_site = after.site.as_ref().map(open);
        self.difference
            .add("site", name, old_site.transpose()?, new_site.transpose()?);
        self.buckets.push(name.to_owned());
        Ok(())
    }

    /// Applies all that the setup says about the bucket `name` to its `config`: its own entry, its
    /// site, and the access logs that are stored in it.
    fn configure(&self, name: &str, config: &mut BucketConfig) -> Result<(), Error> {
        if let Some(entry) = self.setup.buckets.get(name) {
            buckets::configure(name, entry, self.prunes, config)?;
        }
        if let Some(site) = self.setup.sites.get(name) {
            config.site = Some(self.service.encryption.conceal_site(name, site)?);
        } else if self.prunes {
            config.site = None;
        }
        for (source, log) in &self.setup.access_logs {
            if log.to == name {
                prepare_target(config, source, log)?;
            }
        }
        Ok(())
    }
}
