//! Keys, links and invitations as facts, and what ends together with a key, a role or a bucket.

use gossip_cdn_protocol::model::grant::identity::Identities;
use gossip_cdn_protocol::model::grant::ledger::IssuedInvitation;
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::grant::stored_link::StoredLink;
use gossip_cdn_protocol::model::grant::{IssuedKey, KeyId};
use gossip_cdn_schema::keys::path_of;
use gossip_cdn_schema::plural::counted;
use percent_encoding::percent_decode_str;

use super::owner::access_log_fact;
use super::{Consequence, Effect, Fact, Kind, Topic, changes_of_bucket};
use crate::buckets::BucketConfig;
use crate::{Error, Service};

/// Returns the fact of the key that clients call `id`.
pub fn key_fact(id: &str, scope: &KeyScope) -> Fact {
    let text = format!("the key {id} ({})", scope.entries().join(" "));
    Fact::new(Kind::Grant, Topic::Key, id, "", text)
}

/// Returns the fact of a stored link.
pub fn link_fact(link: &StoredLink) -> Fact {
    let id = link.id().to_string();
    let path = percent_decode_str(link.path.trim_start_matches('/')).decode_utf8_lossy();
    // A link has a quota if it takes uploads.
    let right = match (link.may_read, link.quota) {
        (true, Some(_)) => "reads and uploads into",
        (false, _) => "uploads into",
        (true, None) => "reads",
    };
    let text = format!("the link {id}, which {right} {path}");
    Fact::new(Kind::Grant, Topic::Link, &id, &path, text)
}

pub(super) fn invitation_fact(id: KeyId, invitation: &IssuedInvitation) -> Fact {
    let invited = match &invitation.guest {
        Some(guest) => format!("the guest {guest}"),
        None => counted(invitation.nodes as usize, "node"),
    };
    let text = format!("the invitation {id} for {invited}");
    Fact::new(Kind::Grant, Topic::Invitation, &id.to_string(), "", text)
}

/// Returns one consequence for each of `links`, which says that it ends.
fn ends_of(links: &[StoredLink]) -> impl Iterator<Item = Consequence> {
    links.iter().filter_map(|link| link_fact(link).ends())
}

impl Service {
    /// Returns the valid links to the bucket `name`, or to something in it.
    pub(super) async fn links_into(&self, name: &str) -> Result<Vec<StoredLink>, Error> {
        let root = path_of(name, "");
        let mut links = self.valid_links().await?;
        links.retain(|link| link.path.starts_with(&root));
        Ok(links)
    }

    /// Returns a consequence for each stored link that ends if `key` is revoked. If its holder may
    /// know links that do not end, a further one says so.
    pub async fn side_effects_of_revoking(
        &self,
        key: &IssuedKey,
    ) -> Result<Vec<Consequence>, Error> {
        let links = self.valid_links().await?;
        let access = self.driver.access()?;
        let (ending, lasting): (Vec<_>, Vec<_>) = links.into_iter().partition(|link| {
            // A rotation passes the links of a key on to its successor. So a link also ends with
            // any successor of its creator.
            let creator = link.creator.id();
            access.ledger().lineage(creator).any(|id| id == key.id)
        });

        let mut consequences = Vec::from_iter(ends_of(&ending));
        if !lasting.is_empty() && self.may_list_all_links(key) {
            consequences.push(Consequence {
                effect: Effect::Changes,
                topic: Topic::Link,
                path: String::new(),
                text: format!(
                    "leaves the links of other keys working, whose URLs the key {} could read as \
                     an admin; revoke them (`gossip-cdn share ls` lists them), and share again",
                    key.public_id()
                ),
            });
        }
        Ok(consequences)
    }

    /// Returns a consequence for each stored link that ends if the identities become `after`,
    /// because its creator loses a role.
    pub async fn side_effects_of_roles(
        &self,
        after: &Identities,
    ) -> Result<Vec<Consequence>, Error> {
        let mut links = self.valid_links().await?;
        links.retain(|link| {
            let creator = self.valid_subject_of(link);
            // `roles_of` returns `None` as soon as one of the person's roles has ended.
            creator.is_some_and(|creator| after.roles_of(&creator).is_none())
        });
        Ok(ends_of(&links).collect())
    }

    /// Returns all that ends with the bucket `name`: its grants, its links and its access log.
    pub(crate) async fn consequences_of_removing(
        &self,
        name: &str,
    ) -> Result<Vec<Consequence>, Error> {
        let owner = self.owner_settings()?;
        let config = self
            .buckets
            .bucket(name)?
            .ok_or(Error::UnknownBucket)?
            .config;
        let nothing = BucketConfig::default();
        let mut all = changes_of_bucket(&self.encryption, &owner, name, &config, &nothing);
        // Only an empty bucket can be removed, so the end of its safeguards and of its `Deny`
        // statements affects no file.
        all.retain(|consequence| !matches!(consequence.topic, Topic::Protection | Topic::Deny));

        all.extend(ends_of(&self.links_into(name).await?));
        if let Some(log) = owner.access_logs.get(name) {
            all.extend(access_log_fact(name, log).ends());
        }
        Ok(all)
    }
}
