//! The bucket into which an import writes, through the S3 API of a node.

use awc::http::Method;
use awc::{ClientRequest, ClientResponse, SendClientRequest};
use gossip_cdn_model::object::Tags;
use gossip_cdn_model::object::import::{ImportState, Insertion};
use gossip_cdn_model::object::lock::Retention;
use gossip_cdn_schema::buckets::import::{
    Annotations, ComparedPage, ComparedVersion, IMPORT_HEADER, ImportHeader,
};
use gossip_cdn_schema::headers::OWN_ACL;
use gossip_cdn_schema::time::rfc3339;
use serde_json::json;

use crate::client::{Client, collect, with_query};
use crate::remote::{Pairs, S3Error, escaped_path, success, with_retries};

pub(super) struct TargetBucket<'a> {
    pub(super) client: &'a Client,
    pub(super) name: &'a str,
}

impl TargetBucket<'_> {
    /// An S3 request for a key, or for the bucket if that is empty.
    pub(super) fn request(&self, method: Method, key: &str, query: Pairs<'_>) -> ClientRequest {
        // This header is one of those by which a node knows an S3 client.
        self.client
            .write(
                method,
                &target(&format!("/{}/{}", self.name, escaped_path(key)), query),
            )
            .insert_header(("x-amz-user-agent", "import"))
    }

    /// The same for the write that adds that version.
    pub(super) fn adding(
        &self,
        method: Method,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
        query: Pairs<'_>,
    ) -> ClientRequest {
        let header = ImportHeader {
            imported: Some(version.identity),
            etag: version.etag.clone(),
            insertion,
        };
        self.request(method, &version.key, query)
            .insert_header((IMPORT_HEADER, json!(header).to_string()))
    }

    /// The same for a write that changes or removes that version. The source has allowed it, so
    /// governance mode is bypassed.
    fn changing(
        &self,
        method: Method,
        version: &ComparedVersion,
        subresource: Option<&str>,
    ) -> ClientRequest {
        let id = version.identity.id.to_string();
        let query = Vec::from_iter(
            subresource
                .map(|name| (name, ""))
                .into_iter()
                .chain([("versionId", id.as_str())]),
        );
        let request = self
            .request(method, &version.key, &query)
            .insert_header((IMPORT_HEADER, "{}"));
        let meets_retention = matches!(subresource, None | Some("retention"));
        if meets_retention {
            request.insert_header(("x-amz-bypass-governance-retention", "true"))
        } else {
            request
        }
    }

    /// Waits for the success of a request with a body of that size.
    pub(super) async fn success(
        &self,
        size: u64,
        sent: SendClientRequest,
    ) -> Result<ClientResponse, S3Error> {
        success("the node", size, sent).await
    }

    /// Sends a short request as often as it takes, and returns the body of the response.
    pub(super) async fn call(
        &self,
        request: impl Fn() -> ClientRequest,
        body: &str,
    ) -> Result<String, S3Error> {
        let attempt = async || {
            Ok(collect(
                self.success(0, request().send_body(body.to_owned()))
                    .await?,
            )
            .await?)
        };
        Ok(String::from_utf8_lossy(&with_retries(attempt).await?).into_owned())
    }

    pub(super) async fn store_state(&self, state: &ImportState) -> Result<(), S3Error> {
        self.client
            .persist(|| {
                self.client
                    .write(Method::PUT, &format!("/-/imports/{}", self.name))
                    .send_json(state)
            })
            .await?;
        Ok(())
    }

    pub(super) async fn page(&self, cursor: Pairs<'_>) -> Result<ComparedPage, S3Error> {
        let path = target(&format!("/-/imports/{}", self.name), cursor);
        Ok(self
            .client
            .parse(self.call(|| self.client.read(&path), "").await?.as_bytes())?)
    }

    /// Whether the bucket has a version or a delete marker that no import has written.
    pub(super) async fn has_own_objects(&self) -> Result<bool, S3Error> {
        let mut page = self.page(&[]).await?;
        while !page.versions.iter().any(|version| version.is_by_client) {
            let Some(cursor) = page.next else {
                return Ok(false);
            };
            page = self
                .page(&Vec::from_iter(
                    cursor
                        .iter()
                        .map(|(name, value)| (name.as_str(), value.as_str())),
                ))
                .await?;
        }
        Ok(true)
    }

    /// The document of a setting. It is empty if the bucket does not have it, or does not exist.
    pub(super) async fn setting(&self, name: &str) -> Result<String, S3Error> {
        match self
            .call(|| self.request(Method::GET, "", &[(name, "")]), "")
            .await
        {
            Err(error) if error.is_any(&[404]) => Ok(String::new()),
            document => document,
        }
    }

    /// Replaces a setting, or removes it if the document is empty.
    pub(super) async fn store_setting(&self, name: &str, document: &str) -> Result<(), S3Error> {
        let method = if document.is_empty() {
            Method::DELETE
        } else {
            Method::PUT
        };
        self.call(|| self.request(method.clone(), "", &[(name, "")]), document)
            .await
            .map(drop)
    }

    pub(super) async fn ignore_acls(&self) -> Result<(), S3Error> {
        let path = format!("/-/buckets/{}?ignore_acls=true", self.name);
        self.call(|| self.client.write(Method::PATCH, &path), "")
            .await
            .map(drop)
    }

    pub(super) async fn make_private(&self, held: &ComparedVersion) -> Result<(), S3Error> {
        self.call(
            || {
                self.changing(Method::PUT, held, Some("acl"))
                    .insert_header((OWN_ACL, "private"))
            },
            "",
        )
        .await
        .map(drop)
    }

    pub(super) async fn remove(&self, held: &ComparedVersion) -> Result<(), S3Error> {
        if let Some(locked) = held
            .annotations
            .as_ref()
            .filter(|held| held.legal_hold == Some(true))
        {
            self.annotate(
                held,
                &Annotations {
                    legal_hold: Some(false),
                    ..locked.clone()
                },
            )
            .await?;
        }
        self.call(|| self.changing(Method::DELETE, held, None), "")
            .await
            .map(drop)
    }

    /// Sets those tags and locks that differ.
    pub(super) async fn annotate(
        &self,
        held: &ComparedVersion,
        wanted: &Annotations,
    ) -> Result<(), S3Error> {
        for (old, new) in documents(&held.annotations.clone().unwrap_or_default())
            .into_iter()
            .zip(documents(wanted))
        {
            if old != new {
                self.call(|| self.changing(Method::PUT, held, Some(new.0)), &new.1)
                    .await?;
            }
        }
        Ok(())
    }
}

fn target(path: &str, query: Pairs<'_>) -> String {
    with_query(
        path,
        &Vec::from_iter(
            query
                .iter()
                .map(|(name, value)| (*name, Some((*value).to_owned()))),
        ),
    )
}

pub(super) fn hold_status(is_on: bool) -> &'static str {
    if is_on { "ON" } else { "OFF" }
}

/// The name of each subresource, with its XML.
fn documents(
    Annotations {
        tags: Tags(tags),
        retention,
        legal_hold,
    }: &Annotations,
) -> [(&'static str, String); 3] {
    let escape = |text: &str| {
        text.replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
    };
    let tags: String = tags
        .iter()
        .map(|(key, value)| {
            format!(
                "<Tag><Key>{}</Key><Value>{}</Value></Tag>",
                escape(key),
                escape(value)
            )
        })
        .collect();
    let retention = retention.map(|Retention { mode, until }| {
        format!(
            "<Mode>{}</Mode><RetainUntilDate>{}</RetainUntilDate>",
            mode.name(),
            rfc3339(until)
        )
    });
    [
        (
            "tagging",
            format!("<Tagging><TagSet>{tags}</TagSet></Tagging>"),
        ),
        (
            "legal-hold",
            format!(
                "<LegalHold><Status>{}</Status></LegalHold>",
                legal_hold.map_or("", hold_status)
            ),
        ),
        (
            "retention",
            format!("<Retention>{}</Retention>", retention.unwrap_or_default()),
        ),
    ]
}
