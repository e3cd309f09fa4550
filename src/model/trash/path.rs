//! Names a part of the trash.

use std::fmt;
use std::str::FromStr;

use super::EntryName;
use crate::ids::{BlobId, NameError};
use crate::object::check_place;
use crate::text_serde;

/// The text that stands for the blobs outside buckets. No bucket has such a name.
const BLOBS: &str = "-/blobs";

/// Some files of one owner.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TrashPath {
    /// All files, written `/`.
    Everything,
    /// All blobs outside buckets, written `-/blobs`.
    Blobs,
    /// One such blob, written `-/blobs/GUID`.
    Blob(BlobId),
    /// Objects, written `BUCKET` or `BUCKET/PATH`.
    Objects {
        /// Their bucket.
        bucket: String,
        /// A key and the folder of that name, or only a folder if this is empty or ends in a slash.
        path: String,
    },
}

impl TrashPath {
    /// Returns the narrowest path that contains the entry `name`.
    pub fn of(name: &EntryName) -> Self {
        match name.key.parse() {
            Ok(blob) if name.bucket.is_empty() => Self::Blob(blob),
            Ok(_) | Err(_) => Self::Objects {
                bucket: name.bucket.clone(),
                path: name.key.clone(),
            },
        }
    }

    /// Returns whether the entry `name` is of one of these files.
    pub fn contains(&self, name: &EntryName) -> bool {
        self.includes(&Self::of(name))
    }

    /// Returns whether all files of `other` are among these.
    pub fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Everything, _) | (Self::Blobs, Self::Blob(_)) => true,
            (
                Self::Objects { bucket, path },
                Self::Objects {
                    bucket: other_bucket,
                    path: other_path,
                },
            ) => bucket == other_bucket && below(path, other_path).is_some(),
            _ => self == other,
        }
    }

    /// Returns the part of `key` that follows this folder. If the path is that key itself, returns
    /// its last segment. If the path is not a folder that contains `key`, returns all of `key`.
    pub fn relative<'key>(&self, key: &'key str) -> &'key str {
        let Self::Objects { path, .. } = self else {
            return key;
        };
        if path == key {
            return key.rsplit('/').next().unwrap_or(key);
        }
        below(path, key).unwrap_or(key)
    }
}

/// Returns what follows `path` in `key`, if that key is the path itself or is in its folder.
fn below<'key>(path: &str, key: &'key str) -> Option<&'key str> {
    let rest = key.strip_prefix(path)?;
    if rest.is_empty() || path.is_empty() || path.ends_with('/') {
        Some(rest)
    } else {
        rest.strip_prefix('/')
    }
}

impl fmt::Display for TrashPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everything => f.write_str("/"),
            Self::Blobs => f.write_str(BLOBS),
            Self::Blob(blob) => write!(f, "{BLOBS}/{blob}"),
            Self::Objects { bucket, path } if path.is_empty() => f.write_str(bucket),
            Self::Objects { bucket, path } => write!(f, "{bucket}/{path}"),
        }
    }
}

impl FromStr for TrashPath {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text == "/" {
            return Ok(Self::Everything);
        }
        if text == BLOBS {
            return Ok(Self::Blobs);
        }
        if let Some(guid) = below(BLOBS, text) {
            return guid.parse().map(Self::Blob);
        }
        let (bucket, path) = text.split_once('/').unwrap_or((text, ""));
        check_place(bucket, path).map_err(|_| {
            NameError::new(text, "a bucket, BUCKET/PATH, -/blobs, -/blobs/GUID or /")
        })?;
        Ok(Self::Objects {
            bucket: bucket.to_owned(),
            path: path.to_owned(),
        })
    }
}

text_serde!(TrashPath);

#[cfg(test)]
mod tests {
    use super::*;

    const BLOB: &str = "-/blobs/67e55044-10b1-426f-9247-bb680e5fe0c8";

    fn path(text: &str) -> TrashPath {
        let path: TrashPath = text.parse().unwrap();
        assert_eq!(path.to_string(), text);
        path
    }

    #[test]
    fn a_path_includes_its_file_and_its_folder_but_no_longer_name() {
        for (outer, inner, is_included) in [
            ("abc/2026", "abc/2026", true),
            ("abc/2026", "abc/2026/a", true),
            ("abc/2026", "abc/2026-old", false),
            ("abc/2026/", "abc/2026", false),
            ("abc", "abc/2026", true),
            ("abc", "abcd/2026", false),
            ("abc", "/", false),
            ("abc", BLOB, false),
            ("-/blobs", BLOB, true),
            ("-/blobs", "abc", false),
            (BLOB, "-/blobs", false),
            ("/", BLOB, true),
        ] {
            assert_eq!(
                path(outer).includes(&path(inner)),
                is_included,
                "{outer} {inner}"
            );
        }
    }

    #[test]
    fn a_missing_part_never_widens_a_path() {
        for text in ["", "-/blobs/", "/a", "abc/../d", "-"] {
            assert!(text.parse::<TrashPath>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_key_is_relative_to_its_folder() {
        assert_eq!(path("abc/a").relative("a/b/c"), "b/c");
        assert_eq!(path("abc/a/b/c").relative("a/b/c"), "c");
        assert_eq!(path("abc").relative("a/b/c"), "a/b/c");
    }
}
