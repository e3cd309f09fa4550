//! Where the requests for a site or a bucket are logged.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, de};

use crate::blocks::size::Size;
use crate::bucket::lifecycle::{Lifecycle, Rule};

/// For how many days a log is kept by default.
pub const DEFAULT_DAYS: u32 = 30;
/// The id of the lifecycle rule of a log is this, followed by the name of the log.
pub const RULE_PREFIX: &str = "access-log-";

/// The access log of the site and the bucket of one name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessLog {
    /// The bucket to which the log files are written.
    pub to: String,
    /// The format of their lines.
    #[serde(default)]
    pub format: LineFormat,
    /// After how many days a file expires.
    #[serde(default = "default_days")]
    pub days: u32,
    /// The most bytes of all files together; a tenth of the network's space if `None`. Each of the
    /// `days` gets an equal share.
    #[serde(default, deserialize_with = "read_size")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
}

/// The format of an access log.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum LineFormat {
    /// One JSON object on each line.
    #[default]
    Json,
    /// The combined format of Apache and nginx.
    Combined,
}

fn default_days() -> u32 {
    DEFAULT_DAYS
}

/// Reads a number of bytes, or a size such as `5GiB`.
fn read_size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Spelling {
        Bytes(u64),
        Text(String),
    }

    match Option::deserialize(deserializer)? {
        None => Ok(None),
        Some(Spelling::Bytes(bytes)) => Ok(Some(bytes)),
        Some(Spelling::Text(text)) => match text.parse::<Size>() {
            Ok(Size(bytes)) => Ok(Some(bytes)),
            Err(why) => Err(de::Error::custom(why)),
        },
    }
}

impl AccessLog {
    /// Returns the key prefix under which the log called `name` is stored.
    pub fn folder(name: &str) -> String {
        format!("access-logs/{name}/")
    }

    /// Adds to `lifecycle` the rule that expires the files of the log called `name`, or updates
    /// that rule.
    pub fn add_rule(&self, name: &str, lifecycle: &mut Lifecycle) {
        let rule = Rule {
            id: format!("{RULE_PREFIX}{name}"),
            prefix: Some(Self::folder(name)),
            days: Some(self.days),
            noncurrent_days: Some(1),
            ..Rule::default()
        };
        let rules = Arc::make_mut(&mut lifecycle.0);
        match rules.iter_mut().find(|old| old.id == rule.id) {
            Some(old) => *old = rule,
            None => rules.push(rule),
        }
    }
}
