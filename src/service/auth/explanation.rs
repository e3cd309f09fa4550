//! Describes rights for people: which statement decides a request, and where a key may work.

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip_cdn_protocol::model::grant::IssuedKey;
use gossip_cdn_protocol::model::grant::identity::{Identities, Subject};
use gossip_cdn_protocol::model::grant::policy::{
    Action, ActionKind, Claim, Query, Requester, Target, Truth, decide,
};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::object::Acl;
use gossip_cdn_schema::access::{ExplanationResponse, Verdict};

use super::authorizer::{Authorizer, target_of};
use super::{Identity, Principal, Resource};
use crate::buckets::BucketConfig;
use crate::{Error, Service};

/// The actions by which the console recognizes the rights in a place.
const TYPICAL: [Action; 7] = [
    Action::GetObject,
    Action::ListBucket,
    Action::CreateObject,
    Action::PutObject,
    Action::PutObjectTagging,
    Action::DeleteObject,
    Action::Admin,
];
/// The actions by which the console recognizes the rights on the whole node.
const TYPICAL_OF_NODE: [Action; 4] = [
    Action::ReadNode,
    Action::CreateBlob,
    Action::DeleteBlob,
    Action::Admin,
];

impl Authorizer {
    /// Returns `principal` as the evaluator sees it, but without the name of a subject, so that the
    /// answer holds for anybody who has its roles.
    fn typical_requester<'a>(
        &self,
        principal: &'a Principal,
        identities: &'a Identities,
    ) -> Result<Requester<'a>, Error> {
        let mut requester = self.requester(principal, identities)?;
        if principal.subject().is_some() {
            // With an empty name, the evaluator treats `${aws:username}` as unknown.
            requester.name = Some(String::new());
        }
        Ok(requester)
    }
}

impl Service {
    /// Returns whether `who` may do `action` somewhere under `path`, which is `BUCKET/PREFIX`. What
    /// is allowed to everybody does not count.
    pub(crate) async fn has_own_right_under(
        &self,
        who: &str,
        action: Action,
        path: &str,
    ) -> Result<Truth, Error> {
        let principal = self.principal_named(who).await?;
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let authorizer = &self.blobs.authorizer;
        let identities = authorizer.identities()?;
        let requester = authorizer.typical_requester(&principal, &identities)?;
        // Without a prefix, the question is whether the action is allowed anywhere in the bucket.
        let prefix = (!prefix.is_empty()).then_some(prefix);
        let query = Query {
            action,
            target: Target::within(action, bucket, prefix),
            bucket: &authorizer.config_of(Resource::Bucket(bucket))?,
            // This ACL cancels what is allowed to everybody.
            acl: Some(Acl::Private),
            circumstances: None,
        };
        Ok(decide(&query, &requester).allowed)
    }

    /// Returns whether `key` may list everybody's stored links, at least under some conditions and
    /// before it has expired. Returns `true` if that cannot be decided.
    pub(crate) fn may_list_all_links(&self, key: &IssuedKey) -> bool {
        let principal = Principal::from(Identity::Issued(Arc::new(key.clone())));
        let authorizer = &self.blobs.authorizer;
        let Ok(identities) = authorizer.identities() else {
            return true;
        };
        let Ok(requester) = authorizer.requester(&principal, &identities) else {
            return true;
        };
        let query = Query {
            action: Action::ManageAccess,
            target: Target::Node,
            bucket: &BucketConfig::default(),
            acl: None,
            circumstances: None,
        };
        decide(&query, &requester).allowed != Truth::No
    }

    /// Says whether `who` may do `action` on `path`, and which statement decides that.
    ///
    /// `who` is the id of a key, `role/NAME`, or `*` for a client without a key. `path` is
    /// `BUCKET/KEY` or `BUCKET`, and empty for the whole node.
    pub async fn explain(
        &self,
        who: &str,
        action: Action,
        path: &str,
    ) -> Result<ExplanationResponse, Error> {
        let principal = self.principal_named(who).await?;
        let owner = self.buckets.owner;
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        let resource = match action.kind() {
            ActionKind::Node => Resource::Node,
            ActionKind::Bucket if path.is_empty() => Resource::Node,
            ActionKind::Bucket => Resource::Bucket(bucket),
            ActionKind::Listing => Resource::Listing(owner, bucket, key),
            // Without a key, the question is about all objects of the bucket.
            ActionKind::Object if key.is_empty() => Resource::Listing(owner, bucket, key),
            ActionKind::Object => Resource::Object(owner, bucket, key),
        };

        let authorizer = &self.blobs.authorizer;
        let identities = authorizer.identities()?;
        let requester = authorizer.typical_requester(&principal, &identities)?;
        let query = Query {
            action,
            target: target_of(action, resource),
            bucket: &authorizer.config_of(resource)?,
            // The list is never empty. Of concurrent versions, the first one is explained.
            acl: authorizer.acls_of(resource)?[0],
            circumstances: None,
        };
        let decision = decide(&query, &requester);
        Ok(ExplanationResponse {
            verdict: match decision.allowed {
                Truth::Yes => Verdict::Allowed,
                Truth::Maybe => Verdict::Depends,
                Truth::No => Verdict::Refused,
            },
            reason: decision.reason.to_string(),
        })
    }

    /// Returns the principal for `who`: the id of a key, `role/NAME`, or `*` for a client without a
    /// key. For a role, it makes up a subject with just the claims that the role requires.
    async fn principal_named(&self, who: &str) -> Result<Principal, Error> {
        let unknown = || {
            let why = format!("{who} is neither a valid key, nor role/NAME of a role, nor *.");
            Error::NotFound("no-key", why)
        };
        if who == "*" {
            return Ok(self.anonymous());
        }
        let Some(name) = who.strip_prefix("role/") else {
            // `who` is the id of a key.
            let key = self.find_lasting_key(who).await?.ok();
            let principal = key.map(|key| key.principal).filter(Principal::has_key);
            return principal.ok_or_else(unknown);
        };

        let identities = self.blobs.authorizer.identities()?;
        let role = identities.roles.get(name).ok_or_else(unknown)?;
        let claims = role.claims.clone().into_iter();
        let subject = Subject {
            name: who.to_owned(),
            roles: [(name.to_owned(), role.id)].into(),
            claims: claims
                .map(|(claim, value)| (claim, Claim::Text(value)))
                .collect(),
        };
        Ok(Identity::Subject(Arc::new(subject)).into())
    }

    /// Returns permissions in the short form that roughly describe the principal's own rights. The
    /// console hides what they do not cover.
    pub fn approximate_permissions(&self, principal: &Principal) -> Result<Vec<String>, Error> {
        if principal.is_above_policies() {
            return Ok(vec![Right::Admin.name().to_owned()]);
        }
        // A key without named policies or limits has its rights in the short form already.
        if let Some(key) = principal.issued_key()
            && key.scope.names().next().is_none()
            && principal.temporary.is_none()
        {
            return Ok(key.scope.entries());
        }

        let identities = self.blobs.authorizer.identities()?;
        let requester = self.blobs.authorizer.requester(principal, &identities)?;
        // Joins the names of the rights that may allow `actions` at `place`, which is a bucket and
        // a prefix, or `None` for the whole node.
        let rights_at = |actions: &[Action], place: Option<(&str, &str)>| {
            let mut names = Vec::new();
            for &action in actions {
                let target = match place {
                    Some((bucket, prefix)) => Target::within(action, bucket, Some(prefix)),
                    None => Target::Node,
                };
                let query = Query {
                    action,
                    target,
                    bucket: &BucketConfig::default(),
                    acl: None,
                    circumstances: principal.circumstances.as_deref(),
                };
                if decide(&query, &requester).allowed != Truth::No {
                    names.push(action.right().name());
                }
            }
            names.join(",")
        };

        let mut permissions = BTreeSet::new();
        let rights_on_node = rights_at(&TYPICAL_OF_NODE, None);
        if !rights_on_node.is_empty() {
            permissions.insert(rights_on_node);
        }
        for (beginning, is_prefix) in resource_beginnings(&requester) {
            let (bucket, prefix) = beginning.split_once('/').unwrap_or((&beginning, ""));
            let rights = rights_at(&TYPICAL, Some((bucket, prefix)));
            // Rights to a single path are left out.
            if is_prefix && !rights.is_empty() {
                permissions.insert(format!("{rights}:{beginning}*"));
            }
        }
        Ok(permissions.into_iter().collect())
    }

    /// Returns the names of the buckets that the principal's own policies mention. A name that ends
    /// in `*` is a prefix.
    pub(crate) fn bucket_patterns(&self, principal: &Principal) -> Result<BTreeSet<String>, Error> {
        let identities = self.blobs.authorizer.identities()?;
        let requester = self.blobs.authorizer.requester(principal, &identities)?;
        let mut patterns = BTreeSet::new();
        for (beginning, is_prefix) in resource_beginnings(&requester) {
            patterns.insert(match beginning.split_once('/') {
                Some((bucket, _)) => bucket.to_owned(),
                None if is_prefix => format!("{beginning}*"),
                None => beginning,
            });
        }
        Ok(patterns)
    }
}

/// Returns the resources on which the policies of `requester` may allow something. Each is given as
/// the text before its first wildcard, and whether it has a wildcard, which makes that text a
/// prefix.
fn resource_beginnings(requester: &Requester<'_>) -> BTreeSet<(String, bool)> {
    let mut places = BTreeSet::new();
    if requester.has_all_rights {
        places.insert((String::new(), true));
    }
    for (_, policy) in requester.policies.iter().chain(&requester.limits) {
        places.extend(policy.resource_prefixes(requester));
    }
    places
}
