//! Copies the settings of a bucket, as the documents of S3's API.
//!
//! This is a three-way merge. The bucket remembers each setting as the import has left it, and the import replaces a
//! setting only while it is still that.

use awc::http::Method;
use gossip_cdn_model::bucket::events::{EventKind, EventRule};
use gossip_cdn_model::bucket::policy::Policy;
use gossip_cdn_model::object::import::ImportState;
use gossip_cdn_schema::setup::webhooks::WebhooksResponse;
use serde_json::Value;

use super::source::{SourceBucket, is_public_acl};
use super::target::TargetBucket;
use crate::remote::{S3Error, parse_xml, text_of};

/// In an order in which the node accepts them, and in which the bucket is never more public than the source's.
const COPIED: [&str; 9] =
    ["versioning", "object-lock", "publicAccessBlock", "policy", "cors", "lifecycle", "tagging", "encryption", "notification"];
const UNSUPPORTED: [&str; 3] = ["replication", "website", "logging"];
/// MinIO's additions to versioning. Without them, a bucket keeps more versions than before.
const EXCLUSIONS: [&str; 2] = ["ExcludedPrefixes", "ExcludeFolders"];

/// Copies the settings, unless `state` is `None`, which only reads them. Returns what is not kept.
pub(super) async fn copy(
    source: &SourceBucket<'_>,
    target: &TargetBucket<'_>,
    mut state: Option<&mut ImportState>,
) -> Result<Vec<String>, S3Error> {
    let mut lacking = Vec::new();
    for name in COPIED {
        let mut wanted = without_extensions(source.setting(name).await?, &mut lacking);
        if name == "policy"
            && !wanted.is_empty()
            && let Err(why) = Policy::parse(source.name, &wanted)
        {
            // An earlier policy must not stay in its place.
            lacking.push(format!("its policy, so that makes nothing public: {why}"));
            wanted.clear();
        }
        if name == "notification"
            && let Some(webhook) = missing_webhook(target, &wanted).await
        {
            lacking.push(format!("its events; first run `gossip-cdn webhook set {webhook} URL`"));
            continue;
        }
        let Some(state) = state.as_deref_mut() else { continue };
        match merge(target, name, &wanted, state).await {
            Ok(true) => {}
            Ok(false) => lacking.push(format!("its setting {name}, because it was set differently here")),
            Err(error) if error.may_pass() => return Err(error),
            Err(error) => lacking.push(format!("its setting {name}: {}", error.text)),
        }
    }
    for name in UNSUPPORTED {
        lacking.extend(hash_of(&source.setting(name).await?).map(|_| format!("its setting {name}, which is not supported")));
    }
    if is_public_acl(source.setting("acl").await?.as_bytes()) {
        lacking.push("its public ACL; see `gossip-cdn bucket public`".to_owned());
    }
    Ok(lacking)
}

/// A webhook that rules for events name, and that this network does not have.
async fn missing_webhook(target: &TargetBucket<'_>, document: &str) -> Option<String> {
    let parsed = parse_xml(document.as_bytes()).ok()?;
    for arn in parsed.descendants().filter_map(|rule| text_of(rule, "Queue")) {
        let rule = EventRule { webhook: arn.to_owned(), ..EventRule::default() };
        // The admin of a single bucket may not list them. The node then judges the rules.
        let known = target.client.json::<WebhooksResponse>("/-/webhooks").await.ok()?;
        if !known.webhooks.iter().any(|webhook| webhook.name == rule.webhook_name()) {
            return Some(rule.webhook_name().to_owned());
        }
    }
    None
}

/// Returns false if the source has a setting that gives way to one from here.
async fn merge(target: &TargetBucket<'_>, name: &str, wanted: &str, state: &mut ImportState) -> Result<bool, S3Error> {
    let send = async |method: Method, body| target.call(|| target.request(method.clone(), "", &[(name, "")]), body).await;
    let read = async || match send(Method::GET, "").await {
        Err(error) if error.is_any(&[404]) => Ok(None),
        document => Ok::<_, S3Error>(hash_of(&document?)),
    };
    let mut held = read().await?;
    if held != hash_of(wanted) {
        if held.as_ref() != state.settings.get(name) {
            return Ok(hash_of(wanted).is_none());
        }
        send(if wanted.is_empty() { Method::DELETE } else { Method::PUT }, wanted).await?;
        held = read().await?;
    }
    if held.as_ref() != state.settings.get(name) {
        state.settings.remove(name);
        state.settings.extend(held.map(|hash| (name.to_owned(), hash)));
        target.store_state(state).await?;
    }
    Ok(true)
}

/// Removes the elements without which the rest of a setting is still right, and notes them.
fn without_extensions(mut document: String, lacking: &mut Vec<String>) -> String {
    let mut removed = Vec::new();
    for element in parse_xml(document.as_bytes()).iter().flat_map(|parsed| parsed.descendants()) {
        let what = match (element.tag_name().name(), element.text().unwrap_or_default()) {
            ("Event", event) if !EventKind::is_supported(event) => format!("its events {event}"),
            (name, _) if EXCLUSIONS.contains(&name) => "its exclusions from versioning".to_owned(),
            _ => continue,
        };
        if removed.last().is_none_or(|last: &std::ops::Range<usize>| last.end <= element.range().start) {
            lacking.push(what);
            removed.push(element.range());
        }
    }
    for range in removed.into_iter().rev() {
        document.replace_range(range, "");
    }
    document
}

/// A hash that does not depend on how a server orders and formats a document; `None` if it says nothing.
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
    let contents = element.children().filter(roxmltree::Node::is_element).map(|child| (child.tag_name().name(), canonical_xml(child)));
    sorted(contents.filter(|(_, content)| !content.is_empty()).map(|(name, content)| format!("{name}({content})")))
}

fn canonical_json(value: &Value) -> String {
    if let Some(fields) = value.as_object() {
        return sorted(fields.iter().map(|(name, value)| format!("{name}({})", canonical_json(value))));
    }
    value
        .as_array()
        .map_or_else(|| value.to_string(), |members| sorted(members.iter().map(|member| format!("[{}]", canonical_json(member)))))
}

fn sorted(parts: impl Iterator<Item = String>) -> String {
    let mut parts = Vec::from_iter(parts);
    parts.sort();
    parts.concat()
}
