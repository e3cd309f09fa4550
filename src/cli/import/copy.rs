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
use gossip_cdn_model::object::is_kept_header;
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
/// The headers of what a copy does not keep, each with its name for people.
const NOT_KEPT: [(&str, &str); 2] = [
    (
        ENCRYPTION,
        "server-side encryption: the copies are stored unencrypted",
    ),
    ("x-amz-website-redirect-location", "redirects of objects"),
];

pub(super) struct Copier<'a> {
    pub(super) source: &'a SourceBucket<'a>,
    pub(super) target: &'a TargetBucket<'a>,
    pub(super) bar: &'a ProgressBar,
}

type Headers = Vec<(String, Vec<u8>)>;

impl Copier<'_> {
    /// Returns what the copy lacks. Without an insertion, it becomes the latest version of its key.
    pub(super) async fn copy(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
    ) -> Result<Vec<&'static str>, S3Error> {
        let Some(etag) = &version.etag else {
            return self
                .target
                .call(
                    || self.target.adding(Method::DELETE, version, insertion, &[]),
                    "",
                )
                .await
                .map(|_| Vec::new());
        };
        match self.part_count(version, etag).await? {
            Some(count) => self.copy_parts(version, insertion, count).await,
            None => with_retries(async || self.copy_whole(version, insertion, etag).await).await,
        }
    }

    /// `None` if it was uploaded in one piece, or if the source does not serve single parts.
    async fn part_count(
        &self,
        version: &ComparedVersion,
        etag: &str,
    ) -> Result<Option<u32>, S3Error> {
        if etag
            .rsplit_once('-')
            .is_none_or(|(_, count)| count.parse::<u16>().is_err())
            || version.size == 0
        {
            return Ok(None);
        }
        match self.source.head(version, Some(1)).await {
            Err(error) if error.is_any(&[400, 416, 501]) => Ok(None),
            first => {
                Ok(header(&first?, "x-amz-mp-parts-count").and_then(|count| count.parse().ok()))
            }
        }
    }

    async fn copy_whole(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
        etag: &str,
    ) -> Result<Vec<&'static str>, S3Error> {
        let download = self.source.get(version, None).await?;
        let mut request = with_headers(
            self.target.adding(Method::PUT, version, insertion, &[]),
            &self.headers(version, &download).await?,
        );
        if let Some((algorithm, sum)) = checksum_of(&download).filter(|(_, sum)| !sum.contains('-'))
        {
            request = request.insert_header((algorithm.header(), sum));
        }
        if let Some(md5) = u128::from_str_radix(etag, 16)
            .ok()
            .filter(|_| etag.len() == 32 && header(&download, ENCRYPTION).is_none())
        {
            request = request.insert_header(("content-md5", STANDARD.encode(md5.to_be_bytes())));
        }
        let lacking = lacking(&download);
        self.pass_on(download, version.size, request)
            .await
            .map(|_| lacking)
    }

    async fn copy_parts(
        &self,
        version: &ComparedVersion,
        insertion: Option<Insertion>,
        count: u32,
    ) -> Result<Vec<&'static str>, S3Error> {
        let head = self.source.head(version, None).await?;
        let mut headers = self.headers(version, &head).await?;
        let mut expected: Headers = vec![(
            "x-amz-mp-object-size".into(),
            version.size.to_string().into(),
        )];
        if let Some((algorithm, sum)) = checksum_of(&head) {
            headers.push(("x-amz-checksum-algorithm".into(), algorithm.name().into()));
            headers.push((
                "x-amz-checksum-type".into(),
                if sum.contains('-') {
                    "COMPOSITE"
                } else {
                    "FULL_OBJECT"
                }
                .into(),
            ));
            expected.push((algorithm.header().into(), sum.into()));
        }
        let begun = self
            .target
            .call(
                || {
                    with_headers(
                        self.target
                            .adding(Method::POST, version, insertion, &[("uploads", "")]),
                        &headers,
                    )
                },
                "",
            )
            .await?;
        let begun = parse_xml(begun.as_bytes())?;
        let upload = (
            "uploadId",
            text_of(begun.root_element(), "UploadId").unwrap_or_default(),
        );
        let finish = async {
            let mut parts = String::new();
            for number in 1..=count {
                let etag =
                    with_retries(async || self.copy_part(version, upload, number).await).await?;
                parts +=
                    &format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
            }
            let list = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
            self.target
                .call(
                    || {
                        with_headers(
                            self.target
                                .adding(Method::POST, version, insertion, &[upload]),
                            &expected,
                        )
                    },
                    &list,
                )
                .await
        };
        let result = finish.await;
        if result.is_err() {
            // If this fails too, the end of the import removes the parts.
            self.target
                .call(
                    || self.target.request(Method::DELETE, &version.key, &[upload]),
                    "",
                )
                .await
                .ok();
        }
        result.map(|_| lacking(&head))
    }

    async fn copy_part(
        &self,
        version: &ComparedVersion,
        upload: (&str, &str),
        number: u32,
    ) -> Result<String, S3Error> {
        let request = self.target.request(
            Method::PUT,
            &version.key,
            &[upload, ("partNumber", &number.to_string())],
        );
        let download = match self.source.get(version, Some(number)).await {
            // MinIO answers so for an empty last part. The completion checks the size of the whole.
            Err(error) if error.is_any(&[416]) => {
                return entity_tag(self.target.success(0, request.send_body("")).await?).await;
            }
            download => download?,
        };
        let size = header(&download, "content-length").and_then(|size| size.parse().ok());
        self.pass_on(
            download,
            size.ok_or_else(|| S3Error::other("the source does not say how long a part is"))?,
            request,
        )
        .await
    }

    /// Uploads the `size` bytes of a download. Returns their entity tag at the node.
    async fn pass_on(
        &self,
        download: ClientResponse,
        size: u64,
        request: ClientRequest,
    ) -> Result<String, S3Error> {
        let body = stream::try_unfold(
            (download, size, self.bar.clone()),
            async |(mut download, left, bar)| match chunk(&mut download).await? {
                None if left == 0 => Ok(None),
                Some(bytes) if bytes.len() as u64 <= left => {
                    let left = left - bytes.len() as u64;
                    bar.inc(bytes.len() as u64);
                    Ok(Some((bytes, (download, left, bar))))
                }
                _ => Err(CommandError::Failed(
                    "the source has sent more or fewer bytes than it lists".to_owned(),
                )),
            },
        );
        entity_tag(
            self.target
                .success(size, request.send_body(SizedStream::new(size, body)))
                .await?,
        )
        .await
    }

    /// The headers of the upload, given the response to a download.
    async fn headers(
        &self,
        version: &ComparedVersion,
        download: &ClientResponse,
    ) -> Result<Headers, S3Error> {
        let Annotations {
            tags,
            retention,
            legal_hold,
        } = match &version.annotations {
            Some(listed) => listed.clone(),
            None => self.source.annotations(version, download).await?,
        };
        let further = [
            (
                "x-amz-tagging",
                (!tags.0.is_empty()).then(|| {
                    form_urlencoded::Serializer::new(String::new())
                        .extend_pairs(tags.0)
                        .finish()
                }),
            ),
            (
                "x-amz-object-lock-mode",
                retention.map(|retention| retention.mode.name().to_owned()),
            ),
            (
                "x-amz-object-lock-retain-until-date",
                retention.map(|retention| rfc3339(retention.until)),
            ),
            (
                "x-amz-object-lock-legal-hold",
                legal_hold.map(|is_on| hold_status(is_on).to_owned()),
            ),
            (
                OWN_ACL,
                self.source
                    .acl(version)
                    .await?
                    .map(|acl| acl.name().to_owned()),
            ),
        ];
        let kept = download
            .headers()
            .iter()
            .filter(|(name, _)| is_kept_header(name.as_str()) || *name == "content-type");
        let mut kept = Headers::from_iter(
            kept.map(|(name, value)| (name.to_string(), value.as_bytes().to_vec())),
        );
        for (name, stored) in STORED_HEADERS.into_iter().filter(|_| self.source.is_node) {
            kept.retain(|(other, _)| other != name);
            kept.extend(
                download
                    .headers()
                    .get(stored)
                    .map(|value| (name.to_owned(), value.as_bytes().to_vec())),
            );
        }
        Ok(kept
            .into_iter()
            .chain(
                further
                    .into_iter()
                    .filter_map(|(name, value)| Some((name.to_owned(), value?.into_bytes()))),
            )
            .collect())
    }
}

/// Reads the response to an upload to its end.
async fn entity_tag(response: ClientResponse) -> Result<String, S3Error> {
    let etag = header(&response, "etag").unwrap_or_default().to_owned();
    collect(response).await?;
    Ok(etag)
}

fn with_headers(request: ClientRequest, headers: &Headers) -> ClientRequest {
    headers.iter().fold(request, |request, (name, value)| {
        request.append_header((name.as_str(), value.as_slice()))
    })
}

fn checksum_of(download: &ClientResponse) -> Option<(Algorithm, &str)> {
    Algorithm::ALL
        .into_iter()
        .find_map(|algorithm| Some((algorithm, header(download, algorithm.header())?)))
}

fn lacking(download: &ClientResponse) -> Vec<&'static str> {
    NOT_KEPT
        .into_iter()
        .filter(|(name, _)| download.headers().contains_key(*name))
        .map(|(_, what)| what)
        .collect()
}
