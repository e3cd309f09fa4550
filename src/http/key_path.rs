//! Parses the bucket and key in a request's path. [`gossip_cdn_schema::keys`] lists the forms of
//! such paths.
//!
//! The path is parsed once, so the access check and the route cannot interpret it differently.

use actix_web::HttpRequest;
use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::object::{ObjectError, is_bucket_name};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_schema::keys::{base_name, split};
use gossip_cdn_service::{Error, Service};
use percent_encoding::percent_decode_str;

/// The key or folder that a request names.
#[derive(Debug, Clone)]
pub(crate) struct KeyPath {
    pub(crate) owner: OwnerId,
    pub(crate) bucket: String,
    /// The decoded key. The key of a folder is empty or ends in a slash.
    pub(crate) key: String,
}

impl KeyPath {
    /// Validates a bucket name, and decodes a percent-encoded key.
    pub(crate) fn new(owner: OwnerId, bucket: &str, escaped_key: &str) -> Result<Self, Error> {
        let Ok(key) = percent_decode_str(escaped_key).decode_utf8() else {
            let detail = "An object key must be valid UTF-8.";
            return Err(Error::Invalid("bad-path", detail.to_owned()));
        };
        if key.contains('\0') {
            // A key with a zero byte could name an archived version.
            return Err(Error::Object(ObjectError::Key));
        }
        Ok(Self {
            owner,
            bucket: bucket_name(bucket)?.to_owned(),
            key: key.into_owned(),
        })
    }

    /// Parses the path of a request. Returns `None` if it does not lead into a bucket.
    pub(crate) fn parse(request: &HttpRequest, service: &Service) -> Result<Option<Self>, Error> {
        let Some((owner, bucket, key)) = split(request.path()) else {
            return Ok(None);
        };
        let owner = match owner {
            Some(name) => service.owner_named(name)?,
            None => service.buckets.owner,
        };
        Self::new(owner, bucket, key).map(Some)
    }

    /// Returns the path of another key in the same bucket.
    pub(crate) fn with_key(&self, key: String) -> Self {
        Self {
            owner: self.owner,
            bucket: self.bucket.clone(),
            key,
        }
    }

    /// Returns the last segment of a folder's key, or the bucket's name for the top folder.
    pub(crate) fn folder_name(&self) -> &str {
        let name = base_name(self.key.trim_end_matches('/'));
        if name.is_empty() { &self.bucket } else { name }
    }

    /// Returns the GUID of the object with this key.
    pub(crate) fn id(&self) -> BlobId {
        BlobId::of_key(self.owner, &self.bucket, &self.key)
    }
}

/// Returns `name` if it is a valid bucket name, and fails otherwise.
pub(crate) fn bucket_name(name: &str) -> Result<&str, Error> {
    if is_bucket_name(name) {
        Ok(name)
    } else {
        Err(Error::Invalid(
            "bad-bucket",
            format!("Invalid bucket name: {}.", ObjectError::Bucket),
        ))
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::keys::path_of;

    use super::*;

    #[test]
    fn a_path_leads_back_to_its_key() {
        for (bucket, key) in [
            ("assets", "css/a b+c%2F?#é"),
            ("blobs", "/a//b"),
            ("status", ""),
            ("metrics", ""),
            ("minio", "health/live"),
        ] {
            let path = path_of(bucket, key);
            let (_, name, escaped) = split(&path).unwrap();
            let found = KeyPath::new(OwnerId::FOUNDER, name, escaped).unwrap();
            assert_eq!((found.bucket.as_str(), found.key.as_str()), (bucket, key));
        }
        assert_eq!(split("/%7Eada/blobs/a"), Some((Some("ada"), "blobs", "a")));
        for route in [
            "/",
            "/blobs/a",
            "/%62lobs/a",
            "/gossip/a",
            "/metrics",
            "/-/assets/a",
            "/-/buckets/abc",
            "/~a.txt",
        ] {
            assert_eq!(split(route), None, "{route}");
        }
    }
}
