//! The facts in the settings of a bucket.

use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::bucket::access::PublicAccessBlock;
use gossip_cdn_protocol::model::bucket::cors::CorsRule;
use gossip_cdn_protocol::model::bucket::lifecycle::Rule;
use gossip_cdn_protocol::model::bucket::site::{SiteSettings, StoredSite};
use gossip_cdn_protocol::model::grant::policy::Policy;
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_protocol::model::object::lock::LockMode;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::time::rfc3339;

use super::site::site_facts;
use super::{Consequence, Effect, Fact, Kind, Topic, compare};
use crate::encryption::Encryption;

/// Returns the consequences of changing the settings of the bucket `name` from `before` to `after`.
/// `owner` has the defaults of its owner.
pub(crate) fn changes_of_bucket(
    encryption: &Encryption,
    owner: &OwnerSettings,
    name: &str,
    before: &BucketConfig,
    after: &BucketConfig,
) -> Vec<Consequence> {
    let mut consequences = compare(
        &encryption.facts_of_bucket(owner, name, before),
        &encryption.facts_of_bucket(owner, name, after),
    );
    if before.site.is_some() && after.site.is_some() {
        return consequences;
    }

    // If the change creates or removes the whole site, leave out the guards and the routes of its
    // rules. A password that ends with its site, for example, exposes nothing.
    consequences.retain(|consequence| !is_about_site_rule(consequence));
    consequences
}

/// Returns whether `consequence` is about a guard or a route of a site.
fn is_about_site_rule(consequence: &Consequence) -> bool {
    let is_guard = consequence.topic == Topic::Guard;
    // Routes share the topic `Site` with grants. But a route that begins or ends has the effect
    // `Changes`, whereas a grant exposes or ends something.
    let is_route = consequence.topic == Topic::Site && consequence.effect == Effect::Changes;
    is_guard || is_route
}

impl Encryption {
    /// Returns the facts of the bucket `name` and of its site. If this node cannot decrypt the
    /// settings of the site, it uses only the host names, which are stored in the clear.
    pub(crate) fn facts_of_bucket(
        &self,
        owner: &OwnerSettings,
        name: &str,
        config: &BucketConfig,
    ) -> Vec<Fact> {
        let mut facts = facts_without_site(owner, name, config);
        if let Some(stored) = &config.site {
            let site = self.site_as_far_as_known(name, stored);
            facts.extend(site_facts(name, &site));
        }
        facts
    }

    /// Returns the settings of the site `name`, or only its host names if this node cannot decrypt
    /// them.
    pub(super) fn site_as_far_as_known(&self, name: &str, stored: &StoredSite) -> SiteSettings {
        self.open_site(name, stored)
            .unwrap_or_else(|_| SiteSettings {
                domains: stored.names.clone(),
                ..SiteSettings::default()
            })
    }
}

/// The prefix of a fact that is about a whole bucket.
const ALL_KEYS: &str = "";

/// Collects the facts of one bucket.
struct Facts<'a> {
    bucket: &'a str,
    list: Vec<Fact>,
}

/// Returns the facts of the bucket `name`, without those of its site.
pub(super) fn facts_without_site(
    owner: &OwnerSettings,
    name: &str,
    config: &BucketConfig,
) -> Vec<Fact> {
    let BucketConfig {
        public,
        is_listable,
        allows_public_uploads,
        ignores_acls,
        policy,
        public_access_block,
        cors,
        versioning,
        lock,
        lifecycle,
        encryption,
        trash,
        events,
        // The caller adds this, because it is encrypted.
        site: _,
        // These expose, delete and end nothing. An import only postpones the lifecycle rules.
        max_bytes: _,
        max_objects: _,
        max_retention_days: _,
        is_eventual: _,
        transition_minimum: _,
        is_uncompressed: _,
        import: _,
        tags: _,
    } = config;
    let mut facts = Facts {
        bucket: name,
        list: Vec::new(),
    };

    for prefix in public {
        let text = format!("public read access to {name}/{prefix}");
        facts.add(Kind::Grant, Topic::Public, prefix, text);
    }
    for (is_set, what) in [
        (is_listable, "public lists of the public files in"),
        (
            allows_public_uploads,
            "the right of uploaders to publish their files in",
        ),
        (
            ignores_acls,
            "ordinary access to later uploads with a private ACL in",
        ),
    ] {
        if *is_set {
            facts.add(
                Kind::Grant,
                Topic::Public,
                ALL_KEYS,
                format!("{what} {name}"),
            );
        }
    }
    if let Some(policy) = policy {
        facts.add_policy(policy);
    }
    facts.add_access_block(public_access_block.unwrap_or_default());

    for rule in cors.iter().flat_map(|rules| &rules.0) {
        facts.add_cors_rule(rule);
    }
    for rule in events {
        let prefix = rule.prefix.as_deref().unwrap_or_default();
        let webhook = rule.webhook_name();
        let text =
            format!("a rule that sends the events of {name}/{prefix} to the webhook {webhook}");
        facts.add_with_detail(Kind::Grant, Topic::Events, ALL_KEYS, text, rule);
    }
    for rule in lifecycle.0.iter().filter(|rule| !rule.is_disabled) {
        facts.add_lifecycle_rule(rule);
    }

    // Each safeguard has a strength, which is 0 if it is off. The trash and the encryption follow
    // the owner's defaults unless the bucket sets them.
    let keeps_versions = *versioning == Some(Versioning::Enabled);
    let retention = lock.and_then(|lock| lock.default_retention);
    let retention_days = retention.map_or(0, |retention| retention.period.days());
    let is_compliance = retention.is_some_and(|retention| retention.mode == LockMode::Compliance);
    let trash = trash.or(owner.trash).unwrap_or_default();
    for (what, strength) in [
        ("versioning", keeps_versions.into()),
        ("default retention", retention_days),
        ("compliance mode of the retention", is_compliance.into()),
        ("trash", trash.seconds()),
        ("encryption", encryption.unwrap_or(owner.encrypts).into()),
    ] {
        let text = format!("the {what} of {name}");
        facts.add(Kind::Safeguard(strength), Topic::Protection, ALL_KEYS, text);
    }
    facts.list
}

impl Facts<'_> {
    /// Adds a fact about the keys under `prefix`, whose `text` says all about it.
    fn add(&mut self, kind: Kind, topic: Topic, prefix: &str, text: String) {
        self.add_with_detail(kind, topic, prefix, text, ());
    }

    /// Adds a fact about the keys under `prefix`. `detail` has the values that `text` leaves out.
    fn add_with_detail(
        &mut self,
        kind: Kind,
        topic: Topic,
        prefix: &str,
        text: String,
        detail: impl serde::Serialize,
    ) {
        let path = format!("{}/{prefix}", self.bucket);
        let fact = Fact::new(kind, topic, self.bucket, &path, text);
        self.list.push(fact.with_detail(detail));
    }

    /// Adds a grant for each origin of `rule`, so that a further origin does not affect the others.
    fn add_cors_rule(&mut self, rule: &CorsRule) {
        for origin in &rule.origins {
            let text = format!("access to {} for scripts at {origin}", self.bucket);
            let detail = CorsRule {
                origins: vec![origin.clone()],
                ..rule.clone()
            };
            self.add_with_detail(Kind::Grant, Topic::Cors, ALL_KEYS, text, detail);
        }
    }

    /// Adds a restriction for each `Deny` statement of the bucket's policy, and a grant for each
    /// other statement.
    fn add_policy(&mut self, policy: &Policy) {
        let root = format!("{}/", self.bucket);
        for statement in policy.outline() {
            // A statement whose path is not below the bucket counts for all its keys.
            let prefix = statement.path.strip_prefix(&root).unwrap_or_default();
            let terms = &statement.terms;
            let parties = statement.parties.join(", ");
            let (kind, topic, text) = if statement.is_deny {
                let text = format!("the Deny of {terms} for {parties}");
                (Kind::Restriction, Topic::Deny, text)
            } else {
                let text = format!("{terms} for {parties}");
                (Kind::Grant, Topic::BucketPolicy, text)
            };
            self.add_with_detail(kind, topic, prefix, text, &statement.written);
        }
    }

    /// Adds a restriction for each switch of the public access block that is on.
    fn add_access_block(&mut self, block: PublicAccessBlock) {
        let PublicAccessBlock {
            block_acls,
            ignore_acls,
            block_policy,
            ignore_policy,
        } = block;
        for (is_set, what) in [
            (block_acls, "new public files and prefixes"),
            (ignore_acls, "all public files and prefixes"),
            (block_policy, "a new public policy"),
            (ignore_policy, "the public policy"),
        ] {
            if is_set {
                let text = format!("the block on {what} of {}", self.bucket);
                self.add(Kind::Restriction, Topic::Deny, ALL_KEYS, text);
            }
        }
    }

    /// Adds one fact that lists all that `rule` deletes. The whole rule is its detail, so a change
    /// of a filter shows too.
    fn add_lifecycle_rule(&mut self, rule: &Rule) {
        let Rule {
            id,
            days,
            date,
            noncurrent_days,
            upload_days,
            removes_markers,
            // These are filters, or decide nothing.
            prefix: _,
            tags: _,
            larger_than: _,
            smaller_than: _,
            noncurrent_kept: _,
            is_disabled: _,
            form: _,
        } = rule;
        let deleted = [
            days.map(|days| format!("files after {}", counted(days, "day"))),
            date.map(|date| format!("files from {}", rfc3339(date))),
            noncurrent_days.map(|days| format!("earlier versions after {}", counted(days, "day"))),
            upload_days.map(|days| format!("unfinished uploads after {}", counted(days, "day"))),
            (*removes_markers == Some(true)).then(|| "lone delete markers".to_owned()),
        ];
        let deleted = Vec::from_iter(deleted.into_iter().flatten()).join(" and ");
        let text = format!(
            "the lifecycle rule {id:?} of {}/{}, which deletes {deleted}",
            self.bucket,
            rule.prefix()
        );
        self.add_with_detail(Kind::Deletion, Topic::Lifecycle, rule.prefix(), text, rule);
    }
}
