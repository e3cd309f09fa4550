//! Implements [`RemoteTier`] for S3, Google Cloud Storage and Azure Blob Storage, using the
//! `object_store` crate.

mod calls;

use std::io;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use gossip_cdn_store::RemoteTier;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{
    ClientOptions, Error, MultipartUpload, ObjectStore, ObjectStoreExt as _, RetryConfig,
};
use tokio::runtime::Handle;

pub(crate) use self::calls::RemoteCalls;
use self::calls::RemoteClient;
use crate::config::{Provider, RemoteTierConfig};

/// A larger object is sent in parts of this many bytes, or in [`MAX_PARTS`] larger ones.
const PART: u64 = 8 << 20;
/// The limit of S3.
const MAX_PARTS: u64 = 10_000;

/// A remote tier whose objects are under one prefix in a bucket.
pub(crate) struct BucketTier {
    bucket: Box<dyn ObjectStore>,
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
) -> Result<Box<dyn ObjectStore>, Error> {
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
            Ok(Box::new(bucket))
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
            Ok(Box::new(bucket))
        }
        Provider::Azure => {
            let builder = MicrosoftAzureBuilder::new();
            let bucket = apply_variables(config, builder, MicrosoftAzureBuilder::with_config)
                .with_container_name(&config.bucket)
                .with_http_connector(connector)
                .with_retry(retry)
                .build()?;
            Ok(Box::new(bucket))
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
    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        match wait(self.bucket.head(&self.path(name))) {
            Ok(object) => Ok(Some(object.size)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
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
        let path = self.path(name);
        if size <= PART {
            let bytes = source(0..size)?;
            wait(self.bucket.put(&path, bytes.into()))?;
            return Ok(());
        }

        let mut upload = wait(self.bucket.put_multipart(&path))?;
        let result = upload_parts(upload.as_mut(), size, source);
        if result.is_err()
            && let Err(error) = wait(upload.abort())
        {
            tracing::warn!(
                name,
                %error,
                "cannot remove the parts of a failed upload from the object store"
            );
        }
        result
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match wait(self.bucket.delete(&self.path(name))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

/// Sends the `size` bytes of `source` as the parts of `upload`, and completes the upload.
fn upload_parts(
    upload: &mut dyn MultipartUpload,
    size: u64,
    source: &dyn Fn(Range<u64>) -> io::Result<Bytes>,
) -> io::Result<()> {
    let part_size = PART.max(size.div_ceil(MAX_PARTS));
    for index in 0..size.div_ceil(part_size) {
        let start = index * part_size;
        let end = size.min(start + part_size);
        let bytes = source(start..end)?;
        wait(upload.put_part(bytes.into()))?;
    }
    wait(upload.complete())?;
    Ok(())
}

/// Blocks until a request has ended. The message of an error is reduced to one line, because it may
/// quote the XML of a response.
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
