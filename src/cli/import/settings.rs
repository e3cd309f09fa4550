//! Copies the settings of a bucket, as the documents of S3's API.
//!
//! This is a three-way merge. The bucket remembers each setting as the import has left it, and the
//! import replaces a setting only while it is still that.
//!
//! The source's settings were not chosen for objects that clients have written here. So a bucket
//! with such objects gets only the settings that [`is_harmless`] allows. Nor were they chosen for
//! copies whose originals are deleted or private by now. So in a bucket with copies, a setting that
//! could publish them waits until they match the source.

use gossip_cdn_model::bucket::events::{EventKind, EventRule};
use gossip_cdn_model::bucket::policy::Policy;
use gossip_cdn_model::object::import::ImportState;
use gossip_cdn_schema::buckets::import::ExistingBucket;
use gossip_cdn_schema::setup::webhooks::WebhooksResponse;
use serde_json::Value;

use super::Import;
use super::source::{SourceBucket, is_public_acl};
use super::target::TargetBucket;
use crate::remote::{S3Error, parse_xml, text_of};

/// In an order in which the node accepts them, and in which the bucket is never more public than
/// the source's.
const COPIED: [&str; 9] = [
    "versioning",
    "object-lock",
    "publicAccessBlock",
    "policy",
    "cors",
    "lifecycle",
    "tagging",
    "encryption",
    "notification",
];
const UNSUPPORTED: [&str; 3] = ["replication", "website", "logging"];
/// MinIO's additions to versioning. Without them, a bucket keeps more versions than before.
const EXCLUSIONS: [&str; 2] = ["ExcludedPrefixes", "ExcludeFolders"];
/// The settings that publish or delete objects. The copy of one must not outlast its original.
const HAZARDOUS: [&str; 2] = ["policy", "lifecycle"];
const HAS_OWN_OBJECTS: &str = "the bucket has objects that were written here";
const MAY_BE_OUTDATED: &str =
    "it could publish copies that the source has since deleted or made private";

/// The result of a merge.
pub(super) struct Merged {
    /// What is not kept.
    pub(super) lacking: Vec<String>,
    /// Whether a setting only waits until the copies match the source.
    pub(super) awaits_comparison: bool,
}

/// One merge of a bucket's settings.
pub(super) struct Merge<'a> {
    pub(super) import: &'a Import<'a>,
    pub(super) source: &'a SourceBucket<'a>,
    pub(super) target: &'a TargetBucket<'a>,
    /// `None` if the bucket did not exist before this pass.
    pub(super) existing: Option<ExistingBucket>,
    pub(super) state: ImportState,
    /// Whether it only prints the changes.
    pub(super) is_dry_run: bool,
    /// Whether a comparison has just found no difference between the copies and the source.
    pub(super) are_copies_current: bool,
}

impl Merge<'_> {
    /// Copies the settings.
    pub(super) async fn run(mut self) -> Result<Merged, S3Error> {
        let Self { source, target, .. } = self;
        let mut lacking = Vec::new();
        if let Some(why) = obstacle_in(self.disable_acls().await)? {
            lacking.push(format!(
                "that it ignores ACLs, because {why}. An upload with public-read can be public, \
                 until you run `gossip-cdn bucket set {} --ignore-acls true`",
                source.name
            ));
        }
        let mut lacks_block = false;
        let mut awaits_comparison = false;
        for name in COPIED {
            let mut wanted = without_extensions(source.setting(name).await?, &mut lacking);
            if name == "policy" && !wanted.is_empty() {
                let why = Policy::parse(source.name, &wanted).err();
                if let Some(why) = why.or_else(|| {
                    lacks_block.then(|| "its public access block is not kept".to_owned())
                }) {
                    // An earlier policy must not stay in its place.
                    lacking.push(format!("its policy, so that makes nothing public: {why}"));
                    wanted.clear();
                }
            }
            if name == "notification"
                && let Some(webhook) = missing_webhook(target, &wanted).await
            {
                lacking.push(format!(
                    "its events; first run `gossip-cdn webhook set {webhook} URL`"
                ));
                continue;
            }
            if let Some(why) = obstacle_in(Box::pin(self.merge(name, &wanted)).await)? {
                lacking.push(format!("its setting {name}, because {why}"));
                lacks_block |= name == "publicAccessBlock";
                awaits_comparison |= why == MAY_BE_OUTDATED;
            }
        }
        for name in UNSUPPORTED {
            lacking.extend(
                hash_of(&source.setting(name).await?)
                    .map(|_| format!("its setting {name}, which is not supported")),
            );
        }
        if is_public_acl(source.setting("acl").await?.as_bytes()) {
            lacking.push("its public ACL; see `gossip-cdn bucket public`".to_owned());
        }
        Ok(Merged {
            lacking,
            awaits_comparison,
        })
    }

    /// Makes the bucket ignore ACLs if the source does. Returns the reason if it may not.
    async fn disable_acls(&mut self) -> Result<Option<&'static str>, S3Error> {
        if !self.source.ignores_acls
            || self.state.has_disabled_acls
            || self.existing.is_some_and(|bucket| bucket.ignores_acls)
        {
            return Ok(None);
        }
        if self.target.has_own_objects().await? {
            return Ok(Some(HAS_OWN_OBJECTS));
        }
        if let Some(bucket) = self.existing
            && (bucket.is_served
                || has_own_setting(self.target, Some(&self.state), "policy").await?)
        {
            return Ok(Some(
                "the bucket is public here, and uploads may rely on a private ACL",
            ));
        }
        if !self.is_dry_run {
            self.target.ignore_acls().await?;
            self.state.has_disabled_acls = true;
            self.target.store_state(&self.state).await?;
        }
        let verb = if self.is_dry_run {
            "would ignore"
        } else {
            "ignores"
        };
        self.import.warn(
            self.source.name,
            &format!("{verb} the ACLs of uploads, as the source does"),
        );
        Ok(None)
    }

    /// Copies one setting. Returns the reason if it may not.
    async fn merge(&mut self, name: &str, wanted: &str) -> Result<Option<&'static str>, S3Error> {
        let held = if self.is_dry_run && self.existing.is_none() {
            None
        } else {
            hash_of(&self.target.setting(name).await?)
        };
        let hash = hash_of(wanted);
        let is_as_left = held.as_ref() == self.state.settings.get(name);
        if held == hash {
            // The import may have been killed before it recorded its change.
            if !is_as_left && !self.is_dry_run && !self.target.has_own_objects().await? {
                self.record(name, wanted).await?;
            }
            return Ok(None);
        }
        if !is_as_left {
            return Ok(hash.map(|_| "it was set differently here"));
        }
        if hash.as_ref() == self.state.source_settings.get(name) {
            // The node only writes the same setting in another way.
            return Ok(None);
        }
        let outcome = match self.obstacle(name, wanted, held.is_some()).await? {
            None => self.write(name, wanted).await.map(|()| None),
            Some(why) => Ok(Some(why)),
        };
        let is_refused = outcome
            .as_ref()
            .map_or_else(|error| !error.may_pass(), Option::is_some);
        if is_refused && held.is_some() && HAZARDOUS.contains(&name) {
            self.import.warn(
                self.source.name,
                &format!(
                    "the source has changed its setting {name}, so the earlier copy cannot stay"
                ),
            );
            self.write(name, "").await?;
        }
        outcome
    }

    /// Why the objects in the bucket forbid a change. `replaces` is true if the bucket has that
    /// setting.
    async fn obstacle(
        &self,
        name: &str,
        wanted: &str,
        replaces: bool,
    ) -> Result<Option<&'static str>, S3Error> {
        if is_harmless(name, wanted, replaces) {
            return Ok(None);
        }
        if self.target.has_own_objects().await? {
            return Ok(Some(HAS_OWN_OBJECTS));
        }
        let may_publish = name == "policy" || name == "publicAccessBlock" && replaces;
        if !may_publish || self.are_copies_current || self.is_dry_run {
            return Ok(None);
        }
        let page = self.target.page(&[]).await?;
        Ok((!page.versions.is_empty() || page.next.is_some()).then_some(MAY_BE_OUTDATED))
    }

    /// Replaces a setting, or removes it if the document is empty.
    async fn write(&mut self, name: &str, document: &str) -> Result<(), S3Error> {
        if self.is_dry_run {
            let text = Vec::from_iter(document.split_whitespace()).join(" ");
            let change = if text.is_empty() {
                format!("would remove {name}")
            } else {
                format!("would set {name} to {text}")
            };
            self.import.warn(self.source.name, &change);
            return Ok(());
        }
        self.target.store_setting(name, document).await?;
        self.record(name, document).await
    }

    /// Remembers that the present setting is the copy of that document.
    async fn record(&mut self, name: &str, document: &str) -> Result<(), S3Error> {
        let stored = self.target.setting(name).await?;
        for (hashes, document) in [
            (&mut self.state.settings, stored.as_str()),
            (&mut self.state.source_settings, document),
        ] {
            hashes.remove(name);
            hashes.extend(hash_of(document).map(|hash| (name.to_owned(), hash)));
        }
        self.target.store_state(&self.state).await
    }
}

/// Why a setting is not kept, given the result of its merge. Fails only with an error that may
/// pass.
fn obstacle_in(result: Result<Option<&str>, S3Error>) -> Result<Option<String>, S3Error> {
    match result {
        Ok(why) => Ok(why.map(str::to_owned)),
        Err(error) if error.may_pass() => Err(error),
        Err(error) => Ok(Some(error.text)),
    }
}

/// Whether a change can neither expose, hide, lock nor delete objects. `replaces` is true if the
/// bucket has that setting.
fn is_harmless(name: &str, wanted: &str, replaces: bool) -> bool {
    match name {
        "tagging" => true,
        "versioning" => !replaces || wanted.contains(">Enabled<"),
        "object-lock" => !replaces && !wanted.contains("<DefaultRetention>"),
        _ => wanted.is_empty() && HAZARDOUS.contains(&name),
    }
}

/// Why the user must agree before an import begins in an existing bucket. `state` is that of an
/// earlier import.
pub(super) async fn conflict(
    target: &TargetBucket<'_>,
    bucket: ExistingBucket,
    state: Option<&ImportState>,
) -> Result<Option<String>, S3Error> {
    let mut reasons = Vec::new();
    if state.is_none() && target.has_own_objects().await? {
        reasons.push("it has objects, which would be mixed with the copies");
    }
    if bucket.is_served || has_own_setting(target, state, "policy").await? {
        reasons.push("it is public or a site, which could publish the copies");
    }
    if has_own_setting(target, state, "lifecycle").await? {
        reasons.push("it has lifecycle rules, which could delete the copies");
    }
    Ok((!reasons.is_empty()).then(|| reasons.join("; ")))
}

/// Whether the bucket has that setting, and not from an import.
async fn has_own_setting(
    target: &TargetBucket<'_>,
    state: Option<&ImportState>,
    name: &str,
) -> Result<bool, S3Error> {
    let held = hash_of(&target.setting(name).await?);
    Ok(held.is_some() && held.as_ref() != state.and_then(|state| state.settings.get(name)))
}

/// A webhook that rules for events name, and that this network does not have.
async fn missing_webhook(target: &TargetBucket<'_>, document: &str) -> Option<String> {
    let parsed = parse_xml(document.as_bytes()).ok()?;
    for arn in parsed
        .descendants()
        .filter_map(|rule| text_of(rule, "Queue"))
    {
        let rule = EventRule {
            webhook: arn.to_owned(),
            ..EventRule::default()
        };
        // The admin of a single bucket may not list them. The node then judges the rules.
        let known = target
            .client
            .json::<WebhooksResponse>("/-/webhooks")
            .await
            .ok()?;
        if !known
            .webhooks
            .iter()
            .any(|webhook| webhook.name == rule.webhook_name())
        {
            return Some(rule.webhook_name().to_owned());
        }
    }
    None
}

/// Removes the elements without which the rest of a setting is still right, and notes them.
fn without_extensions(mut document: String, lacking: &mut Vec<String>) -> String {
    let mut removed = Vec::new();
    for element in parse_xml(document.as_bytes())
        .iter()
        .flat_map(|parsed| parsed.descendants())
    {
        let what = match (
            element.tag_name().name(),
            element.text().unwrap_or_default(),
        ) {
            ("Event", event) if !EventKind::is_supported(event) => format!("its events {event}"),
            (name, _) if EXCLUSIONS.contains(&name) => "its exclusions from versioning".to_owned(),
            _ => continue,
        };
        if removed
            .last()
            .is_none_or(|last: &std::ops::Range<usize>| last.end <= element.range().start)
        {
            lacking.push(what);
            removed.push(element.range());
        }
    }
    for range in removed.into_iter().rev() {
        document.replace_range(range, "");
    }
    document
}

/// A hash that does not depend on how a server orders and formats a document; `None` if it says
/// nothing.
fn hash_of(document: &str) -> Option<String> {
    let text = match serde_json::from_str(document) {
        Ok(json) => canonical_json(&json),
        Err(_) => canonical_xml(parse_xml(document.as_bytes()).ok()?.root_element()),
    };
    (!text.is_empty()).then(|| format!("{:.16}", blake3::hash(text.as_bytes()).to_string()))
}

fn canonical_xml(element: roxmltree::Node<'_, '_>) -> String {
    if element.first_element_child().is_none() {
        return element.text().unwrap_or_default().trim().to_owned();
    }
    let contents = element
        .children()
        .filter(roxmltree::Node::is_element)
        .map(|child| (child.tag_name().name(), canonical_xml(child)));
    sorted(
        contents
            .filter(|(_, content)| !content.is_empty())
            .map(|(name, content)| format!("{name}({content})")),
    )
}

fn canonical_json(value: &Value) -> String {
    if let Some(fields) = value.as_object() {
        return sorted(
            fields
                .iter()
                .map(|(name, value)| format!("{name}({})", canonical_json(value))),
        );
    }
    value.as_array().map_or_else(
        || value.to_string(),
        |members| {
            sorted(
                members
                    .iter()
                    .map(|member| format!("[{}]", canonical_json(member))),
            )
        },
    )
}

fn sorted(parts: impl Iterator<Item = String>) -> String {
    let mut parts = Vec::from_iter(parts);
    parts.sort();
    parts.concat()
}
