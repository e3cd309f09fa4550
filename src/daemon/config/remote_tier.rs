//! Parses `--remote-tier`, the URL of an external object store (the remote tier), and reads its
//! credentials from the environment.

use gossip_cdn_protocol::model::grant::Secret;

use super::ConfigError;

/// The API of an object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3, and every server with its API.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage. Its buckets are called containers.
    Azure,
}

impl Provider {
    /// How the names of its environment variables begin.
    pub fn variables(self) -> &'static str {
        match self {
            Self::S3 => "AWS_",
            Self::Google => "GOOGLE_",
            Self::Azure => "AZURE_",
        }
    }
}

/// A prefix in a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteTierConfig {
    /// The API of the bucket.
    pub provider: Provider,
    /// The name of the bucket.
    pub bucket: String,
    /// The prefix; it may be empty.
    pub prefix: String,
    /// The provider's variables in the environment.
    pub variables: Vec<(String, Secret)>,
}

impl RemoteTierConfig {
    pub(super) fn new(url: &str) -> Result<Self, ConfigError> {
        let malformed = || {
            ConfigError(
                "--remote-tier: use s3://BUCKET/PREFIX, gs://... or az://..., and put the \
                 credentials in the environment"
                    .into(),
            )
        };
        let (provider, place) = match url.split_once("://") {
            Some(("s3", place)) => (Provider::S3, place),
            Some(("gs", place)) => (Provider::Google, place),
            Some(("az", place)) => (Provider::Azure, place),
            _ => return Err(malformed()),
        };
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        if bucket.is_empty()
            || !bucket
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        {
            return Err(malformed());
        }
        if !cfg!(feature = "object-store") {
            return Err(ConfigError(
                "--remote-tier is not supported by this build: build the program with `--features \
                 object-store`"
                    .into(),
            ));
        }
        // App Service names the source of its managed identity without a prefix.
        let is_known =
            |name: &str| name.starts_with(provider.variables()) || name == "IDENTITY_ENDPOINT";
        let all = std::env::vars_os().filter_map(|(name, value)| {
            Some((
                name.into_string().ok()?,
                Secret::new(value.into_string().ok()?),
            ))
        });
        Ok(Self {
            provider,
            bucket: bucket.into(),
            prefix: prefix.into(),
            variables: all.filter(|(name, _)| is_known(name)).collect(),
        })
    }
}
