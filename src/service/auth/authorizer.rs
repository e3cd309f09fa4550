//! Gathers what the evaluator of policies needs for a request, and applies its verdict.
//!
//! 1. Policies are read at each decision, so a change also applies to the requests in progress.
//! 2. A node that lacks a named policy answers 503, because that policy might deny.
//! 3. A link has at most the present rights of its creator, judged on the visitor's request.
//! 4. A response that depended on a condition is not public.

use std::net::Ipv4Addr;
use std::sync::Arc;

use gossip_cdn_protocol::io::Unavailable;
use gossip_cdn_protocol::model::grant::identity::Identities;
use gossip_cdn_protocol::model::grant::policy::{
    Action, ActionKind, Circumstances, Policy, Query, Requester, Target, Truth, decide,
};
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::object::Acl;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Record};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_store::{Revision, Store};
use parking_lot::RwLock;

use super::{Denial, Exposure, Identity, Principal, Resource};
use crate::Error;
use crate::buckets::{Bucket, BucketConfig};
use crate::read::Found;

/// The actions that would let a key from STS leave a right behind that outlasts it.
const OUTLASTING_ACTIONS: [Action; 5] = [
    Action::Share,
    Action::ManageAccess,
    Action::PutBucketPolicy,
    Action::DeleteBucketPolicy,
    Action::AssumeRole,
];
/// Whoever may do one of these anywhere in a bucket may learn that it exists.
const USES_OF_BUCKET: [Action; 4] = [
    Action::GetObject,
    Action::ListBucket,
    Action::CreateObject,
    Action::DeleteObject,
];
/// An ACL to evaluate instead of the real one, so that only the principal's own rights count. A
/// private ACL cancels all that the bucket allows to everybody.
const OWN_RIGHTS_ONLY: Option<Acl> = Some(Acl::Private);

/// Decides what a principal may do. Clones share their state.
#[derive(Clone)]
pub(crate) struct Authorizer(Arc<Sources>);

struct Sources {
    store: Store,
    driver: Handle,
    owner: OwnerId,
    /// The identities as of a revision of the store.
    cached: RwLock<Option<(Revision, Arc<Identities>)>>,
}

/// An action on a resource, with the settings of its bucket.
struct Question<'a> {
    action: Action,
    resource: Resource<'a>,
    bucket: BucketConfig,
}

impl Authorizer {
    pub(crate) fn new(store: Store, driver: Handle) -> Self {
        Self(Arc::new(Sources {
            owner: store.identity().owner(),
            store,
            driver,
            cached: RwLock::default(),
        }))
    }

    /// Returns the owner's policies, roles and providers, as this node has them.
    pub(crate) fn identities(&self) -> Result<Arc<Identities>, Error> {
        let Sources { store, cached, .. } = &*self.0;
        let blob = Identities::blob(self.0.owner);
        if let Some((revision, identities)) = &*cached.read()
            && store.is_unchanged(blob, *revision)
        {
            return Ok(Arc::clone(identities));
        }
        // Take the revision before the record, so that a change in between invalidates the cache.
        let revision = store.revision();
        let identities = Arc::new(Identities::of(&store.blob(blob)?.unwrap_or_default()));
        *cached.write() = Some((revision, Arc::clone(&identities)));
        Ok(identities)
    }

    /// Checks that the principal may do `action` on `resource`. Returns who else may see the
    /// response.
    pub(crate) fn check(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<Exposure, Error> {
        match resource {
            Resource::Blob(blob) => self.check_by_guid(principal, action, blob),
            Resource::Membership | Resource::Invitation | Resource::OwnerKey => {
                Ok(check_admin_key_only(principal, resource)?)
            }
            Resource::Node
            | Resource::Bucket(_)
            | Resource::PartOf(_)
            | Resource::Object(..)
            | Resource::Listing(..) => {
                self.check_with_acls(principal, action, resource, || self.acls_of(resource))
            }
        }
    }

    /// Checks that the principal's own rights allow `action` on `resource`. What is allowed to
    /// everybody does not count.
    pub(crate) fn check_own(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        if !principal.is_above_policies() {
            self.check_with_acls(principal, action, resource, || Ok(vec![OWN_RIGHTS_ONLY]))?;
        }
        Ok(())
    }

    /// Returns whether the principal may do `action` on `resource`. Fails if this node cannot know.
    pub(crate) fn permits(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<bool, Error> {
        if principal.is_above_policies() {
            return Ok(true);
        }
        match self.check(principal, action, resource) {
            Ok(_) => Ok(true),
            Err(Error::Denied(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Fails if a `Deny` may apply to `action`, or if the principal has a temporary key and
    /// `action` is forbidden to such keys. The principal needs no `Allow`.
    pub(crate) fn check_not_denied(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        if principal.is_above_policies() {
            return Ok(());
        }
        check_temporary_key(principal, action)?;
        let question = self.question(action, resource)?;
        let identities = self.identities()?;
        let requester = self.requester(principal, &identities)?;
        let query = question.query(None, principal.circumstances.as_deref());
        if decide(&query, &requester).denied != Truth::No {
            return Err(principal.refusal(action).into());
        }
        Ok(())
    }

    /// Checks that the principal may do `action` on `resource`, and returns who else may see the
    /// response. It tries the principal's own rights, then its link, and then what is allowed to
    /// everybody. Only that last step needs the ACLs of the resource's versions, so `acls` reads
    /// them on demand.
    pub(super) fn check_with_acls(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
        acls: impl FnOnce() -> Result<Vec<Option<Acl>>, Error>,
    ) -> Result<Exposure, Error> {
        if resource.owner().is_some_and(|owner| owner != self.0.owner) {
            return self.check_foreign(principal, action, resource, &acls()?);
        }
        // A node without keys gives every client this identity.
        let is_open_node = matches!(principal.identity, Identity::Everybody);
        if principal.is_above_policies() && !is_open_node {
            return Ok(Exposure::Private);
        }
        let question = self.question(action, resource)?;
        if is_open_node {
            // An open node allows everything, so only the exposure is left to decide.
            let stranger = Requester::default();
            let is_public = resource.bucket().is_none()
                || (action.is_reading() && question.allows(&stranger, &acls()?, None));
            return Ok(if is_public {
                Exposure::Public
            } else {
                Exposure::Unguarded
            });
        }

        check_temporary_key(principal, action)?;
        let identities = self.identities()?;
        let requester = self.requester(principal, &identities)?;
        let circumstances = principal.circumstances.as_deref();
        if principal.has_key() && question.allows(&requester, &[OWN_RIGHTS_ONLY], circumstances) {
            self.require_up_to_date_bucket(resource)?;
            return Ok(Exposure::Private);
        }
        if self.is_opened_by_link(principal, &question, &identities)? {
            return Ok(question.exposure_of_link());
        }

        let acls = acls()?;
        if !question.allows(&requester, &acls, circumstances) {
            return Err(question.refusal(principal, &requester).into());
        }
        self.require_up_to_date_access(resource)?;
        Ok(question.exposure(&acls, circumstances))
    }

    /// Returns whether the principal has a link that allows the read which `question` asks for. The
    /// link must cover the resource, and its creator must still have the rights to read and to
    /// share that.
    fn is_opened_by_link(
        &self,
        principal: &Principal,
        question: &Question<'_>,
        identities: &Identities,
    ) -> Result<bool, Error> {
        let Some(link) = principal.link() else {
            return Ok(false);
        };
        let is_read = matches!(question.action, Action::GetObject | Action::ListBucket);
        if !is_read || !link.may_read || !link.shared.opens(question.resource) {
            return Ok(false);
        }
        let circumstances = principal.circumstances.as_deref();
        let Some(creator) = creator_of_link(principal) else {
            // A link without a creator stands for a site that has let its visitor read this. Only
            // a `Deny` overrules that.
            let query = question.query(OWN_RIGHTS_ONLY, circumstances);
            return Ok(decide(&query, &Requester::default()).denied == Truth::No);
        };

        self.require_up_to_date_bucket(question.resource)?;
        let requester = self.requester_behind_link(&creator, identities)?;
        let sharing = Query {
            action: Action::Share,
            target: target_of(Action::Share, question.resource),
            ..question.query(OWN_RIGHTS_ONLY, circumstances)
        };
        let may_share = match decide(&sharing, &requester).allowed {
            Truth::Yes => true,
            // A folder can be listed even if its creator may share only a part of it.
            Truth::Maybe => question.action == Action::ListBucket,
            Truth::No => false,
        };
        Ok(may_share && question.allows(&requester, &[OWN_RIGHTS_ONLY], circumstances))
    }

    /// Checks that the creator of the principal's link may presently do `action` on `resource`,
    /// and has not been forbidden to share it.
    pub(crate) fn check_for_creator(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        let Some(creator) = creator_of_link(principal) else {
            return Err(principal.refusal(action).into());
        };
        self.require_up_to_date_bucket(resource)?;
        let identities = self.identities()?;
        let requester = self.requester_behind_link(&creator, &identities)?;
        let circumstances = principal.circumstances.as_deref();
        let question = self.question(action, resource)?;
        let sharing = Query {
            action: Action::Share,
            ..question.query(OWN_RIGHTS_ONLY, circumstances)
        };
        let is_sharing_denied = decide(&sharing, &requester).denied != Truth::No;
        if !is_sharing_denied && question.allows(&requester, &[OWN_RIGHTS_ONLY], circumstances) {
            Ok(())
        } else {
            Err(principal.refusal(action).into())
        }
    }

    /// Checks a request that names a blob or an object by its GUID. An object needs the same right
    /// as if the request had named its bucket and key.
    fn check_by_guid(
        &self,
        principal: &Principal,
        action: Action,
        blob: BlobId,
    ) -> Result<Exposure, Error> {
        // Internal records, such as the parts of uploads, do not exist for clients.
        if blob.is_hidden() {
            return Err(Error::UnknownPath);
        }
        let Some(owner) = blob.owner().filter(|_| blob.is_of_key()) else {
            return self.check_blob_outside_buckets(principal, action, blob);
        };

        // Only a closed network, whose nodes require keys, has several owners.
        let is_open_node = matches!(principal.identity, Identity::Everybody);
        let is_foreign = !is_open_node && owner != self.0.owner;
        if is_foreign && !action.is_reading() && self.0.owner == OwnerId::FOUNDER {
            // The founder may delete what an expelled guest has left behind. The core refuses all
            // other such writes.
            return self.check(principal, Action::Admin, Resource::Node);
        }

        let record = self.0.store.blob(blob)?.unwrap_or_default();
        let Some((bucket, key)) = record.place() else {
            if is_foreign {
                return Err(Error::UnknownPath);
            }
            // The bucket of a deleted or unknown object is unknown, so the principal needs the
            // right on the whole node. The answer is never treated as public.
            let exposure = self.check_link_or_node_right(principal, action, blob)?;
            return Ok(exposure.max(Exposure::Unguarded));
        };

        let object = Resource::Object(owner, bucket, key);
        let mut versions = record.versions().iter();
        let is_earlier_version = versions.any(|version| version.content.is_archived());
        let verdict = if key.is_empty() && !is_foreign {
            // The record of the empty key has the settings of the bucket.
            self.check(principal, Action::Admin, Resource::Bucket(bucket))
        } else if !is_earlier_version {
            self.check(principal, action, object)
        } else if is_foreign || !principal.has_key() {
            // By its GUID, an earlier version is never public.
            Err(principal.refusal(action).into())
        } else {
            self.check_earlier_version(principal, action, object)
        };
        match verdict {
            Ok(exposure) => Ok(exposure),
            Err(_) if is_foreign => Err(Error::UnknownPath),
            // The same refusal as for an unknown object, so that it reveals neither the name nor
            // the existence. A client without a key gets it for any other error too.
            Err(Error::Denied(_)) => Err(principal.refusal(action).into()),
            Err(_) if !principal.has_key() => Err(principal.refusal(action).into()),
            Err(error) => Err(error),
        }
    }

    /// Checks that the principal's own rights allow `action` on an earlier version of `object`.
    /// Reading one also needs `s3:GetObjectVersion`.
    fn check_earlier_version(
        &self,
        principal: &Principal,
        action: Action,
        object: Resource<'_>,
    ) -> Result<Exposure, Error> {
        if action.is_reading() {
            self.check_own(principal, Action::GetObjectVersion, object)?;
        }
        self.check_with_acls(principal, action, object, || Ok(vec![OWN_RIGHTS_ONLY]))
    }

    /// Checks a request for a blob outside buckets. Anybody may read such a blob if it is public.
    fn check_blob_outside_buckets(
        &self,
        principal: &Principal,
        action: Action,
        blob: BlobId,
    ) -> Result<Exposure, Error> {
        let verdict = self.check_link_or_node_right(principal, action, blob);
        if verdict.is_err() && action == Action::GetObject {
            let record = self.0.store.blob(blob)?;
            if record.as_ref().is_some_and(is_public_blob) {
                self.require_up_to_date_access(Resource::Blob(blob))?;
                return Ok(Exposure::Public);
            }
        }
        verdict
    }

    /// Checks the download of a version that a read has found outside buckets.
    pub(super) fn check_version_outside_buckets(
        &self,
        principal: &Principal,
        found: &Found,
    ) -> Result<(), Error> {
        if principal.is_above_policies() {
            return Ok(());
        }
        // The blob counts as public only if this node has missed no change that may have made it
        // private.
        if is_public_blob(&found.record) && self.require_up_to_date_record(found.blob).is_ok() {
            return Ok(());
        }
        self.check_link_or_node_right(principal, Action::GetObject, found.blob)?;
        Ok(())
    }

    /// Checks that the principal's credential allows `action` on a blob that is in no bucket, or
    /// whose bucket is unknown. A link to the blob allows downloading it. Anything else needs the
    /// equivalent right on the whole node.
    fn check_link_or_node_right(
        &self,
        principal: &Principal,
        action: Action,
        blob: BlobId,
    ) -> Result<Exposure, Error> {
        if let Some(link) = principal.link()
            && link.may_read
            && link.shared.opens(Resource::Blob(blob))
            && action == Action::GetObject
        {
            let creator_may_read = self
                .check_for_creator(principal, Action::ReadNode, Resource::Node)
                .is_ok();
            if !creator_may_read {
                // An upload returns a link even to a key without the right to read. That link works
                // while its creator may still upload, and no `Deny` forbids them to read.
                self.check_for_creator(principal, Action::CreateBlob, Resource::Node)?;
                let mut creator = creator_of_link(principal).ok_or(principal.refusal(action))?;
                creator.circumstances.clone_from(&principal.circumstances);
                self.check_not_denied(&creator, Action::ReadNode, Resource::Node)?;
            }
            return Ok(Exposure::Shared);
        }
        // A refusal names the action that the client has asked for, and not its equivalent.
        match self.check(principal, action_on_node(action), Resource::Node) {
            Err(Error::Denied(_)) => Err(principal.refusal(action).into()),
            verdict => verdict,
        }
    }

    /// Checks a request for a bucket of another owner. Its public objects can be read, nothing can
    /// be changed, and all else looks as if it did not exist.
    fn check_foreign(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
        acls: &[Option<Acl>],
    ) -> Result<Exposure, Error> {
        if !action.is_reading() {
            // The write fails either way, but only a client with this right on the whole node is
            // told the reason.
            self.check(principal, action_on_node(action), Resource::Node)?;
            return Err(Error::OtherOwner(
                "This bucket belongs to another owner, and only that owner's nodes can change it.",
            ));
        }
        let question = self.question(action, resource)?;
        let circumstances = principal.circumstances.as_deref();
        if !question.allows(&Requester::default(), acls, circumstances) {
            return Err(Error::UnknownPath);
        }
        self.require_up_to_date_access(resource)?;
        Ok(question.exposure(acls, circumstances))
    }

    /// Returns the principal as the evaluator sees it, with its name, roles and policies. The
    /// holder of a link counts as a client without a key. Fails if one of a person's roles has
    /// ended, or if this node lacks a policy or may have missed a change of one.
    pub(super) fn requester<'a>(
        &self,
        principal: &'a Principal,
        identities: &'a Identities,
    ) -> Result<Requester<'a>, Error> {
        let mut requester = Requester::default();
        match &principal.identity {
            Identity::Anonymous | Identity::Link(_) | Identity::Rejected(_) => {}
            Identity::Everybody | Identity::Admin | Identity::AdminSession | Identity::Root => {
                // The evaluator needs a name to see that there is a key. The empty one matches no
                // issued key, and a pattern with `${aws:username}` allows nothing for it.
                requester.name = Some(String::new());
                requester.has_all_rights = true;
                // No bucket can deny these keys anything, but it can deny their temporary keys.
                requester.is_exempt = principal.temporary.is_none();
            }
            Identity::Issued(key) => {
                requester.name = Some(key.username());
                self.add_scope(&mut requester, &key.scope, identities)?;
            }
            Identity::Subject(subject) => {
                self.require_up_to_date_record(Identities::blob(self.0.owner))?;
                requester.name = Some(subject.name.clone());
                requester.claims = Some(&subject.claims);
                for (name, role) in identities.roles_of(subject).ok_or(Denial::RoleEnded)? {
                    requester.roles.push(name);
                    self.add_scope(&mut requester, &role.scope, identities)?;
                }
                // A person could avoid a role by asking their provider for fewer claims. So the
                // `Deny` statements of the roles that they might have apply too. These roles allow
                // nothing, so their policies are collected apart.
                let mut other = Requester::default();
                for (name, role) in identities.other_roles_of(subject) {
                    requester.other_roles.push(name);
                    self.add_scope(&mut other, &role.scope, identities)?;
                }
                requester.other_policies = [other.policies, other.limits].concat();
            }
        }
        if let Some(terms) = &principal.temporary
            && let Some(policy) = &terms.policy
        {
            requester.limits.push(("of the session", policy));
        }
        Ok(requester)
    }

    /// Returns the `creator` of a link as the evaluator sees them. A bucket's `Deny` applies even
    /// to the links of the root key and the admin key, although these keys are exempt from it.
    fn requester_behind_link<'a>(
        &self,
        creator: &'a Principal,
        identities: &'a Identities,
    ) -> Result<Requester<'a>, Error> {
        Ok(Requester {
            is_exempt: false,
            ..self.requester(creator, identities)?
        })
    }

    /// Adds the policies and the limits of `scope` to `requester`. Fails if this node lacks one.
    fn add_scope<'a>(
        &self,
        requester: &mut Requester<'a>,
        scope: &'a KeyScope,
        identities: &'a Identities,
    ) -> Result<(), Error> {
        let find = |name: &'a String| -> Result<(&'a str, &'a Policy), Error> {
            self.require_up_to_date_record(Identities::blob(self.0.owner))?;
            let policy = identities.policies.get(name).ok_or_else(|| {
                let why = format!(
                    "This node does not have the key's policy {name} yet. Try again, or ask an \
                     admin whether it exists."
                );
                let retry_seconds = 1;
                Error::Busy(retry_seconds, why)
            })?;
            Ok((name, policy))
        };
        // The key's own permissions are a policy without a name.
        requester.policies.push(("", scope.short_form()));
        for name in scope.policies() {
            requester.policies.push(find(name)?);
        }
        for name in scope.limits() {
            requester.limits.push(find(name)?);
        }
        Ok(())
    }

    /// Pairs `action` and `resource` with the settings of the resource's bucket.
    fn question<'a>(&self, action: Action, resource: Resource<'a>) -> Result<Question<'a>, Error> {
        Ok(Question {
            action,
            resource,
            bucket: self.config_of(resource)?,
        })
    }

    /// Returns the settings of the resource's bucket, or the defaults if there is no such bucket.
    pub(super) fn config_of(&self, resource: Resource<'_>) -> Result<BucketConfig, Error> {
        let Some(name) = resource.bucket() else {
            return Ok(BucketConfig::default());
        };
        let owner = resource.owner().unwrap_or(self.0.owner);
        let bucket = Bucket::read(&self.0.store, owner, name)?;
        Ok(bucket.map(|bucket| bucket.config).unwrap_or_default())
    }

    /// Returns the ACLs of an object's concurrent versions, any of which a client can ask for. Any
    /// other resource, and an object that does not exist, has one entry without an ACL.
    pub(super) fn acls_of(&self, resource: Resource<'_>) -> Result<Vec<Option<Acl>>, Error> {
        let mut acls = Vec::new();
        if let Resource::Object(owner, bucket, key) = resource
            && let Some(record) = self.0.store.blob(BlobId::of_key(owner, bucket, key))?
        {
            acls.extend(record.payloads().filter_map(|it| Some(it.object()?.acl)));
        }
        if acls.is_empty() {
            acls.push(None);
        }
        Ok(acls)
    }

    /// Fails if this node's disk was too full to store a change that may have made the resource
    /// private.
    pub(super) fn require_up_to_date_access(&self, resource: Resource<'_>) -> Result<(), Error> {
        self.require_up_to_date_bucket(resource)?;
        if let Resource::Blob(blob) = resource {
            self.require_up_to_date_record(blob)
        } else if let Resource::Object(owner, bucket, key) = resource
            && self.0.driver.missed_restrictions().is_some()
        {
            // Usually nothing was missed, and the test above then avoids computing this GUID.
            self.require_up_to_date_record(BlobId::of_key(owner, bucket, key))
        } else {
            Ok(())
        }
    }

    /// Fails if this node's disk was too full to store a change of the resource's bucket, which may
    /// have added a `Deny`.
    fn require_up_to_date_bucket(&self, resource: Resource<'_>) -> Result<(), Error> {
        if let Some(bucket) = resource.bucket()
            && self.0.driver.missed_restrictions().is_some()
        {
            // The settings of a bucket are the record of its empty key.
            let owner = resource.owner().unwrap_or(self.0.owner);
            self.require_up_to_date_record(BlobId::of_key(owner, bucket, ""))?;
        }
        Ok(())
    }

    /// Fails if this node's disk was too full to store a change of the record `blob` that may have
    /// restricted access.
    fn require_up_to_date_record(&self, blob: BlobId) -> Result<(), Error> {
        let missed = self.0.driver.missed_restrictions();
        if missed.is_some_and(|missed| missed.affects(blob)) {
            return Err(Unavailable::DiskFull.into());
        }
        Ok(())
    }
}

impl Question<'_> {
    /// Returns this question in the evaluator's form, for a version with that `acl`. Without
    /// `circumstances`, it asks about any request rather than a particular one.
    fn query<'a>(
        &'a self,
        acl: Option<Acl>,
        circumstances: Option<&'a Circumstances>,
    ) -> Query<'a> {
        Query {
            action: self.action,
            target: target_of(self.action, self.resource),
            bucket: &self.bucket,
            acl,
            circumstances,
        }
    }

    /// Returns whether `requester` may do the action under every one of `acls`. They belong to
    /// concurrent versions, and a client can ask for whichever it likes.
    fn allows(
        &self,
        requester: &Requester<'_>,
        acls: &[Option<Acl>],
        circumstances: Option<&Circumstances>,
    ) -> bool {
        acls.iter().all(|acl| {
            let query = self.query(*acl, circumstances);
            match self.resource {
                Resource::PartOf(bucket) => allows_in_part(&query, bucket, requester),
                Resource::Node
                | Resource::Membership
                | Resource::Invitation
                | Resource::OwnerKey
                | Resource::Blob(_)
                | Resource::Bucket(_)
                | Resource::Object(..)
                | Resource::Listing(..) => decide(&query, requester).allowed == Truth::Yes,
            }
        })
    }

    /// Returns who else may see the response to a request that is allowed without a key. The
    /// response is public only if the request is a read that no condition restricts.
    fn exposure(&self, acls: &[Option<Acl>], circumstances: Option<&Circumstances>) -> Exposure {
        let stranger = Requester::default();
        // The zip of a folder has each object that its client may read, so a condition can make it
        // differ from client to client.
        let is_conditional_folder =
            !matches!(self.resource, Resource::Object(..)) && self.depends_on_circumstances();
        if !self.action.is_reading() || is_conditional_folder {
            return Exposure::Private;
        }
        let is_always_allowed = self.allows(&stranger, acls, None);
        if is_always_allowed {
            return Exposure::Public;
        }
        // A condition has allowed the request. Ask again without the client's address: if the
        // address was needed, the scripts of other sites must not get the response through a
        // browser that has such an address.
        let from_outside = circumstances.map(|circumstances| Circumstances {
            address: Ipv4Addr::UNSPECIFIED.into(),
            ..circumstances.clone()
        });
        if self.allows(&stranger, acls, from_outside.as_ref()) {
            Exposure::Shared
        } else {
            Exposure::Private
        }
    }

    /// Returns who else may see a response that a link has allowed: whoever has the link, unless
    /// the bucket's policy has a condition that could refuse another request.
    fn exposure_of_link(&self) -> Exposure {
        if self.depends_on_circumstances() {
            Exposure::Private
        } else {
            Exposure::Shared
        }
    }

    fn depends_on_circumstances(&self) -> bool {
        let policy = self.bucket.policy.as_ref();
        policy.is_some_and(Policy::depends_on_circumstances)
    }

    /// Returns the reason for refusing this question. If a listing is refused although both the
    /// client and strangers may read the files in it, the reason says that the folder cannot be
    /// listed. That reveals only what the client could find out anyway.
    fn refusal(&self, principal: &Principal, requester: &Requester<'_>) -> Denial {
        if self.action == Action::ListBucket && matches!(self.resource, Resource::Listing(..)) {
            let reading = Query {
                action: Action::GetObject,
                target: target_of(Action::GetObject, self.resource),
                ..self.query(None, principal.circumstances.as_deref())
            };
            let stranger = Requester::default();
            let allows = |requester| decide(&reading, requester).allowed == Truth::Yes;
            if allows(&stranger) && allows(requester) {
                return Denial::NotListable;
            }
        }
        principal.refusal(self.action)
    }
}

/// Returns whether `requester` may do the action of `query` somewhere in `bucket`.
///
/// Many clients first ask about their bucket, or create it. So some actions on a bucket are also
/// allowed to those who use it, unless they are denied.
fn allows_in_part(query: &Query<'_>, bucket: &str, requester: &Requester<'_>) -> bool {
    let decision = decide(query, requester);
    if query.action.kind() != ActionKind::Bucket {
        // `Maybe` means that the action is allowed in a part of the bucket.
        return decision.allowed != Truth::No;
    }
    if decision.allowed == Truth::Yes {
        return true;
    }

    // The action is not allowed in itself, but one of these uses of the bucket may imply it.
    let uses: &[Action] = if query.action == Action::CreateBucket {
        &[Action::CreateObject]
    } else {
        &USES_OF_BUCKET
    };
    let is_possible = |&action: &Action| {
        let query = Query {
            action,
            target: Target::within(action, bucket, None),
            ..*query
        };
        decide(&query, requester).allowed != Truth::No
    };
    let has_key = requester.name.is_some();
    let may_be_implied = has_key || query.action.can_be_public();
    may_be_implied && decision.denied == Truth::No && uses.iter().any(is_possible)
}

/// Returns what the patterns of a policy must match for `action` on `resource`.
pub(super) fn target_of(action: Action, resource: Resource<'_>) -> Target<'_> {
    match resource {
        Resource::Object(_, bucket, key) => Target::Object(bucket, key),
        Resource::Listing(_, bucket, prefix) => Target::within(action, bucket, Some(prefix)),
        Resource::Bucket(bucket) => Target::within(action, bucket, Some("")),
        Resource::PartOf(bucket) => Target::within(action, bucket, None),
        Resource::Node
        | Resource::Membership
        | Resource::Invitation
        | Resource::OwnerKey
        | Resource::Blob(_) => Target::Node,
    }
}

/// Returns the action on the node that stands for `action` on a blob outside buckets. An action
/// that has no equivalent needs the admin right.
pub(super) fn action_on_node(action: Action) -> Action {
    const EQUIVALENTS: [(Action, Action); 5] = [
        (Action::GetObject, Action::ReadNode),
        (Action::Share, Action::ReadNode),
        (Action::CreateObject, Action::CreateBlob),
        (Action::PutObject, Action::PutBlob),
        (Action::DeleteObject, Action::DeleteBlob),
    ];
    for (on_object, on_node) in EQUIVALENTS {
        if on_object == action {
            return on_node;
        }
    }
    Action::Admin
}

/// Returns the creator of the principal's link, without the circumstances of the request. Returns
/// `None` if there is no link, and for the visitor of a site.
fn creator_of_link(principal: &Principal) -> Option<Principal> {
    let (_, identity) = principal.link()?.creator.as_ref()?;
    Some(identity.clone().into())
}

/// Fails if the principal has a temporary key from STS, and `action` could leave a right behind
/// that outlasts that key.
fn check_temporary_key(principal: &Principal, action: Action) -> Result<(), Denial> {
    if principal.temporary.is_some() && OUTLASTING_ACTIONS.contains(&action) {
        return Err(Denial::Temporary);
    }
    Ok(())
}

/// Checks the access to the members and the secrets of the network. No policy can grant that: it
/// needs the admin key, or an open node. A session of the admin key may manage the members, but
/// gets no secret.
fn check_admin_key_only(principal: &Principal, resource: Resource<'_>) -> Result<Exposure, Denial> {
    match principal.identity {
        Identity::Everybody => Ok(Exposure::Public),
        Identity::Admin => Ok(Exposure::Private),
        Identity::AdminSession if matches!(resource, Resource::Membership) => Ok(Exposure::Private),
        Identity::AdminSession | Identity::Root | Identity::Issued(_) | Identity::Subject(_) => {
            Err(Denial::NeedsAdminKey)
        }
        Identity::Anonymous | Identity::Link(_) | Identity::Rejected(_) => {
            Err(principal.refusal(Action::Admin))
        }
    }
}

/// Returns whether a blob outside buckets exists and is public. All its concurrent versions must be
/// public, because a client that may read a blob can ask for any of them.
fn is_public_blob(record: &Record) -> bool {
    let exists = record.payloads().next().is_some();
    exists && record.payloads().all(|payload| payload.is_public_blob())
}
