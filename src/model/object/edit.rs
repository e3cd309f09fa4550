//! Edits: the writes of an object that bring no bytes, and whose result depends on the versions of its key.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::archive::{ObjectVersionId, WRITTEN};
use super::lock::{Clearance, RETENTION};
use crate::condition::Rejection;
use crate::planted::{Bug, is_planted};
use crate::version::{Payload, Version};

/// A change of the versions of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// The name of the bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// The change.
    pub action: Action,
    /// What the client brings against locks.
    pub clearance: Clearance,
}

/// What an [`Edit`] does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Adds a delete marker, even if the key is deleted already.
    Mark,
    /// Removes that version or marker for good.
    Destroy(ObjectVersionId),
    /// Adds a version with the content of that one.
    Revert(ObjectVersionId),
    /// Sets or removes an entry of the system metadata, such as the tags.
    Annotate {
        /// The version; `None` for the current one.
        version: Option<ObjectVersionId>,
        /// The name of the entry.
        name: String,
        /// Its new value.
        value: Option<String>,
    },
}

impl Edit {
    /// The payload of `version` after this edit, which must be an annotation.
    pub fn annotated(&self, version: &Version) -> Result<Payload, Rejection> {
        let (Action::Annotate { name, value, .. }, Some(payload)) = (&self.action, version.content.payload()) else {
            return Err(Rejection::NoSuchVersion);
        };
        let mut payload = payload.clone();
        let object = payload.object.as_mut().filter(|object| !object.is_marker()).map(Arc::make_mut).ok_or(Rejection::NoSuchVersion)?;
        let new = value.as_deref().and_then(|text| text.parse().ok());
        if name == RETENTION && object.retention().is_some_and(|old| !old.may_become(new, self.clearance)) && !is_planted(Bug::LockIgnored)
        {
            return Err(Rejection::Locked);
        }
        object.system_metadata.remove(name);
        object.system_metadata.extend(value.clone().map(|value| (name.clone(), value)));
        object.system_metadata.insert(WRITTEN.to_owned(), version.written().to_string());
        Ok(payload)
    }

    /// About how many bytes of JSON it takes; never too few.
    pub fn weight(&self) -> usize {
        let entry =
            if let Action::Annotate { name, value, .. } = &self.action { name.len() + value.as_ref().map_or(0, String::len) } else { 0 };
        256 + 6 * (self.bucket.len() + self.key.len() + entry)
    }
}
