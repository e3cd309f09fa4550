//! What a change of settings exposes, deletes and ends, and how a client confirms that.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The request header with the `confirmation` of a list of consequences. Any other value, such as
/// `ask`, gets the list with status 409 unless it is empty.
pub const CONFIRM: &str = "confirm";
/// The response header with the text of one consequence, percent-encoded beyond ASCII.
pub const CONSEQUENCE: &str = "consequence";

/// One thing that a change does.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Consequence {
    /// The kind of consequence.
    pub effect: Effect,
    /// The kind of setting that it concerns.
    pub topic: Topic,
    /// The text with which all affected paths begin, as `BUCKET/KEY`. Empty for the whole network.
    pub path: String,
    /// A phrase such as `grants public read access to photos/`.
    pub text: String,
}

/// The kind of a consequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// Somebody may get more than before.
    Exposes,
    /// Somebody may get more or less than before.
    Changes,
    /// Files are deleted, now or later.
    Deletes,
    /// Somebody may get less than before, or a service or a protection ends.
    Ends,
}

/// The kind of a setting or a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    /// A public bucket or prefix, or the right to list or to publish files.
    Public,
    /// An object with a public ACL.
    PublicFile,
    /// A statement that allows something, in the policy of a bucket.
    BucketPolicy,
    /// A statement that denies something, or a public access block.
    Deny,
    /// A CORS rule.
    Cors,
    /// A lifecycle rule.
    Lifecycle,
    /// Versions, locks, the trash or encryption.
    Protection,
    /// A rule that sends events to a webhook.
    Events,
    /// A webhook.
    Webhook,
    /// An access log.
    AccessLog,
    /// A site, or one of its rules, origins, logins or proxy targets.
    Site,
    /// A site's password, or its limit on addresses or rates.
    Guard,
    /// A host name of a site.
    SiteName,
    /// A host name of the API.
    ApiName,
    /// A domain of the name servers.
    Domain,
    /// An issued key.
    Key,
    /// A stored link.
    Link,
    /// An invitation.
    Invitation,
    /// A statement that allows something, in a named policy.
    Policy,
    /// A role.
    Role,
    /// An identity provider.
    Provider,
}

/// The members of the problem with which a node asks for a confirmation.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Unconfirmed {
    /// All that the change would do.
    pub consequences: Vec<Consequence>,
    /// The value of the header `Confirm` that accepts exactly this list.
    pub confirmation: String,
}

impl Unconfirmed {
    /// Returns the message for a client that has not confirmed the list.
    pub fn explain(&self) -> String {
        const MAX_LISTED: usize = 10;
        // Each text begins with a verb, and continues a sentence that begins with "it".
        let listed = self.consequences.iter().take(MAX_LISTED);
        let mut texts = Vec::from_iter(listed.map(|it| it.text.as_str()));
        if self.consequences.len() > MAX_LISTED {
            texts.push("does more");
        }
        format!(
            "Nothing was changed, because this needs a confirmation: it {}. To confirm, use \
             --yes on the command line, or send the request again with the header `Confirm: {}`.",
            texts.join("; it "),
            self.confirmation
        )
    }
}

impl Topic {
    /// Returns the topic's name in JSON.
    pub fn name(self) -> String {
        let name = serde_json::to_value(self).unwrap_or_default();
        name.as_str().unwrap_or_default().to_owned()
    }
}
