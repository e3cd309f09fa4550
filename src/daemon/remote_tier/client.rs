//! Implements [`RemoteTier`] for S3, Google Cloud Storage and Azure Blob Storage, using the
//! `object_store` crate.

mod calls;

use std::io;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_store::{ObjectSource, RemoteTier};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    ClientOptions, Error, MultipartUpload, ObjectStore, ObjectStoreExt as _, RetryConfig,
};

pub(crate) use self::calls::RemoteCalls;
use self::calls::RemoteClient;
use crate::config::{Provider, RemoteTierConfig};

/// A larger object is sent in parts of this many bytes, or in [`MAX_PARTS`] larger ones. It is
/// enough for 8 MiB of a block and their share of its Merkle tree, so that the usual blocks of 8
/// and 16 MiB need no further part.
const PART: u64 = (8 << 20) + (32 << 10);
/// The limit of S3.
const MAX_PARTS: u64 = 10_000;

/// A remote tier whose objects are under one prefix in a bucket.
pub(crate) struct BucketTier {
    bucket: Arc<dyn ObjectStore>,
    prefix: Path,
}

impl BucketTier {
    /// Creates the client, without making a request. Requests are sent only while the caller runs
    /// the returned [`RemoteCalls`].
    pub(crate) fn new(config: &RemoteTierConfig) -> Result<(Self, RemoteCalls), Error> {
        let (connector, calls) = calls::channel();
        let tier = Self {
            bucket: open_bucket(config, connector)?,
            prefix: Path::parse(&config.prefix)?,
        };
        Ok((tier, calls))
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}

/// Builds the provider's client for the bucket, which sends its requests through `connector`.
fn open_bucket(
    config: &RemoteTierConfig,
    connector: RemoteClient,
) -> Result<Arc<dyn ObjectStore>, Error> {
    // Few retries, because a reader may be waiting. The offloader tries again by itself.
    let retry = RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(5),
        ..RetryConfig::default()
    };

    match config.provider {
        Provider::S3 => {
            let builder = AmazonS3Builder::new();
            let bucket = apply_variables(config, builder, AmazonS3Builder::with_config)
                .with_bucket_name(&config.bucket)
                .with_disable_bulk_delete(true)
                .with_http_connector(connector)
                .with_retry(retry)
                .build()?;
            Ok(Arc::new(bucket))
        }
        Provider::Google => {
            // Only this builder allows http:// by default, so its options are reset.
            let builder =
                GoogleCloudStorageBuilder::new().with_client_options(ClientOptions::new());
            let bucket = apply_variables(config, builder, GoogleCloudStorageBuilder::with_config)
                .with_bucket_name(&config.bucket)
                .with_http_connector(connector)
                .with_retry(retry)
                .build()?;
            Ok(Arc::new(bucket))
        }
        Provider::Azure => {
            let builder = MicrosoftAzureBuilder::new();
            let bucket = apply_variables(config, builder, MicrosoftAzureBuilder::with_config)
                .with_container_name(&config.bucket)
                .with_http_connector(connector)
                .with_retry(retry)
                .build()?;
            Ok(Arc::new(bucket))
        }
    }
}

/// Configures `builder` from the provider's environment variables. `set` is the builder's method
/// for setting one key. Variables that name no key of type `K` are ignored.
fn apply_variables<B, K: FromStr>(
    config: &RemoteTierConfig,
    mut builder: B,
    set: fn(B, K, String) -> B,
) -> B {
    for (name, value) in &config.variables {
        if let Ok(key) = name.to_ascii_lowercase().parse::<K>() {
            builder = set(builder, key, value.reveal().to_owned());
        }
    }
    builder
}

impl RemoteTier for BucketTier {
    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<u64>>> {
        Box::pin(async move {
            match self.bucket.head(&self.path(name)).await {
                Ok(object) => Ok(Some(object.size)),
                Err(Error::NotFound { .. }) => Ok(None),
                Err(error) => Err(to_io_error(error)),
            }
        })
    }

    fn read<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(async move {
            let result = self.bucket.get_range(&self.path(name), range).await;
            result.map_err(to_io_error)
        })
    }

    fn write<'a>(
        &'a self,
        name: &'a str,
        size: u64,
        source: ObjectSource<'a>,
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let path = self.path(name);
            if size <= PART {
                let bytes = source(0..size).await?;
                let bucket = Arc::clone(&self.bucket);
                let request = async move { bucket.put(&path, bytes.into()).await.map(drop) };
                return send_with_body(Box::pin(request)).await;
            }

            let mut upload = self
                .bucket
                .put_multipart(&path)
                .await
                .map_err(to_io_error)?;
            let result = upload_parts(upload.as_mut(), size, source).await;
            if result.is_err()
                && let Err(error) = upload.abort().await.map_err(to_io_error)
            {
                tracing::warn!(
                    name,
                    %error,
                    "cannot remove the parts of a failed upload from the object store"
                );
            }
            result
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            match self.bucket.delete(&self.path(name)).await {
                Ok(()) | Err(Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(to_io_error(error)),
            }
        })
    }
}

/// Sends the `size` bytes of `source` as the parts of `upload`, and completes the upload.
async fn upload_parts(
    upload: &mut dyn MultipartUpload,
    size: u64,
    source: ObjectSource<'_>,
) -> io::Result<()> {
    let part_size = PART.max(size.div_ceil(MAX_PARTS));
    for index in 0..size.div_ceil(part_size) {
        let start = index * part_size;
        let end = size.min(start + part_size);
        let bytes = source(start..end).await?;
        send_with_body(upload.put_part(bytes.into())).await?;
    }
    upload.complete().await.map_err(to_io_error)?;
    Ok(())
}

/// Runs a request with a large body. Its first poll hashes the body for the signature, which would
/// hold up the other tasks of this thread. So that poll happens on the blocking pool.
async fn send_with_body(mut request: BoxFuture<'static, Result<(), Error>>) -> io::Result<()> {
    let signing = spawn_blocking(move || match request.as_mut().now_or_never() {
        Some(result) => ready(result).boxed(),
        None => request,
    });
    let request = signing.await?;
    request.await.map_err(to_io_error)
}

/// Converts the error of a request. Its message is reduced to one line, because it may quote the
/// XML of a response.
fn to_io_error(error: Error) -> io::Error {
    let message = error.to_string().replace(char::is_control, " ");
    if let Error::NotFound { .. } = error {
        io::Error::new(io::ErrorKind::NotFound, message)
    } else {
        io::Error::other(message)
    }
}
