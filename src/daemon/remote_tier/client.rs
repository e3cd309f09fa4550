//! Implements [`RemoteTier`] for S3, Google Cloud Storage and Azure Blob Storage, using the
//! `object_store` crate.

mod calls;

use std::io;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
pub(crate) use calls::RemoteCalls;
use gossip_cdn_store::RemoteTier;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{ClientOptions, Error, ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::runtime::Handle;

use crate::config::{Provider, RemoteTierConfig};

/// A larger object is sent in parts of this many bytes, or in [`MAX_PARTS`] larger ones.
const PART: u64 = 8 << 20;
/// The limit of S3.
const MAX_PARTS: u64 = 10_000;

/// A prefix in a bucket.
pub(crate) struct BucketTier {
    bucket: Box<dyn ObjectStore>,
    prefix: Path,
}

impl BucketTier {
    /// Makes no request yet. The caller has to run the calls.
    pub(crate) fn new(config: &RemoteTierConfig) -> Result<(Self, RemoteCalls), Error> {
        let (connector, calls) = calls::channel();
        // Few retries, because a reader may be waiting. The offloader tries again by itself.
        let retry = RetryConfig {
            max_retries: 3,
            retry_timeout: Duration::from_secs(5),
            ..RetryConfig::default()
        };
        let bucket: Box<dyn ObjectStore> = match config.provider {
            Provider::S3 => {
                let builder =
                    configured(config, AmazonS3Builder::new(), AmazonS3Builder::with_config)
                        .with_bucket_name(&config.bucket);
                Box::new(
                    builder
                        .with_disable_bulk_delete(true)
                        .with_http_connector(connector)
                        .with_retry(retry)
                        .build()?,
                )
            }
            Provider::Google => {
                // Only this builder allows http:// by default.
                let builder =
                    GoogleCloudStorageBuilder::new().with_client_options(ClientOptions::new());
                let builder = configured(config, builder, GoogleCloudStorageBuilder::with_config)
                    .with_bucket_name(&config.bucket);
                Box::new(
                    builder
                        .with_http_connector(connector)
                        .with_retry(retry)
                        .build()?,
                )
            }
            Provider::Azure => {
                let builder = configured(
                    config,
                    MicrosoftAzureBuilder::new(),
                    MicrosoftAzureBuilder::with_config,
                )
                .with_container_name(&config.bucket);
                Box::new(
                    builder
                        .with_http_connector(connector)
                        .with_retry(retry)
                        .build()?,
                )
            }
        };
        Ok((
            Self {
                bucket,
                prefix: Path::parse(&config.prefix)?,
            },
            calls,
        ))
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}

impl RemoteTier for BucketTier {
    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        Ok(found(wait(self.bucket.head(&self.path(name))))?.map(|object| object.size))
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        wait(self.bucket.get_range(&self.path(name), range))
    }

    fn write(
        &self,
        name: &str,
        size: u64,
        source: &dyn Fn(Range<u64>) -> io::Result<Bytes>,
    ) -> io::Result<()> {
        if size <= PART {
            return wait(self.bucket.put(&self.path(name), source(0..size)?.into())).map(drop);
        }
        let mut upload = wait(self.bucket.put_multipart(&self.path(name)))?;
        let part = PART.max(size.div_ceil(MAX_PARTS));
        let sent = (0..size.div_ceil(part)).try_for_each(|n| {
            wait(upload.put_part(source(n * part..size.min((n + 1) * part))?.into()))
        });
        sent.and_then(|()| wait(upload.complete())).map(drop).inspect_err(|_| {
            if let Err(error) = wait(upload.abort()) {
                tracing::warn!(name, %error, "cannot remove the parts of a failed upload from the object store");
            }
        })
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        found(wait(self.bucket.delete(&self.path(name)))).map(drop)
    }
}

/// Gives a builder those variables that it knows.
fn configured<B, K: FromStr>(
    config: &RemoteTierConfig,
    builder: B,
    set: fn(B, K, String) -> B,
) -> B {
    let known = config.variables.iter().filter_map(|(name, value)| {
        Some((name.to_ascii_lowercase().parse().ok()?, value.reveal()))
    });
    known.fold(builder, |builder, (key, value)| {
        set(builder, key, value.to_owned())
    })
}

/// Waits for a request. Its error becomes one line: it may quote the XML of an answer.
fn wait<T>(request: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
    Handle::current().block_on(request).map_err(|error| {
        let kind = if matches!(error, Error::NotFound { .. }) {
            io::ErrorKind::NotFound
        } else {
            io::ErrorKind::Other
        };
        io::Error::new(kind, error.to_string().replace(char::is_control, " "))
    })
}

fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(None)
        } else {
            Err(error)
        }
    })
}
