//! The server from which an import copies. The rest of the import reaches it only through this
//! type, which cannot write.

use std::cell::RefCell;
use std::collections::BTreeSet;

use awc::ClientResponse;
use bytes::Bytes;
use gossip_cdn_model::bucket::policy::{Policy, matches_any};
use gossip_cdn_model::object::archive::ObjectVersionId;
use gossip_cdn_model::object::import::Imported;
use gossip_cdn_model::object::lock::{LockMode, Retention};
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
    Pairs, RemoteServer, S3Error, children, header, parse_xml, text_of, with_retries,
};

pub(super) struct Source(RemoteServer);

/// A bucket of the source, for the time of one pass.
pub(super) struct SourceBucket<'a> {
    server: &'a RemoteServer,
    pub(super) name: &'a str,
    /// Some servers cannot list versions, so the import asks for them only where there are any.
    pub(super) has_versions: bool,
    /// MinIO has no ACLs, and its listings can have the tags and the locks.
    is_minio: bool,
    /// Whether its server is a node of another network.
    pub(super) is_node: bool,
    /// Whether the ACL of an upload has no effect there.
    pub(super) ignores_acls: bool,
    /// Whether its policy or its public access block may deny what a public ACL allows.
    restricts_acls: bool,
    /// Its policy; empty unless a node can follow it.
    policy: Policy,
    /// Why some copies are less public than their originals may be.
    pub(super) lost_acls: RefCell<BTreeSet<&'static str>>,
}

impl Source {
    pub(super) fn new(server: RemoteServer) -> Self {
        Self(server)
    }

    pub(super) fn url(&self) -> &str {
        &self.0.url
    }

    pub(super) async fn bucket_names(&self) -> Result<Vec<String>, S3Error> {
        let body = self.0.read("", &[]).await?;
        let document = parse_xml(&body)?;
        let list = children(document.root_element(), "Buckets").next();
        let list = list.ok_or_else(|| {
            S3Error::other(
                "the response is no list of buckets; give the server's URL, and name buckets with \
                 --bucket",
            )
        })?;
        Ok(list
            .children()
            .filter_map(|bucket| text_of(bucket, "Name").map(str::to_owned))
            .collect())
    }

    pub(super) async fn bucket<'a>(&'a self, name: &'a str) -> Result<SourceBucket<'a>, S3Error> {
        let head = with_retries(async || {
            self.0
                .send(Method::Head, name, &[], &[], Bytes::new())
                .await
        })
        .await?;
        if header(&head, SOURCE_HEADER) == Some(self.url()) {
            return Err(S3Error::other(format!(
                "{} leads to this network now; give the old server's address, and --same-source",
                self.url()
            )));
        }
        // Proxies replace headers such as `Server`, so the kind of server is known by its
        // documents.
        let (is_minio, has_acls) = match self.0.read(name, &[("acl", "")]).await {
            Ok(acl) => (is_dummy_acl(&acl), !is_dummy_acl(&acl)),
            Err(error) if error.is_any(&[501]) => (false, false),
            Err(error) if error.is_any(&[404, 405]) => (false, true),
            Err(error) => return Err(error),
        };
        let mut bucket = SourceBucket {
            server: &self.0,
            name,
            has_versions: false,
            is_minio,
            is_node: false,
            ignores_acls: !has_acls || header(&head, IGNORES_ACLS).is_some(),
            restricts_acls: false,
            policy: Policy::default(),
            lost_acls: RefCell::default(),
        };
        bucket.has_versions = bucket.setting("versioning").await?.contains("<Status>");
        if has_acls {
            bucket.is_node = match header(&head, "x-amz-bucket-region") {
                Some(region) => region == "gossip",
                None => bucket.setting("location").await?.contains(">gossip<"),
            };
            let policy = bucket.setting("policy").await?;
            let block = bucket.setting("publicAccessBlock").await?;
            bucket.restricts_acls =
                policy.contains("\"Deny\"") || block.contains("<IgnorePublicAcls>true<");
            bucket.policy = Policy::parse(name, &policy).unwrap_or_default();
        }
        Ok(bucket)
    }
}

impl SourceBucket<'_> {
    /// The document of a setting. It is empty if the bucket or the server does not have it.
    pub(super) async fn setting(&self, name: &str) -> Result<String, S3Error> {
        match self.server.read(self.name, &[(name, "")]).await {
            Err(error) if error.is_any(&[404, 405, 501]) => Ok(String::new()),
            // A server may ignore a word that it does not know, and list the bucket.
            body => Ok(Some(String::from_utf8_lossy(&body?).into_owned())
                .filter(|text| !text.contains("<ListBucketResult"))
                .unwrap_or_default()),
        }
    }

    /// The page of the listing that has these further parameters.
    pub(super) async fn page(&self, cursor: Pairs<'_>) -> Result<ComparedPage, S3Error> {
        let kind = if self.has_versions {
            ("versions", "")
        } else {
            ("list-type", "2")
        };
        let query = [&[kind, ("encoding-type", "url")], cursor].concat();
        if self.is_minio {
            // MinIO uses the names of metadata as names of elements, even those that XML does not
            // allow.
            if let Ok(document) = parse_xml(
                &self
                    .server
                    .read(self.name, &[&query[..], &[("metadata", "true")]].concat())
                    .await?,
            ) {
                return parse_page(document.root_element());
            }
        }
        let body = self.server.read(self.name, &query).await?;
        parse_page(parse_xml(&body)?.root_element())
    }

    /// Downloads a version or one of its parts. Fails with 404 or 412 if it has changed since the
    /// listing.
    pub(super) async fn get(
        &self,
        version: &ComparedVersion,
        part: Option<u32>,
    ) -> Result<ClientResponse, S3Error> {
        self.read(Method::Get, version, part).await
    }

    /// The same without the body.
    pub(super) async fn head(
        &self,
        version: &ComparedVersion,
        part: Option<u32>,
    ) -> Result<ClientResponse, S3Error> {
        with_retries(async || self.read(Method::Head, version, part).await).await
    }

    async fn read(
        &self,
        method: Method,
        version: &ComparedVersion,
        part: Option<u32>,
    ) -> Result<ClientResponse, S3Error> {
        let id = version.identity.id.to_string();
        let part = part.map(|number| number.to_string());
        let query = Vec::from_iter(
            self.naming(&id)
                .into_iter()
                .chain(part.as_deref().map(|number| ("partNumber", number))),
        );
        let tag = version.etag.as_ref().map(|etag| format!("\"{etag}\""));
        let headers = Vec::from_iter(
            tag.as_deref()
                .map(|tag| ("if-match", tag))
                .into_iter()
                .chain([("x-amz-checksum-mode", "ENABLED")]),
        );
        self.server
            .send(
                method,
                &format!("{}/{}", self.name, version.key),
                &query,
                &headers,
                Bytes::new(),
            )
            .await
    }

    fn naming<'a>(&self, id: &'a str) -> Option<(&'a str, &'a str)> {
        self.has_versions.then_some(("versionId", id))
    }

    async fn subresource(&self, version: &ComparedVersion, name: &str) -> Result<Bytes, S3Error> {
        let id = version.identity.id.to_string();
        self.server
            .read(
                &format!("{}/{}", self.name, version.key),
                &Vec::from_iter(self.naming(&id).into_iter().chain([(name, "")])),
            )
            .await
    }

    /// The tags and the locks of a version, given the response to a download of it.
    pub(super) async fn annotations(
        &self,
        version: &ComparedVersion,
        response: &ClientResponse,
    ) -> Result<Annotations, S3Error> {
        let mut tags = Tags::default();
        if header(response, "x-amz-tagging-count").is_some_and(|count| count != "0") {
            for tag in parse_xml(&self.subresource(version, "tagging").await?)?.descendants() {
                tags.0.extend(text_of(tag, "Key").map(|key| {
                    (
                        key.to_owned(),
                        text_of(tag, "Value").unwrap_or_default().to_owned(),
                    )
                }));
            }
        }
        with_locks(tags, |name| header(response, name))
    }

    /// The ACL that a copy of the version needs. In doubt, the copy is not public.
    pub(super) async fn acl(&self, version: &ComparedVersion) -> Result<Option<Acl>, S3Error> {
        if self.ignores_acls && !self.is_node {
            return Ok(None);
        }
        // Only at a node does a private ACL override the bucket's policy.
        let closed = self.is_node.then_some(Acl::Private);
        let (own, is_public) = match with_retries(async || self.read_acl(version).await).await {
            Ok(answer) => answer,
            Err(error) if error.may_pass() => return Err(error),
            Err(error) if error.is_any(&[405, 501]) && !self.is_node => return Ok(None),
            Err(_) => {
                self.lost_acls
                    .borrow_mut()
                    .insert("some ACLs, because the source does not show them");
                return Ok(closed);
            }
        };
        if !is_public {
            return Ok(if own.as_deref() == Some("none") {
                None
            } else {
                closed
            });
        }
        // A node also shows a public grant for an object that only follows its bucket.
        let follows_bucket = self.is_node && own.as_deref() != Some("public-read");
        if !follows_bucket && !self.restricts_acls {
            return Ok(Some(Acl::PublicRead));
        }
        if !matches_any(&self.policy.read, &version.key) {
            self.lost_acls.borrow_mut().insert(if follows_bucket {
                "its public folders; see `gossip-cdn bucket public`"
            } else {
                "public ACLs, because its policy or its public access block restricts them"
            });
        }
        Ok(None)
    }

    /// The version's own ACL if the server names it, and whether the grants let everybody read.
    async fn read_acl(&self, version: &ComparedVersion) -> Result<(Option<String>, bool), S3Error> {
        let id = version.identity.id.to_string();
        let query = Vec::from_iter(self.naming(&id).into_iter().chain([("acl", "")]));
        let response = self
            .server
            .send(
                Method::Get,
                &format!("{}/{}", self.name, version.key),
                &query,
                &[],
                Bytes::new(),
            )
            .await?;
        let own = header(&response, OWN_ACL).map(str::to_owned);
        Ok((own, is_public_acl(&collect(response).await?)))
    }
}

/// Whether this is the ACL that MinIO shows for everything. It names neither an owner nor a
/// grantee.
fn is_dummy_acl(xml: &[u8]) -> bool {
    let Ok(document) = parse_xml(xml) else {
        return false;
    };
    let names_somebody =
        |element: Node<'_, '_>| text_of(element, "ID").or(text_of(element, "URI")).is_some();
    document.root_element().has_tag_name("AccessControlPolicy")
        && !document.descendants().any(names_somebody)
}

/// Whether an ACL lets everybody read.
pub(super) fn is_public_acl(xml: &[u8]) -> bool {
    let is_public = |grant: Node<'_, '_>| {
        matches!(text_of(grant, "Permission"), Some("READ" | "FULL_CONTROL"))
            && grant.children().any(|grantee| {
                text_of(grantee, "URI").is_some_and(|uri| uri.ends_with("/AllUsers"))
            })
    };
    parse_xml(xml).is_ok_and(|document| document.descendants().any(is_public))
}

/// Adds the locks in the headers of a version to its tags.
fn with_locks<'a>(
    tags: Tags,
    header: impl Fn(&str) -> Option<&'a str>,
) -> Result<Annotations, S3Error> {
    let parse = |mode: &str| {
        let until = header("x-amz-object-lock-retain-until-date")?
            .parse::<jiff::Timestamp>()
            .ok()?;
        Some(Retention {
            mode: LockMode::named(&mode.to_ascii_uppercase())?,
            until: parse_rfc3339(&until.to_string())?,
        })
    };
    let mode = header("x-amz-object-lock-mode").filter(|mode| !mode.is_empty());
    let retention = mode
        .map(|mode| parse(mode).ok_or_else(|| S3Error::other("a retention cannot be read")))
        .transpose()?;
    Ok(Annotations {
        tags,
        retention,
        legal_hold: header("x-amz-object-lock-legal-hold")
            .map(|status| status.eq_ignore_ascii_case("ON")),
    })
}

fn parse_page(root: Node<'_, '_>) -> Result<ComparedPage, S3Error> {
    let malformed = || S3Error::other("the listing of the source cannot be read");
    let is_encoded = text_of(root, "EncodingType") == Some("url");
    let decode = |text: &str| {
        if is_encoded {
            percent_decode_str(&text.replace('+', " "))
                .decode_utf8_lossy()
                .into_owned()
        } else {
            text.to_owned()
        }
    };
    let mut versions = Vec::new();
    for entry in root
        .children()
        .filter(|entry| ["Contents", "Version", "DeleteMarker"].contains(&entry.tag_name().name()))
    {
        let version = parse_entry(entry, decode(text_of(entry, "Key").ok_or_else(malformed)?))?;
        versions.push((text_of(entry, "IsLatest") == Some("true"), version));
    }
    // Some servers list all delete markers after all versions. The ids of a node tell the order
    // within a second.
    let age = |(is_latest, version): &(bool, ComparedVersion)| {
        let Imported { id, date } = version.identity;
        (
            *is_latest,
            date,
            matches!(id, ObjectVersionId::Stamp(_)).then_some(id),
        )
    };
    versions.sort_by(|one, other| {
        one.1
            .key
            .cmp(&other.1.key)
            .then_with(|| age(other).cmp(&age(one)))
    });
    let cursor = [
        (
            "continuation-token",
            text_of(root, "NextContinuationToken").map(str::to_owned),
        ),
        ("key-marker", text_of(root, "NextKeyMarker").map(decode)),
        (
            "version-id-marker",
            text_of(root, "NextVersionIdMarker").map(str::to_owned),
        ),
    ];
    let next = match text_of(root, "IsTruncated") {
        Some("false") => None,
        Some("true") if cursor.iter().any(|(_, value)| value.is_some()) => Some(
            cursor
                .into_iter()
                .filter_map(|(name, value)| Some((name.to_owned(), value?)))
                .collect(),
        ),
        _ => return Err(malformed()),
    };
    Ok(ComparedPage {
        versions: versions.into_iter().map(|(_, version)| version).collect(),
        next,
    })
}

fn parse_entry(entry: Node<'_, '_>, key: String) -> Result<ComparedVersion, S3Error> {
    let unusable = |what| {
        S3Error::other(format!(
            "the source lists {key} with {what} that cannot be kept"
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
    if entry.tag_name().name() != "DeleteMarker" {
        version.etag = Some(
            text_of(entry, "ETag")
                .unwrap_or_default()
                .trim_matches('"')
                .to_owned(),
        );
        version.size = text_of(entry, "Size")
            .and_then(|size| size.parse().ok())
            .ok_or_else(|| unusable("a size"))?;
        if let Some(metadata) = children(entry, "UserMetadata").next() {
            let tags =
                form_urlencoded::parse(text_of(entry, "UserTags").unwrap_or_default().as_bytes())
                    .into_owned()
                    .collect();
            version.annotations = Some(with_locks(Tags(tags), |name| text_of(metadata, name))?);
        }
    }
    Ok(version)
}
