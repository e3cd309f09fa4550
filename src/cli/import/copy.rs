//! Copies one version. Its bytes stream from the source to the node, in the parts in which they
//! were uploaded.
//!
//! The node verifies the source's checksum, and its entity tag if that is the MD5 of the bytes.

use awc::body::SizedStream;
use awc::http::Method;
use awc::{ClientRequest, ClientResponse};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::stream;
use gossip_cdn_model::object::checksum::Algorithm;
use gossip_cdn_model::object::import::Insertion;
use gossip_cdn_model::object::{Tags, is_kept_header};
use gossip_cdn_schema::buckets::import::STORED_HEADERS;
use gossip_cdn_schema::buckets::import::{Annotations, ComparedVersion};
use gossip_cdn_schema::headers::OWN_ACL;
use gossip_cdn_schema::time::rfc3339;
use indicatif::ProgressBar;

use super::source::SourceBucket;
use super::target::{TargetBucket, hold_status};
use crate::client::{chunk, collect};
use crate::error::CommandError;
use crate::remote::{S3Error, header, parse_xml, text_of, with_retries};

const ENCRYPTION: &str = "x-amz-server-side-encryption";
/// The headers that show a feature which a copy loses, each with the description of that loss.
const NOT_KEPT: [(&str, &str); 2] = [
    (
        "x-amz-server-side-encryption-aws-kms-key-id",
        "keys from a key server: the copies are encrypted with this network's key",
    ),
    ("x-amz-website-redirect-location", "redirects of objects"),
];

/// Copies versions from a bucket of the source into its target.
pub(super) struct Copier<'a> {
    pub(super) source: &'a SourceBucket<'a>,
    pub(super) target: &'a TargetBucket<'a>,
    pub(super) bar: &'a ProgressBar,
}

type Headers = Vec<(String, Vec<u8>)>;

impl Copier<'_> {
    /// Copies a version or a delete marker, and returns descriptions of what the copy lacks.
    /// Without an `insertion`, the copy becomes the latest version of its key.
    pub(super) async fn copy(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
    ) -> Result<Vec<&'static str>, S3Error> {
        let Some(etag) = &version.etag else {
            // Only a delete marker has no entity tag.
            let request = || {
                self.target
                    .request_for_new_copy(Method::DELETE, version, insertion, &[])
            };
            self.target.call_unless_dry_run(request, "").await?;
            return Ok(Vec::new());
        };
        if self.target.is_dry_run {
            return self.check_in_dry_run(version, insertion).await;
        }
        match self.part_count(version, etag).await? {
            Some(count) => self.copy_multipart(version, insertion, count).await,
            None => with_retries(async || self.copy_whole(version, insertion, etag).await).await,
        }
    }

    /// Takes the place of the copy in a dry run. Sends the headers of the upload of `version`,
    /// without its bytes, and returns descriptions of what the copy would lack.
    ///
    /// In a dry run, the `PUT` gets a header that makes the node check it and store nothing.
    async fn check_in_dry_run(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
    ) -> Result<Vec<&'static str>, S3Error> {
        let part = None;
        let head = self.source.head(version, part).await?;
        let headers = self.upload_headers(version, &head).await?;
        let upload = || {
            let query = &[];
            let request = self
                .target
                .request_for_new_copy(Method::PUT, version, insertion, query);
            with_headers(request, &headers)
        };
        self.target.call(upload, "").await?;
        Ok(losses_of(&head))
    }

    /// Returns the number of parts in which `version` was uploaded. Returns `None` if it was not a
    /// multipart upload, or if the source does not serve single parts.
    async fn part_count(
        &self,
        version: &ComparedVersion,
        etag: &str,
    ) -> Result<Option<u32>, S3Error> {
        // The entity tag of a multipart upload ends in a hyphen and a number.
        let is_multipart = etag
            .rsplit_once('-')
            .is_some_and(|(_, count)| count.parse::<u16>().is_ok());
        if !is_multipart || version.size == 0 {
            return Ok(None);
        }

        let first_part = match self.source.head(version, Some(1)).await {
            Ok(response) => response,
            // The source refuses a request for a single part.
            Err(error) if error.has_any_status(&[400, 416, 501]) => return Ok(None),
            Err(error) => return Err(error),
        };
        Ok(header(&first_part, "x-amz-mp-parts-count").and_then(|count| count.parse().ok()))
    }

    /// Copies `version` with a single upload, and returns descriptions of what the copy lacks.
    async fn copy_whole(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
        etag: &str,
    ) -> Result<Vec<&'static str>, S3Error> {
        let download = self.source.get(version, None).await?;
        let mut request = with_headers(
            self.target
                .request_for_new_copy(Method::PUT, version, insertion, &[]),
            &self.upload_headers(version, &download).await?,
        );

        // Let the node verify the bytes. A composite checksum is computed from the parts of a
        // multipart upload, so it cannot verify a single upload.
        if let Some((algorithm, checksum)) = checksum_of(&download)
            && !is_composite(checksum)
        {
            request = request.insert_header((algorithm.header(), checksum));
        }
        // The entity tag of an encrypted object need not be the MD5 of its bytes.
        let is_encrypted = header(&download, ENCRYPTION).is_some();
        if !is_encrypted && let Some(md5) = parse_md5(etag) {
            request = request.insert_header(("content-md5", STANDARD.encode(md5)));
        }

        let losses = losses_of(&download);
        self.forward(download, version.size, request).await?;
        Ok(losses)
    }

    /// Copies `version` with a multipart upload that has the parts of the original, and returns
    /// descriptions of what the copy lacks.
    async fn copy_multipart(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
        part_count: u32,
    ) -> Result<Vec<&'static str>, S3Error> {
        let head = self.source.head(version, None).await?;
        let mut creation_headers = self.upload_headers(version, &head).await?;
        // With these headers, the node verifies the whole object when the upload is completed.
        let mut completion_headers: Headers = vec![(
            "x-amz-mp-object-size".into(),
            version.size.to_string().into(),
        )];
        if let Some((algorithm, checksum)) = checksum_of(&head) {
            let checksum_type = if is_composite(checksum) {
                "COMPOSITE"
            } else {
                "FULL_OBJECT"
            };
            creation_headers.push(("x-amz-checksum-algorithm".into(), algorithm.name().into()));
            creation_headers.push(("x-amz-checksum-type".into(), checksum_type.into()));
            completion_headers.push((algorithm.header().into(), checksum.into()));
        }

        let upload_id = self
            .create_upload(version, insertion, &creation_headers)
            .await?;
        let query = [("uploadId", upload_id.as_str())];
        let result = async {
            let part_list = self.copy_parts(version, &upload_id, part_count).await?;
            let complete = || {
                let request =
                    self.target
                        .request_for_new_copy(Method::POST, version, insertion, &query);
                with_headers(request, &completion_headers)
            };
            self.target.call(complete, &part_list).await
        }
        .await;

        if let Err(error) = result {
            let abort = || self.target.request(Method::DELETE, &version.key, &query);
            // If the abort fails too, the end of the import removes the parts.
            self.target.call(abort, "").await.ok();
            return Err(error);
        }
        Ok(losses_of(&head))
    }

    /// Creates the multipart upload for the copy of `version`, and returns the upload's id.
    async fn create_upload(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
        headers: &Headers,
    ) -> Result<String, S3Error> {
        let create = || {
            let query = [("uploads", "")];
            let request =
                self.target
                    .request_for_new_copy(Method::POST, version, insertion, &query);
            with_headers(request, headers)
        };
        let body = self.target.call(create, "").await?;
        let document = parse_xml(body.as_bytes())?;
        let upload_id = text_of(document.root_element(), "UploadId").unwrap_or_default();
        Ok(upload_id.to_owned())
    }

    /// Copies all parts of `version` in order, and returns the XML that completes the upload.
    async fn copy_parts(
        &self,
        version: &ComparedVersion,
        upload_id: &str,
        part_count: u32,
    ) -> Result<String, S3Error> {
        let mut parts = String::new();
        for number in 1..=part_count {
            let etag =
                with_retries(async || self.copy_part(version, upload_id, number).await).await?;
            parts += &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
        }
        Ok(format!(
            "<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>"
        ))
    }

    /// Copies one part of `version`, and returns the part's entity tag at the node.
    async fn copy_part(
        &self,
        version: &ComparedVersion,
        upload_id: &str,
        number: u32,
    ) -> Result<String, S3Error> {
        let query = [("uploadId", upload_id), ("partNumber", &number.to_string())];
        let request = self.target.request(Method::PUT, &version.key, &query);

        let download = match self.source.get(version, Some(number)).await {
            Ok(download) => download,
            // MinIO answers 416 for an empty last part. Uploading no bytes is safe, because the
            // completion checks the size of the whole object.
            Err(error) if error.has_any_status(&[416]) => {
                let response = self.target.success(0, request.send_body("")).await?;
                return read_etag(response).await;
            }
            Err(error) => return Err(error),
        };
        let size = header(&download, "content-length")
            .and_then(|size| size.parse().ok())
            .ok_or_else(|| S3Error::other("the source does not say how long a part is"))?;
        self.forward(download, size, request).await
    }

    /// Streams the body of `download` to the node as the body of `request`, and returns the entity
    /// tag that the node gives it. Fails unless the body has exactly `size` bytes.
    async fn forward(
        &self,
        download: ClientResponse,
        size: u64,
        request: ClientRequest,
    ) -> Result<String, S3Error> {
        // Pass each chunk on, and count down the bytes that are still expected.
        let body = stream::try_unfold(
            (download, size, self.bar.clone()),
            async |(mut download, remaining, bar)| match chunk(&mut download).await? {
                None if remaining == 0 => Ok(None),
                Some(bytes) if bytes.len() as u64 <= remaining => {
                    let length = bytes.len() as u64;
                    bar.inc(length);
                    Ok(Some((bytes, (download, remaining - length, bar))))
                }
                _ => Err(CommandError::Failed(
                    "the source has sent more or fewer bytes than it lists".to_owned(),
                )),
            },
        );
        let upload = request.send_body(SizedStream::new(size, body));
        let response = self.target.success(size, upload).await?;
        read_etag(response).await
    }

    /// Returns the headers that give a copy the metadata, tags, locks and ACL of `version`.
    /// `download` is the source's response to a GET or HEAD of that version.
    async fn upload_headers(
        &self,
        version: &ComparedVersion,
        download: &ClientResponse,
    ) -> Result<Headers, S3Error> {
        let annotations = match &version.annotations {
            Some(annotations) => annotations.clone(),
            None => self.source.annotations(version, download).await?,
        };
        let acl = self.source.acl(version).await?;

        let mut headers = self.metadata_headers(download);
        headers.extend(annotation_headers(annotations));
        if download.headers().contains_key(ENCRYPTION) {
            headers.push((ENCRYPTION.into(), "AES256".into()));
        }
        if let Some(acl) = acl {
            headers.push((OWN_ACL.into(), acl.name().into()));
        }
        Ok(headers)
    }

    /// Returns the headers of `download` that are stored with an object, such as its media type.
    fn metadata_headers(&self, download: &ClientResponse) -> Headers {
        let mut headers = Headers::new();
        for (name, value) in download.headers() {
            if is_kept_header(name.as_str()) || name == "content-type" {
                headers.push((name.to_string(), value.as_bytes().to_vec()));
            }
        }

        // If the source is a Gossip CDN node, it has replaced some headers in this private
        // download. Use their stored values instead, which it sends under other names.
        if self.source.is_node {
            for (name, stored_name) in STORED_HEADERS {
                headers.retain(|(other, _)| other != name);
                if let Some(value) = download.headers().get(stored_name) {
                    headers.push((name.to_owned(), value.as_bytes().to_vec()));
                }
            }
        }
        headers
    }
}

/// Returns the headers that give an upload these tags and locks.
fn annotation_headers(annotations: Annotations) -> Headers {
    let mut headers = Headers::new();
    let mut add = |name: &str, value: &str| headers.push((name.into(), value.into()));

    let Tags(tags) = annotations.tags;
    if !tags.is_empty() {
        let encoded = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(tags)
            .finish();
        add("x-amz-tagging", &encoded);
    }
    if let Some(retention) = annotations.retention {
        add("x-amz-object-lock-mode", retention.mode.name());
        add(
            "x-amz-object-lock-retain-until-date",
            &rfc3339(retention.until),
        );
    }
    if let Some(is_on) = annotations.legal_hold {
        add("x-amz-object-lock-legal-hold", hold_status(is_on));
    }
    headers
}

/// Reads the response to an upload to its end, and returns its entity tag.
async fn read_etag(response: ClientResponse) -> Result<String, S3Error> {
    let etag = header(&response, "etag").unwrap_or_default().to_owned();
    collect(response).await?;
    Ok(etag)
}

fn with_headers(mut request: ClientRequest, headers: &Headers) -> ClientRequest {
    for (name, value) in headers {
        request = request.append_header((name.as_str(), value.as_slice()));
    }
    request
}

/// Returns the algorithm and the value of the checksum in a download's headers, if there is one.
fn checksum_of(download: &ClientResponse) -> Option<(Algorithm, &str)> {
    for algorithm in Algorithm::ALL {
        if let Some(checksum) = header(download, algorithm.header()) {
            return Some((algorithm, checksum));
        }
    }
    None
}

/// Returns whether a checksum is computed over the checksums of parts. Such a checksum ends in a
/// hyphen and the number of parts.
fn is_composite(checksum: &str) -> bool {
    checksum.contains('-')
}

/// Decodes an entity tag that has the form of an MD5 digest: 32 hexadecimal digits.
fn parse_md5(etag: &str) -> Option<[u8; 16]> {
    if etag.len() != 32 {
        return None;
    }
    u128::from_str_radix(etag, 16).ok().map(u128::to_be_bytes)
}

/// Returns descriptions of the features of a downloaded version that its copy does not keep.
fn losses_of(download: &ClientResponse) -> Vec<&'static str> {
    NOT_KEPT
        .into_iter()
        .filter(|(name, _)| download.headers().contains_key(*name))
        .map(|(_, description)| description)
        .collect()
}
