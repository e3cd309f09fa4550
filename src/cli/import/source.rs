//! The server from which an import copies. The rest of the import reaches it only through this
//! type, which cannot write.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use awc::ClientResponse;
use bytes::Bytes;
use gossip_cdn_model::bucket::BucketConfig;
use gossip_cdn_model::grant::policy::{Action, Policy, Target, Truth};
use gossip_cdn_model::object::import::Imported;
use gossip_cdn_model::object::lock::{LockMode, Retention};
use gossip_cdn_model::object::version_id::ObjectVersionId;
use gossip_cdn_model::object::{Acl, Tags};
use gossip_cdn_schema::buckets::import::{
    Annotations, ComparedPage, ComparedVersion, SOURCE_HEADER,
};
use gossip_cdn_schema::headers::{IGNORES_ACLS, OWN_ACL};
use gossip_cdn_schema::time::parse_rfc3339;
use percent_encoding::percent_decode_str;
use roxmltree::Node;
use rusty_s3::Method;

use crate::client::collect;
use crate::remote::{
    Pairs, RemoteServer, S3Error, children, header, next_page, parse_xml, text_of, with_retries,
};

/// The server from which an import copies.
pub(super) struct Source {
    server: RemoteServer,
}

/// A bucket of the source, for the time of one pass.
pub(super) struct SourceBucket<'a> {
    server: &'a RemoteServer,
    pub(super) name: &'a str,
    /// Some servers cannot list versions, so the import asks for them only where there are any.
    pub(super) has_versions: bool,
    /// MinIO has no ACLs, and its listings can have the tags and the locks.
    pub(super) is_minio: bool,
    /// Whether the source is a node of another Gossip CDN network.
    pub(super) is_node: bool,
    /// Whether the ACL of an upload has no effect there.
    pub(super) ignores_acls: bool,
    /// Whether its policy or its public access block may deny what a public ACL allows.
    restricts_acls: bool,
    /// The bucket's policy; empty if a node does not support that policy.
    policy: Policy,
    /// Why some copies are less public than their originals may be.
    pub(super) lost_acls: RefCell<BTreeSet<&'static str>>,
}

/// How a server supports ACLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AclSupport {
    Full,
    /// The server is MinIO, which shows the same meaningless ACL for everything.
    Dummy,
    NotImplemented,
}

/// What the source says about the ACL of a version.
struct VersionAcl {
    /// The name of the version's own ACL, such as `public-read` or `none`, if the server sends it.
    own_name: Option<String>,
    /// Whether the grants let everybody read.
    is_public: bool,
}

/// A version in a page of the source's listing.
struct ListedVersion {
    version: ComparedVersion,
    is_latest: bool,
}

impl Source {
    pub(super) fn new(server: RemoteServer) -> Self {
        Self { server }
    }

    pub(super) fn url(&self) -> &str {
        &self.server.url
    }

    /// Lists the buckets of the source.
    pub(super) async fn bucket_names(&self) -> Result<Vec<String>, S3Error> {
        let body = self.server.read("", &[]).await?;
        let document = parse_xml(&body)?;
        let Some(list) = children(document.root_element(), "Buckets").next() else {
            return Err(S3Error::other(
                "the response is no list of buckets; give the server's URL, and name buckets with \
                 --bucket",
            ));
        };
        Ok(list
            .children()
            .filter_map(|bucket| text_of(bucket, "Name").map(str::to_owned))
            .collect())
    }

    /// Opens the bucket `name`, and finds out which kind of server has it, and how it treats
    /// versions and ACLs. Fails if the source's URL has been switched to this network.
    pub(super) async fn bucket<'a>(&'a self, name: &'a str) -> Result<SourceBucket<'a>, S3Error> {
        let head_bucket = async || {
            self.server
                .send(Method::Head, name, &[], &[], Bytes::new())
                .await
        };
        let head = with_retries(head_bucket).await?;
        // A node sends this header for a bucket that is being imported, with the URL of the source.
        // If that is the URL just asked, the answer comes from the import's own target.
        if header(&head, SOURCE_HEADER) == Some(self.url()) {
            return Err(S3Error::other(format!(
                "{} leads to this network now; give the old server's address, and --same-source",
                self.url()
            )));
        }

        // Proxies replace headers such as `Server`, so MinIO is recognized by its ACLs.
        let acl_support = self.acl_support(name).await?;
        let has_acls = acl_support == AclSupport::Full;
        let mut bucket = SourceBucket {
            server: &self.server,
            name,
            has_versions: false,
            is_minio: acl_support == AclSupport::Dummy,
            is_node: false,
            ignores_acls: !has_acls || header(&head, IGNORES_ACLS).is_some(),
            restricts_acls: false,
            policy: Policy::default(),
            lost_acls: RefCell::default(),
        };
        // The document has a status if versioning is enabled or suspended.
        bucket.has_versions = bucket.setting("versioning").await?.contains("<Status>");

        if has_acls {
            // A Gossip CDN node is recognized by its region.
            bucket.is_node = match header(&head, "x-amz-bucket-region") {
                Some(region) => region == "gossip",
                None => bucket.setting("location").await?.contains(">gossip<"),
            };
            let policy = bucket.setting("policy").await?;
            let access_block = bucket.setting("publicAccessBlock").await?;
            bucket.restricts_acls =
                policy.contains("\"Deny\"") || access_block.contains("<IgnorePublicAcls>true<");
            bucket.policy = Policy::of_bucket(name, &policy).unwrap_or_default();
        }
        Ok(bucket)
    }

    /// Finds out how the server supports ACLs, by requesting the ACL of `bucket`.
    async fn acl_support(&self, bucket: &str) -> Result<AclSupport, S3Error> {
        match self.server.read(bucket, &[("acl", "")]).await {
            Ok(acl) if is_dummy_acl(&acl) => Ok(AclSupport::Dummy),
            Ok(_) => Ok(AclSupport::Full),
            Err(error) if error.has_any_status(&[501]) => Ok(AclSupport::NotImplemented),
            // In doubt, assume that the objects have ACLs.
            Err(error) if error.has_any_status(&[404, 405]) => Ok(AclSupport::Full),
            Err(error) => Err(error),
        }
    }
}

impl SourceBucket<'_> {
    /// Returns the document of the setting `name`, or an empty string if the bucket or the server
    /// does not have that setting.
    pub(super) async fn setting(&self, name: &str) -> Result<String, S3Error> {
        let body = match self.server.read(self.name, &[(name, "")]).await {
            Ok(body) => body,
            Err(error) if error.has_any_status(&[404, 405, 501]) => return Ok(String::new()),
            Err(error) => return Err(error),
        };
        let document = String::from_utf8_lossy(&body);
        // A server may ignore a query parameter that it does not know, and list the bucket.
        if document.contains("<ListBucketResult") {
            return Ok(String::new());
        }
        Ok(document.into_owned())
    }

    /// Returns the page of the listing at `cursor`, which is empty for the first page.
    pub(super) async fn page(&self, cursor: Pairs<'_>) -> Result<ComparedPage, S3Error> {
        let operation = if self.has_versions {
            ("versions", "")
        } else {
            ("list-type", "2")
        };
        let mut query = vec![operation, ("encoding-type", "url")];
        query.extend_from_slice(cursor);

        // MinIO has an extended listing that includes tags and locks. It can be invalid XML,
        // because metadata names become element names. In that case, fall back to the standard one.
        if self.is_minio {
            let mut extended_query = query.clone();
            extended_query.push(("metadata", "true"));
            let body = self.server.read(self.name, &extended_query).await?;
            if let Ok(document) = parse_xml(&body) {
                return parse_page(document.root_element());
            }
        }

        let body = self.server.read(self.name, &query).await?;
        parse_page(parse_xml(&body)?.root_element())
    }

    /// Downloads a version or one of its parts. Fails with 404 or 412 if the version has changed
    /// since the listing.
    pub(super) async fn get(
        &self,
        version: &ComparedVersion,
        part: Option<u32>,
    ) -> Result<ClientResponse, S3Error> {
        self.request_version(Method::Get, version, part).await
    }

    /// Requests the headers of a version or one of its parts, with retries. Fails with 404 or 412
    /// if the version has changed since the listing.
    pub(super) async fn head(
        &self,
        version: &ComparedVersion,
        part: Option<u32>,
    ) -> Result<ClientResponse, S3Error> {
        with_retries(async || self.request_version(Method::Head, version, part).await).await
    }

    /// Sends one GET or HEAD for a version or one of its parts, on the condition that the version
    /// still has its listed entity tag.
    async fn request_version(
        &self,
        method: Method,
        version: &ComparedVersion,
        part: Option<u32>,
    ) -> Result<ClientResponse, S3Error> {
        let id = version.identity.id.to_string();
        let part = part.map(|number| number.to_string());
        let mut query = self.version_query(&id);
        if let Some(number) = &part {
            query.push(("partNumber", number));
        }

        let quoted_etag = version.etag.as_ref().map(|etag| format!("\"{etag}\""));
        let mut headers = vec![("x-amz-checksum-mode", "ENABLED")];
        if let Some(etag) = &quoted_etag {
            headers.push(("if-match", etag));
        }

        let path = self.path_of(version);
        self.server
            .send(method, &path, &query, &headers, Bytes::new())
            .await
    }

    fn path_of(&self, version: &ComparedVersion) -> String {
        format!("{}/{}", self.name, version.key)
    }

    /// Returns the query that selects the version `id`. It is empty in a bucket without versions.
    fn version_query<'a>(&self, id: &'a str) -> Vec<(&'a str, &'a str)> {
        if self.has_versions {
            vec![("versionId", id)]
        } else {
            Vec::new()
        }
    }

    /// Returns the tags and the locks of `version`. `response` is the source's response to a GET or
    /// HEAD of that version.
    pub(super) async fn annotations(
        &self,
        version: &ComparedVersion,
        response: &ClientResponse,
    ) -> Result<Annotations, S3Error> {
        let has_tags = header(response, "x-amz-tagging-count").is_some_and(|count| count != "0");
        let tags = if has_tags {
            self.read_tags(version).await?
        } else {
            Tags::default()
        };
        parse_annotations(tags, |name| header(response, name))
    }

    /// Requests the tags of `version`.
    async fn read_tags(&self, version: &ComparedVersion) -> Result<Tags, S3Error> {
        let id = version.identity.id.to_string();
        let mut query = self.version_query(&id);
        query.push(("tagging", ""));
        let body = self.server.read(&self.path_of(version), &query).await?;

        let mut tags = BTreeMap::new();
        for element in parse_xml(&body)?.descendants() {
            if let Some(key) = text_of(element, "Key") {
                let value = text_of(element, "Value").unwrap_or_default();
                tags.insert(key.to_owned(), value.to_owned());
            }
        }
        Ok(Tags(tags))
    }

    /// Returns the ACL that a copy of `version` needs, or `None` if the copy should follow its
    /// bucket. In doubt, the copy is not public, and the reason is added to `lost_acls`.
    pub(super) async fn acl(&self, version: &ComparedVersion) -> Result<Option<Acl>, S3Error> {
        // If the source ignores ACLs, the copy needs none. The exception is a source that is a
        // Gossip CDN node: it ignores only the ACLs of new uploads, and older objects keep theirs.
        if self.ignores_acls && !self.is_node {
            return Ok(None);
        }
        // The ACL for the copy of a private version. Only at a Gossip CDN node does a private ACL
        // override the bucket's policy. At other servers, a private object follows its bucket.
        let private_acl = self.is_node.then_some(Acl::Private);

        let acl = match with_retries(async || self.read_acl(version).await).await {
            Ok(acl) => acl,
            Err(error) if error.is_transient() => return Err(error),
            // The server does not support ACLs.
            Err(error) if error.has_any_status(&[405, 501]) && !self.is_node => return Ok(None),
            Err(_) => {
                self.lost_acls
                    .borrow_mut()
                    .insert("some ACLs, because the source does not show them");
                return Ok(private_acl);
            }
        };

        if acl.is_public {
            Ok(self.acl_for_public_version(&version.key, &acl))
        } else if acl.own_name.as_deref() == Some("none") {
            // A node says so if the version has no ACL of its own.
            Ok(None)
        } else {
            Ok(private_acl)
        }
    }

    /// Returns the ACL for the copy of a version that the source shows as readable by everybody:
    /// `PublicRead`, or `None` if that could make the copy more public than the original.
    ///
    /// With `None`, the reason is added to `lost_acls` for the final report, unless the bucket's
    /// policy makes `key` public anyway.
    fn acl_for_public_version(&self, key: &str, acl: &VersionAcl) -> Option<Acl> {
        // A source that is a Gossip CDN node also shows a public grant for an object that has no
        // such ACL of its own, but lies in a public folder.
        let follows_bucket = self.is_node && acl.own_name.as_deref() != Some("public-read");
        let loss = if follows_bucket {
            "its public folders; see `gossip-cdn bucket public`"
        } else if self.restricts_acls {
            "public ACLs, because its policy or its public access block restricts them"
        } else {
            return Some(Acl::PublicRead);
        };

        let config = BucketConfig {
            policy: Some(self.policy.clone()),
            ..BucketConfig::default()
        };
        let object = Target::Object(self.name, key);
        if config.allows_everybody(Action::GetObject, object, None) != Truth::Yes {
            self.lost_acls.borrow_mut().insert(loss);
        }
        None
    }

    /// Requests the ACL of `version`, without retries.
    async fn read_acl(&self, version: &ComparedVersion) -> Result<VersionAcl, S3Error> {
        let id = version.identity.id.to_string();
        let mut query = self.version_query(&id);
        query.push(("acl", ""));
        let path = self.path_of(version);
        let response = self
            .server
            .send(Method::Get, &path, &query, &[], Bytes::new())
            .await?;

        let own_name = header(&response, OWN_ACL).map(str::to_owned);
        let is_public = is_public_acl(&collect(response).await?);
        Ok(VersionAcl {
            own_name,
            is_public,
        })
    }
}

/// Returns whether `xml` is the fixed ACL with which MinIO, which has no ACLs, answers every
/// request for one. That ACL names neither an owner nor a grantee.
fn is_dummy_acl(xml: &[u8]) -> bool {
    let Ok(document) = parse_xml(xml) else {
        return false;
    };
    let names_somebody = document
        .descendants()
        .any(|element| text_of(element, "ID").is_some() || text_of(element, "URI").is_some());
    document.root_element().has_tag_name("AccessControlPolicy") && !names_somebody
}

/// Returns whether the ACL in `xml` lets everybody read.
pub(super) fn is_public_acl(xml: &[u8]) -> bool {
    parse_xml(xml).is_ok_and(|document| document.descendants().any(is_public_grant))
}

/// Returns whether an element of an ACL is a grant that lets everybody read.
fn is_public_grant(grant: Node<'_, '_>) -> bool {
    let allows_reading = matches!(text_of(grant, "Permission"), Some("READ" | "FULL_CONTROL"));
    let is_for_everybody = grant
        .children()
        .filter_map(|grantee| text_of(grantee, "URI"))
        .any(|uri| uri.ends_with("/AllUsers"));
    allows_reading && is_for_everybody
}

/// Combines `tags` with the retention and the legal hold in the headers of a version. `header`
/// returns the value of a header by its name.
fn parse_annotations<'a>(
    tags: Tags,
    header: impl Fn(&str) -> Option<&'a str>,
) -> Result<Annotations, S3Error> {
    let retention = match header("x-amz-object-lock-mode") {
        None | Some("") => None,
        Some(mode) => {
            let retention = parse_retention(mode, header("x-amz-object-lock-retain-until-date"))
                .ok_or_else(|| S3Error::other("a retention cannot be read"))?;
            Some(retention)
        }
    };
    let legal_hold =
        header("x-amz-object-lock-legal-hold").map(|status| status.eq_ignore_ascii_case("ON"));
    Ok(Annotations {
        tags,
        retention,
        legal_hold,
    })
}

/// Parses the mode and the end of a retention. The end may have any offset from UTC.
fn parse_retention(mode: &str, until: Option<&str>) -> Option<Retention> {
    Some(Retention {
        mode: LockMode::named(&mode.to_ascii_uppercase())?,
        until: parse_rfc3339(&in_utc(until?))?,
    })
}

/// Converts a time in RFC 3339 to UTC. Any text that the library cannot read is returned unchanged.
/// That is an invalid time, or one on the last day of the year 9999, which often means "for ever".
pub(super) fn in_utc(time: &str) -> String {
    match time.parse::<jiff::Timestamp>() {
        Ok(timestamp) => timestamp.to_string(),
        Err(_) => time.to_owned(),
    }
}

/// Parses a response to ListObjectsV2 or ListObjectVersions. Sorts the versions by key, the newest
/// of each key first.
fn parse_page(root: Node<'_, '_>) -> Result<ComparedPage, S3Error> {
    let is_url_encoded = text_of(root, "EncodingType") == Some("url");
    let mut listed = Vec::new();
    for entry in root.children() {
        if !matches!(
            entry.tag_name().name(),
            "Contents" | "Version" | "DeleteMarker"
        ) {
            continue;
        }
        let key = text_of(entry, "Key").ok_or_else(malformed_listing)?;
        listed.push(ListedVersion {
            version: parse_entry(entry, decode_key(key, is_url_encoded))?,
            is_latest: text_of(entry, "IsLatest") == Some("true"),
        });
    }

    // Some servers list all delete markers after all versions.
    listed.sort_by(|left, right| {
        let by_key = left.version.key.cmp(&right.version.key);
        by_key.then_with(|| right.recency().cmp(&left.recency()))
    });
    Ok(ComparedPage {
        versions: listed.into_iter().map(|entry| entry.version).collect(),
        next: parse_cursor(root, is_url_encoded)?,
    })
}

impl ListedVersion {
    /// Returns a sort key that is greater for a newer version of the same object.
    fn recency(&self) -> impl Ord {
        let Imported { id, date } = self.version.identity;
        // Dates may be equal. But if the source is a Gossip CDN node, its version ids are
        // timestamps, which break the tie.
        let stamp = matches!(id, ObjectVersionId::Stamp(_)).then_some(id);
        (self.is_latest, date, stamp)
    }
}

/// Returns the query parameters that request the page after the page `root`, or `None` if that is
/// the last page.
fn parse_cursor(
    root: Node<'_, '_>,
    is_url_encoded: bool,
) -> Result<Option<BTreeMap<String, String>>, S3Error> {
    let mut cursor = BTreeMap::new();
    if let Some(token) = text_of(root, "NextContinuationToken") {
        cursor.insert("continuation-token".to_owned(), token.to_owned());
    }
    if let Some(key) = text_of(root, "NextKeyMarker") {
        cursor.insert("key-marker".to_owned(), decode_key(key, is_url_encoded));
    }
    if let Some(id) = text_of(root, "NextVersionIdMarker") {
        cursor.insert("version-id-marker".to_owned(), id.to_owned());
    }
    next_page(root, Some(cursor).filter(|cursor| !cursor.is_empty()))
}

/// Decodes a key in a listing. S3's URL encoding writes a space as `+`.
fn decode_key(key: &str, is_url_encoded: bool) -> String {
    if !is_url_encoded {
        return key.to_owned();
    }
    percent_decode_str(&key.replace('+', " "))
        .decode_utf8_lossy()
        .into_owned()
}

fn malformed_listing() -> S3Error {
    S3Error::other("the listing of the source cannot be read")
}

/// Parses one version or delete marker in a listing. `key` is its decoded key.
fn parse_entry(entry: Node<'_, '_>, key: String) -> Result<ComparedVersion, S3Error> {
    let unusable = |field| {
        S3Error::other(format!(
            "the source lists {key} with {field} that cannot be kept"
        ))
    };
    let id = text_of(entry, "VersionId")
        .unwrap_or("null")
        .parse()
        .map_err(|_| unusable("a version id"))?;
    let date = text_of(entry, "LastModified")
        .and_then(parse_rfc3339)
        .ok_or_else(|| unusable("a date"))?;
    let mut version = ComparedVersion {
        key: key.clone(),
        identity: Imported { id, date },
        etag: None,
        size: 0,
        annotations: None,
        acl: None,
        is_by_client: false,
    };
    if entry.tag_name().name() == "DeleteMarker" {
        return Ok(version);
    }

    let etag = text_of(entry, "ETag").unwrap_or_default();
    version.etag = Some(etag.trim_matches('"').to_owned());
    version.size = text_of(entry, "Size")
        .and_then(|size| size.parse().ok())
        .ok_or_else(|| unusable("a size"))?;

    // MinIO's extended listing also has the tags and the headers of the version.
    if let Some(metadata) = children(entry, "UserMetadata").next() {
        let encoded_tags = text_of(entry, "UserTags").unwrap_or_default();
        let tags = form_urlencoded::parse(encoded_tags.as_bytes())
            .into_owned()
            .collect();
        version.annotations = Some(parse_annotations(Tags(tags), |name| {
            text_of(metadata, name)
        })?);
    }
    Ok(version)
}
