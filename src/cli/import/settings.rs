//! Copies the settings of a bucket, as the documents of S3's API.
//!
//! This is a three-way merge. The bucket remembers each setting as the import has left it, and the
//! import replaces a setting only while it is still that.
//!
//! The source's settings were not chosen for objects that clients have written here. So a bucket
//! with such objects gets only the settings that [`is_harmless`] allows. Nor were they chosen for
//! copies whose originals are deleted or private by now. So in a bucket with copies, a setting that
//! could publish them waits until they match the source.

use std::collections::BTreeMap;
use std::ops::Range;

use gossip_cdn_model::bucket::events::{Dialect, EventRule, is_webhook_name};
use gossip_cdn_model::object::import::ImportState;
use gossip_cdn_schema::buckets::import::ExistingBucket;
use gossip_cdn_schema::setup::webhooks::WebhooksResponse;
use roxmltree::Node;
use serde_json::Value;

use super::Import;
use super::bucket_policy::CopiedPolicy;
use super::source::{SourceBucket, is_public_acl};
use super::target::TargetBucket;
use crate::remote::{S3Error, children, parse_xml, text_of};

/// The settings that are copied. In this order the node accepts them, and the bucket is never more
/// public than the source's.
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
/// The settings that are reported as losses.
const UNSUPPORTED: [&str; 3] = ["replication", "website", "logging"];
/// MinIO's additions to versioning. Without them, a bucket keeps more versions than before.
const EXCLUSIONS: [&str; 2] = ["ExcludedPrefixes", "ExcludeFolders"];
/// The elements by which a rule for events names its target.
const EVENT_TARGETS: [&str; 3] = ["Queue", "Topic", "CloudFunction"];
/// The settings that publish or delete objects. The copy of one must not outlast its original.
const HAZARDOUS: [&str; 2] = ["policy", "lifecycle"];
/// The setting that takes the place of encryption with a key server.
const OWN_ENCRYPTION: &str = "<ServerSideEncryptionConfiguration><Rule>\
    <ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>\
    </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";
const HAS_OWN_OBJECTS: &str = "the bucket has objects that were written here";
const MAY_BE_OUTDATED: &str =
    "it could publish copies that the source has since deleted or made private";

/// The result of a merge.
pub(super) struct Merged {
    /// Descriptions of what could not be kept.
    pub(super) losses: Vec<String>,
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
    /// Whether a comparison has just found no difference between the copies and the source.
    pub(super) are_copies_current: bool,
}

impl Merge<'_> {
    /// Copies all bucket settings that may be copied, and returns descriptions of the others, the
    /// losses. Each description completes the phrase "not kept: ". Fails if a setting of the source
    /// cannot be read, or after a transient error.
    pub(super) async fn run(mut self) -> Result<Merged, S3Error> {
        let Self { source, target, .. } = self;
        let mut losses = Vec::new();
        if let Some(why) = refusal_reason(self.disable_acls().await)? {
            losses.push(format!(
                "that it ignores ACLs, because {why}. An upload with public-read can be public, \
                 until you run `gossip-cdn bucket set {} --ignore-acls true`",
                source.name
            ));
        }

        // The public access block is merged before the policy. If it is refused, the policy is left
        // out too, because it could publish more here than at the source.
        let mut lacks_access_block = false;
        let mut awaits_comparison = false;
        for name in COPIED {
            let mut document =
                without_unsupported_elements(source.setting(name).await?, &mut losses);
            if name == "policy" && !document.is_empty() {
                document = self.policy_to_copy(&document, lacks_access_block, &mut losses);
            }
            if name == "encryption" && document.contains("aws:kms") {
                losses.push("its key server: this network's key encrypts the bucket".to_owned());
                OWN_ENCRYPTION.clone_into(&mut document);
            }
            if name == "notification"
                && let Some(webhook) = missing_webhook(target, &document).await
            {
                losses.push(format!(
                    "its events; first run `gossip-cdn webhook set {webhook} URL`"
                ));
                continue;
            }
            if let Some(why) = refusal_reason(Box::pin(self.merge(name, &document)).await)? {
                losses.push(format!("its setting {name}, because {why}"));
                lacks_access_block |= name == "publicAccessBlock";
                awaits_comparison |= why == MAY_BE_OUTDATED;
            }
        }

        losses.extend(unsupported_settings(source).await?);
        Ok(Merged {
            losses,
            awaits_comparison,
        })
    }

    /// Returns what the target gets of the source's `policy`, and adds the rest to `losses`. An
    /// empty result makes the merge remove the copy of an earlier policy.
    ///
    /// `lacks_access_block` says that the target has refused the source's public access block. The
    /// target then gets no policy, which without the block could publish more than at the source.
    fn policy_to_copy(
        &self,
        policy: &str,
        lacks_access_block: bool,
        losses: &mut Vec<String>,
    ) -> String {
        let result = if lacks_access_block {
            Err("its public access block is not kept".to_owned())
        } else {
            CopiedPolicy::new(self.source, policy, self.import.allows_public_writes)
        };
        match result {
            Ok(copied) => {
                for warning in copied.warnings {
                    self.import
                        .warn_once(&format!("warning: {}", self.source.name), warning);
                }
                losses.extend(copied.losses);
                copied.document
            }
            Err(why) => {
                losses.push(format!("its policy, so that makes nothing public: {why}"));
                String::new()
            }
        }
    }

    /// Makes the target bucket ignore the ACLs of uploads if the source does. Returns the reason if
    /// that would be unsafe, and `None` if it was done or is not needed.
    async fn disable_acls(&mut self) -> Result<Option<&'static str>, S3Error> {
        // The import disables ACLs only once, so that an admin can enable them again.
        let is_done =
            self.state.has_disabled_acls || self.existing.is_some_and(|bucket| bucket.ignores_acls);
        if !self.source.ignores_acls || is_done {
            return Ok(None);
        }

        if self.target.has_own_objects().await? {
            return Ok(Some(HAS_OWN_OBJECTS));
        }
        if let Some(bucket) = self.existing
            && is_public(self.target, bucket, Some(&self.state)).await?
        {
            return Ok(Some(
                "the bucket is public here, and uploads may rely on a private ACL",
            ));
        }

        self.target.ignore_acls().await?;
        self.state.has_disabled_acls = true;
        self.target.store_state(&self.state).await?;
        let verb = if self.target.is_dry_run {
            "would ignore"
        } else {
            "ignores"
        };
        self.import.warn_once(
            self.source.name,
            &format!("{verb} the ACLs of uploads, as the source does"),
        );
        Ok(None)
    }

    /// Copies the source's `document` for the setting `name`, with a three-way merge of the
    /// source's value, the target's value, and the value that the import last wrote. Returns the
    /// reason if the setting may not be copied.
    async fn merge(&mut self, name: &str, document: &str) -> Result<Option<&'static str>, S3Error> {
        let source_hash = hash_of(document);
        // Reading a setting would create a bucket that the node's own settings name.
        let target_hash = if self.target.is_dry_run && self.existing.is_none() {
            None
        } else {
            hash_of(&self.target.setting(name).await?)
        };
        let has_changed_at_target = target_hash.as_ref() != self.state.settings.get(name);
        let has_changed_at_source = source_hash.as_ref() != self.state.source_settings.get(name);

        if target_hash == source_hash {
            // Nothing needs to be written. But an earlier run may have been killed after it wrote
            // this value and before it recorded that, so record it now.
            if has_changed_at_target && !self.target.has_own_objects().await? {
                self.record(name, document).await?;
            }
            return Ok(None);
        }
        if has_changed_at_target {
            // A client's setting stays. That is a loss only if the source has the setting too.
            return Ok(source_hash.map(|_| "it was set differently here"));
        }
        if !has_changed_at_source {
            // The hashes differ only because the node writes the same setting in another way.
            return Ok(None);
        }
        Box::pin(self.update(name, document, target_hash.is_some())).await
    }

    /// Writes a bucket setting that has changed at the source. Returns `None` if it was written,
    /// and otherwise the reason why that would be unsafe.
    ///
    /// `replaces` is true if the target has an earlier copy of the setting. If that copy cannot be
    /// updated, and publishes or deletes objects, it is removed.
    async fn update(
        &mut self,
        name: &str,
        document: &str,
        replaces: bool,
    ) -> Result<Option<&'static str>, S3Error> {
        if let Some(why) = self.obstacle(name, document, replaces).await? {
            if replaces {
                self.remove_if_hazardous(name).await?;
            }
            return Ok(Some(why));
        }

        if let Err(error) = self.write(name, document).await {
            if replaces && !error.is_transient() {
                self.remove_if_hazardous(name).await?;
            }
            return Err(error);
        }
        Ok(None)
    }

    /// Removes the outdated copy of a setting that could not be updated, if that copy would go on
    /// publishing or deleting objects.
    async fn remove_if_hazardous(&mut self, name: &str) -> Result<(), S3Error> {
        if !HAZARDOUS.contains(&name) {
            return Ok(());
        }
        self.import.warn_once(
            self.source.name,
            &format!("the source has changed its setting {name}, so the earlier copy cannot stay"),
        );
        Box::pin(self.write(name, "")).await
    }

    /// Returns why the objects in the target make it unsafe to set `name` to `document`, or `None`
    /// if it is safe. `replaces` is true if the target already has that setting.
    async fn obstacle(
        &self,
        name: &str,
        document: &str,
        replaces: bool,
    ) -> Result<Option<&'static str>, S3Error> {
        if is_harmless(name, document, replaces) {
            return Ok(None);
        }
        if self.target.has_own_objects().await? {
            return Ok(Some(HAS_OWN_OBJECTS));
        }

        // A new policy, or a changed public access block, could publish copies whose originals have
        // since been deleted or made private. So it waits until the copies are known to match.
        let may_publish = name == "policy" || (name == "publicAccessBlock" && replaces);
        if !may_publish || self.are_copies_current {
            return Ok(None);
        }
        let page = self.target.page(&[]).await?;
        let has_copies = !page.versions.is_empty() || page.next.is_some();
        Ok(has_copies.then_some(MAY_BE_OUTDATED))
    }

    /// Replaces a setting, or removes it if the document is empty. A dry run prints the change.
    async fn write(&mut self, name: &str, document: &str) -> Result<(), S3Error> {
        self.target.store_setting(name, document).await?;
        if self.target.is_dry_run {
            let one_line = Vec::from_iter(document.split_whitespace()).join(" ");
            let change = if one_line.is_empty() {
                format!("would remove {name}")
            } else {
                format!("would set {name} to {one_line}")
            };
            self.import.warn_once(self.source.name, &change);
        }
        self.record(name, document).await
    }

    /// Stores hashes of the setting `name` in the import's state: of the target's present value,
    /// and of the `source_document` that it was copied from. A later merge compares with them to
    /// see which side has changed.
    async fn record(&mut self, name: &str, source_document: &str) -> Result<(), S3Error> {
        if self.target.is_dry_run {
            return Ok(());
        }
        // If this fails, the import must stop: without the record, the next import would believe
        // that a client has written the setting. The caller goes on after a status that refuses the
        // setting, so the error's status is dropped.
        let result = self.target.setting(name).await;
        let target_document = result.map_err(|error| S3Error::other(error.text))?;
        set_hash(&mut self.state.settings, name, &target_document);
        set_hash(&mut self.state.source_settings, name, source_document);
        self.target.store_state(&self.state).await
    }
}

/// Stores the hash of `document` under `name`, or removes the entry if the document is empty.
fn set_hash(hashes: &mut BTreeMap<String, String>, name: &str, document: &str) {
    match hash_of(document) {
        Some(hash) => hashes.insert(name.to_owned(), hash),
        None => hashes.remove(name),
    };
}

/// Describes the settings of `source` that an import never copies.
async fn unsupported_settings(source: &SourceBucket<'_>) -> Result<Vec<String>, S3Error> {
    let mut losses = Vec::new();
    for name in UNSUPPORTED {
        let is_set = hash_of(&source.setting(name).await?).is_some();
        if is_set {
            losses.push(format!("its setting {name}, which is not supported"));
        }
    }
    if is_public_acl(source.setting("acl").await?.as_bytes()) {
        losses.push("its public ACL; see `gossip-cdn bucket public`".to_owned());
    }
    Ok(losses)
}

/// Turns the result of copying a setting into the reason why it was refused, or `None` if it was
/// not. A permanent error counts as a refusal. A transient error stays an error.
fn refusal_reason(result: Result<Option<&str>, S3Error>) -> Result<Option<String>, S3Error> {
    match result {
        Ok(why) => Ok(why.map(str::to_owned)),
        Err(error) if error.is_transient() => Err(error),
        Err(error) => Ok(Some(error.text)),
    }
}

/// Returns whether setting `name` to `document` can neither expose, hide, lock nor delete objects.
/// `replaces` is true if the bucket already has that setting.
fn is_harmless(name: &str, document: &str, replaces: bool) -> bool {
    match name {
        "tagging" => true,
        // Only suspending the versioning of a bucket lets writes destroy versions.
        "versioning" => !replaces || document.contains(">Enabled<"),
        // Without a default retention, turning object lock on locks nothing.
        "object-lock" => !replaces && !document.contains("<DefaultRetention>"),
        // Removing a setting that publishes or deletes objects is harmless.
        _ => document.is_empty() && HAZARDOUS.contains(&name),
    }
}

/// Returns the reasons why an import into an existing bucket needs the user's agreement, or `None`
/// if there are none. `state` is that of an earlier import into the bucket.
pub(super) async fn find_conflicts(
    target: &TargetBucket<'_>,
    bucket: ExistingBucket,
    state: Option<&ImportState>,
) -> Result<Option<String>, S3Error> {
    let mut reasons = Vec::new();
    if state.is_none() && target.has_own_objects().await? {
        reasons.push("it has objects, which would be mixed with the copies");
    }
    if is_public(target, bucket, state).await? {
        reasons.push("it is public or a site, which could publish the copies");
    }
    if has_own_setting(target, state, "lifecycle").await? {
        reasons.push("it has lifecycle rules, which could delete the copies");
    }
    Ok((!reasons.is_empty()).then(|| reasons.join("; ")))
}

/// Returns whether the target has public prefixes, a site, or a policy that no import has written.
async fn is_public(
    target: &TargetBucket<'_>,
    bucket: ExistingBucket,
    state: Option<&ImportState>,
) -> Result<bool, S3Error> {
    Ok(bucket.is_served || has_own_setting(target, state, "policy").await?)
}

/// Returns whether the target has the setting `name`, with a value that no import has written.
async fn has_own_setting(
    target: &TargetBucket<'_>,
    state: Option<&ImportState>,
    name: &str,
) -> Result<bool, S3Error> {
    let Some(hash) = hash_of(&target.setting(name).await?) else {
        return Ok(false);
    };
    let imported_hash = state.and_then(|state| state.settings.get(name));
    Ok(imported_hash != Some(&hash))
}

/// Returns the first webhook that the event rules in `document` name, and that this network does
/// not have.
async fn missing_webhook(target: &TargetBucket<'_>, document: &str) -> Option<String> {
    let parsed = parse_xml(document.as_bytes()).ok()?;
    for element in parsed.descendants() {
        let Some(arn) = text_of(element, "Queue") else {
            continue;
        };
        let name = webhook_of(arn);

        // The admin of a single bucket may not list the webhooks. The node then checks the rules
        // when they are stored.
        let listing: WebhooksResponse = target.client.json("/-/webhooks").await.ok()?;
        if !listing.webhooks.iter().any(|webhook| webhook.name == name) {
            return Some(name);
        }
    }
    None
}

/// Removes the XML elements that a node does not support, and without which the rest of a setting
/// is still correct. Adds a description of each to `losses`.
fn without_unsupported_elements(mut document: String, losses: &mut Vec<String>) -> String {
    let Ok(parsed) = parse_xml(document.as_bytes()) else {
        return document;
    };
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for element in parsed.descendants() {
        let Some(loss) = loss_if_unsupported(element) else {
            continue;
        };
        let range = element.range();
        let is_inside_previous = ranges
            .last()
            .is_some_and(|previous| range.start < previous.end);
        if !is_inside_previous {
            losses.push(loss);
            ranges.push(range);
        }
    }

    // Begin at the end, so that the other ranges stay valid.
    for range in ranges.into_iter().rev() {
        document.replace_range(range, "");
    }
    document
}

/// Returns a description of the loss if `element` is something that a node does not support: an
/// exclusion from versioning, a kind of event, or a rule for events. Returns `None` for any other
/// element.
fn loss_if_unsupported(element: Node<'_, '_>) -> Option<String> {
    let name = element.tag_name().name();
    if EXCLUSIONS.contains(&name) {
        return Some("its exclusions from versioning".to_owned());
    }
    if name == "Event" && !is_supported_event(element) {
        return Some(format!("its events {}", element.text().unwrap_or_default()));
    }

    // The element is a rule for events if it names a target.
    let mut targets = EVENT_TARGETS.into_iter();
    let arn = targets.find_map(|target| text_of(element, target))?;
    let has_supported_event = children(element, "Event").any(is_supported_event);
    let is_for_webhook = name == "QueueConfiguration" && is_webhook_name(&webhook_of(arn));
    if is_for_webhook && has_supported_event {
        return None;
    }
    Some(format!(
        "its events for {arn}; a node sends only writes, and only to webhooks"
    ))
}

/// Returns whether a node has the event that `element` names in a rule.
fn is_supported_event(element: Node<'_, '_>) -> bool {
    let arn = element.parent().and_then(|rule| text_of(rule, "Queue"));
    Dialect::of(arn.unwrap_or_default()).supports(element.text().unwrap_or_default())
}

/// Returns the name of the webhook in `arn`, or all of `arn` if it names none.
fn webhook_of(arn: &str) -> String {
    // Only a rule can parse an ARN, so build one that has nothing else.
    let rule = EventRule {
        webhook: arn.to_owned(),
        ..EventRule::default()
    };
    rule.webhook_name().to_owned()
}

/// Returns a short hash of a JSON or XML document that does not depend on how a server orders and
/// formats it. Returns `None` if the document has no content or cannot be parsed.
fn hash_of(document: &str) -> Option<String> {
    let canonical = match serde_json::from_str(document) {
        Ok(json) => canonical_json(&json),
        Err(_) => canonical_xml(parse_xml(document.as_bytes()).ok()?.root_element()),
    };
    if canonical.is_empty() {
        return None;
    }
    let hash = blake3::hash(canonical.as_bytes()).to_string();
    Some(format!("{hash:.16}"))
}

/// Returns the content of an XML element in a form that does not depend on the order of its
/// children, on white space, or on empty elements.
fn canonical_xml(element: Node<'_, '_>) -> String {
    if element.first_element_child().is_none() {
        return element.text().unwrap_or_default().trim().to_owned();
    }
    let mut items = Vec::new();
    for child in element.children().filter(Node::is_element) {
        let content = canonical_xml(child);
        if !content.is_empty() {
            items.push(format!("{}({content})", child.tag_name().name()));
        }
    }
    items.sort();
    items.concat()
}

/// Returns a JSON value in a form that does not depend on the order of fields or of array members.
fn canonical_json(value: &Value) -> String {
    let mut items: Vec<String> = match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| format!("{name}({})", canonical_json(value)))
            .collect(),
        Value::Array(members) => members
            .iter()
            .map(|member| format!("[{}]", canonical_json(member)))
            .collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            return value.to_string();
        }
    };
    items.sort();
    items.concat()
}
