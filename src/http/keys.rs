//! The paths of keys.
//!
//! | path | bucket |
//! |---|---|
//! | `/BUCKET/KEY` | one of this node's owner, unless a route has its name |
//! | `/-/buckets/BUCKET/KEY` | any one of this node's owner |
//! | `/~OWNER/BUCKET/KEY` | one of that owner |
//!
//! The node reads a path once, so the check of rights and the route cannot understand it differently.

use actix_web::HttpRequest;
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::object::{BadObject, is_bucket_name};
use gossip_cdn_protocol::owner::OwnerId;
use percent_encoding::{AsciiSet, percent_decode_str, utf8_percent_encode};

use super::Context;
use super::errors::Fault;
use super::links::SEGMENT;

/// The first segments of routes. This list does not grow, because new routes begin with `/-/`.
const ROUTES: [&str; 17] = [
    "blobs",
    "events",
    "gossip",
    "healthz",
    "invitations",
    "key",
    "members",
    "messages",
    "metrics",
    "network",
    "openapi.json",
    "owners",
    "readyz",
    "scrub",
    "shares",
    "status",
    "tokens",
];
/// The characters of a key that a path escapes.
const ESCAPED: &AsciiSet = &SEGMENT.remove(b'/');

/// The key or folder that a request names.
#[derive(Debug, Clone)]
pub(super) struct KeyPath {
    pub(super) owner: OwnerId,
    pub(super) bucket: String,
    /// That of a folder is empty or ends in a slash.
    pub(super) key: String,
}

impl KeyPath {
    /// Takes a key as a path has it.
    pub(super) fn new(owner: OwnerId, bucket: &str, escaped: &str) -> Result<Self, Fault> {
        let not_text = |_| Fault::Bad("bad-path", "A key must be text in UTF-8.".to_owned());
        let key = percent_decode_str(escaped).decode_utf8().map_err(not_text)?.into_owned();
        Ok(Self { owner, bucket: bucket_name(bucket)?.to_owned(), key })
    }

    /// Reads the path of a request; `None` if it leads into no bucket.
    pub(super) async fn of(request: &HttpRequest, context: &Context) -> Result<Option<Self>, Fault> {
        let Some((owner, bucket, key)) = split(request.path()) else { return Ok(None) };
        let owner = match owner {
            Some(name) => owner_named(context, name.to_owned()).await?,
            None => context.buckets.owner,
        };
        Self::new(owner, bucket, key).map(Some)
    }

    /// Another key of the same bucket.
    pub(super) fn with_key(&self, key: String) -> Self {
        Self { owner: self.owner, bucket: self.bucket.clone(), key }
    }

    pub(super) fn id(&self) -> BlobId {
        BlobId::of_key(self.owner, &self.bucket, &self.key)
    }
}

/// The owner's name, the bucket and the escaped key in a path.
pub(crate) fn split(path: &str) -> Option<(Option<&str>, &str, &str)> {
    if let Some(rest) = path.strip_prefix("/-/buckets/") {
        return rest.split_once('/').map(|(bucket, key)| (None, bucket, key));
    }
    let (owner, rest) = match ["/~", "/%7E", "/%7e"].iter().find_map(|tilde| path.strip_prefix(tilde)) {
        Some(rest) => rest.split_once('/').map(|(owner, rest)| (Some(owner), rest))?,
        None => (None, path.strip_prefix('/')?),
    };
    let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
    ((owner.is_some() || !ROUTES.contains(&bucket)) && is_bucket_name(bucket)).then_some((owner, bucket, key))
}

async fn owner_named(context: &Context, name: String) -> Result<OwnerId, Fault> {
    let found = context.driver.look(move |node, _| {
        let mut members = node.membership().others().map(|(member, _)| member).chain([node.membership().me()]);
        members.find(|member| !member.is_expelled() && member.owner_name() == Some(&name)).map(|member| member.owner())
    });
    found.await?.ok_or(Fault::UnknownPath)
}

/// Refuses a name that no bucket can have.
pub(super) fn bucket_name(name: &str) -> Result<&str, Fault> {
    if is_bucket_name(name) { Ok(name) } else { Err(Fault::Bad("bad-bucket", format!("Choose another name: {}.", BadObject::Bucket))) }
}

/// Whether a key is that of a folder.
pub(crate) fn is_folder(key: &str) -> bool {
    key.is_empty() || key.ends_with('/')
}

/// The last segment of a key.
pub(crate) fn base_name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// A key as a path has it.
pub(crate) fn escaped(key: &str) -> String {
    utf8_percent_encode(key, ESCAPED).to_string()
}

/// The shortest path of a key at the nodes of its owner.
pub(crate) fn path_of(bucket: &str, key: &str) -> String {
    format!("{}/{bucket}/{}", if ROUTES.contains(&bucket) { "/-/buckets" } else { "" }, escaped(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_leads_back_to_its_key() {
        for (bucket, key) in [("assets", "css/a b+c%2F?#é"), ("blobs", "/a//b"), ("status", "")] {
            let path = path_of(bucket, key);
            let (_, name, escaped) = split(&path).unwrap();
            let found = KeyPath::new(OwnerId::FOUNDER, name, escaped).unwrap();
            assert_eq!((found.bucket.as_str(), found.key.as_str()), (bucket, key));
        }
        assert_eq!(split("/%7Eada/blobs/a"), Some((Some("ada"), "blobs", "a")));
        for route in ["/", "/blobs/a", "/%62lobs/a", "/gossip/a", "/-/assets/a", "/-/buckets/abc", "/~a.txt"] {
            assert_eq!(split(route), None, "{route}");
        }
    }
}
