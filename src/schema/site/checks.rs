//! The response of `/-/names`: whether the host names and the origins of sites work (proposal
//! 0096).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The host names and the origins, as the node that answers sees them now.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NamesResponse {
    /// The host names, in the order of their sites.
    pub names: Vec<CheckedName>,
    /// One entry for each URL of each origin.
    pub origins: Vec<CheckedOrigin>,
}

/// A host name of a site, or one for which the node gets a certificate.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CheckedName {
    /// The host name. One that starts with `*.` stands for the previews of a site.
    pub name: String,
    /// The site that has it, or null for a name of the node itself.
    pub site: Option<String>,
    /// Whether it leads to the nodes.
    pub dns: CheckResult,
    /// Whether HTTPS works under it.
    pub certificate: CheckResult,
}

/// A server of an origin.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CheckedOrigin {
    /// The site that has the origin.
    pub site: String,
    /// The name of the origin in that site.
    pub name: String,
    /// The base URL of the server.
    pub url: String,
    /// Whether it answers.
    pub response: CheckResult,
}

/// What one check has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckResult {
    /// The verdict.
    pub state: CheckState,
    /// What was found, as the rest of a sentence that begins with the name or the URL.
    pub detail: String,
    /// What to do, or null.
    pub remedy: Option<String>,
    /// The DNS records that the remedy needs, as lines of a zone file.
    pub records: Vec<String>,
}

/// The verdict of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckState {
    /// It works.
    Fine,
    /// The node is not set up for it, which may be intended.
    Off,
    /// The node is working on it, and nothing has failed.
    Pending,
    /// The node cannot find out.
    Unknown,
    /// It does not work, or will soon stop working.
    Warning,
}

impl CheckResult {
    /// Creates a result without a remedy.
    pub fn new(state: CheckState, detail: impl Into<String>) -> Self {
        Self {
            state,
            detail: detail.into(),
            remedy: None,
            records: Vec::new(),
        }
    }

    /// Creates a result with the state [`CheckState::Warning`].
    pub fn warning(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(CheckState::Warning, detail).with_remedy(remedy)
    }

    /// Adds what to do.
    #[must_use]
    pub fn with_remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }
}

impl CheckState {
    /// Returns the word for this state, as in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fine => "fine",
            Self::Off => "off",
            Self::Pending => "pending",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
        }
    }
}
