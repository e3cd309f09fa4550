//! The evaluator: decides whether a requester may do an action.
//!
//! 1. Any `Deny` wins. Only the root and admin keys are exempt from that of a bucket.
//! 2. Otherwise one of these must allow the request: the requester's own policies, the policy of
//!    the bucket, a public prefix, or a public ACL.
//! 3. Each limit of the requester, such as a session policy, must allow it too.
//! 4. A private ACL cancels what is allowed to everybody. The public access block suspends it. So
//!    neither ever lifts a `Deny`.
//! 5. A client without a key can at most read, list, upload and delete. It never writes to a site.
//! 6. A request is refused if its patterns take too long to match.

use std::fmt;

use super::{Action, ActionKind, Circumstances, Claim, Claims, Effect, Party, Policy};
use super::{Matching, Statement, Truth};
use crate::bucket::BucketConfig;
use crate::bucket::site::RELEASE_PREFIX;
use crate::object::Acl;

/// What a request acts on.
#[derive(Debug, Clone, Copy)]
pub enum Target<'a> {
    /// The node as a whole.
    Node,
    /// A bucket.
    Bucket(&'a str),
    /// The list of a bucket's keys under a prefix. Without one, the question is about any prefix.
    Listing(&'a str, Option<&'a str>),
    /// An object, by its bucket and key.
    Object(&'a str, &'a str),
    /// The objects of a bucket under a prefix.
    Folder(&'a str, &'a str),
}

/// A question to the evaluator.
#[derive(Debug, Clone, Copy)]
pub struct Query<'a> {
    /// What the request does.
    pub action: Action,
    /// What it acts on.
    pub target: Target<'a>,
    /// The settings of the target's bucket; the defaults if there is none.
    pub bucket: &'a BucketConfig,
    /// The ACL of the object.
    pub acl: Option<Acl>,
    /// `None` if the question is about any request.
    pub circumstances: Option<&'a Circumstances>,
}

/// Who sends a request, and the policies that they bring. The default is a client without a key.
#[derive(Debug, Clone, Default)]
pub struct Requester<'a> {
    /// `aws:username`: the id of a key, or `PROVIDER:SUBJECT`. `None` without a key.
    pub name: Option<String>,
    /// The names of its roles.
    pub roles: Vec<&'a str>,
    /// What its identity provider says about it.
    pub claims: Option<&'a Claims>,
    /// Whether everything is allowed to it, so that only a `Deny` or a limit can refuse.
    pub has_all_rights: bool,
    /// Whether no bucket can deny it anything.
    pub is_exempt: bool,
    /// The policies that give it rights, each with its name. A short form has the empty name.
    pub policies: Vec<(&'a str, &'a Policy)>,
    /// The policies that must allow a request too, each with its name.
    pub limits: Vec<(&'a str, &'a Policy)>,
    /// The roles that may admit it as well. Only a `Deny` on them counts.
    pub other_roles: Vec<&'a str>,
    /// The policies of those roles, each with its name.
    pub other_policies: Vec<(&'a str, &'a Policy)>,
}

/// The answer of the evaluator.
#[derive(Debug, Clone, Copy)]
pub struct Decision<'a> {
    /// Whether the request is allowed. Only [`Truth::Yes`] grants it.
    pub allowed: Truth,
    /// Whether a `Deny` applies.
    pub denied: Truth,
    /// What has decided.
    pub reason: Reason<'a>,
}

/// What has decided a request. Its text is a phrase for people.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason<'a> {
    /// No statement applies.
    Default,
    /// The requester has all rights.
    AllRights,
    /// The label of a statement, and the name of its policy.
    Statement(&'a str, &'a str),
    /// The label of a statement in the policy of the bucket.
    BucketPolicy(&'a str),
    /// A public prefix, or a public ACL.
    Public,
    /// The name of a limit that does not allow the request.
    Limit(&'a str),
    /// The patterns took too long to match.
    TooCostly,
}

/// Whether any of the statements or settings considered so far applies, and which one.
#[derive(Clone, Copy)]
struct Finding<'a> {
    applies: Truth,
    reason: Reason<'a>,
}

/// A query, with the text that the patterns of resources must match.
struct Evaluation<'a, 'q> {
    query: &'q Query<'a>,
    requester: &'q Requester<'a>,
    matching: Matching<'q>,
    path: String,
}

impl<'a> Target<'a> {
    /// Returns the target for asking about `action` on everything in `bucket` under `prefix`.
    /// Without a prefix, the question is about the whole bucket, and the answer [`Truth::Maybe`]
    /// means that the action is allowed somewhere in it.
    pub fn within(action: Action, bucket: &'a str, prefix: Option<&'a str>) -> Self {
        match action.kind() {
            ActionKind::Object => Self::Folder(bucket, prefix.unwrap_or_default()),
            ActionKind::Listing => Self::Listing(bucket, prefix),
            ActionKind::Bucket => Self::Bucket(bucket),
            ActionKind::Node => Self::Node,
        }
    }
}

impl Requester<'_> {
    pub(super) fn claim(&self, name: &str) -> Option<&Claim> {
        self.claims?.get(name)
    }

    /// Returns whether `party` names this requester by its key or by a role. [`Party::Everybody`]
    /// does not count. For a `Deny`, the [`Self::other_roles`] count too.
    fn is_named_by(&self, party: &Party, effect: Effect) -> bool {
        match party {
            Party::Everybody => false,
            // A person's name has a colon and the id of a key has none, so neither can pass for the
            // other.
            Party::User(id) => self.name.as_ref() == Some(id),
            Party::Role(role) => {
                let role = role.as_str();
                self.roles.contains(&role)
                    || (effect == Effect::Deny && self.other_roles.contains(&role))
            }
        }
    }
}

impl<'a> Finding<'a> {
    const NONE: Self = Self {
        applies: Truth::No,
        reason: Reason::Default,
    };

    /// Replaces this finding if the new one applies with more certainty. In a tie, the earlier
    /// reason stays.
    fn add(&mut self, applies: Truth, reason: Reason<'a>) {
        if applies > self.applies {
            *self = Self { applies, reason };
        }
    }

    /// Adds another finding, as [`Self::add`] does.
    fn merge(&mut self, other: Self) {
        self.add(other.applies, other.reason);
    }
}

/// Decides whether `requester` may do what `query` describes.
pub fn decide<'a>(query: &Query<'a>, requester: &Requester<'a>) -> Decision<'a> {
    let path = match query.target {
        Target::Node => String::new(),
        Target::Bucket(bucket) | Target::Listing(bucket, _) => bucket.to_owned(),
        Target::Object(bucket, key) | Target::Folder(bucket, key) => [bucket, "/", key].concat(),
    };
    let evaluation = Evaluation {
        query,
        requester,
        matching: Matching::new(requester),
        path,
    };

    let denial = evaluation.find_denial();
    let grant = evaluation.find_grant();
    let mut allowed = grant.applies;
    let mut reason = grant.reason;
    // A limit can only lower the result, in the order `No < Maybe < Yes`.
    for &(name, policy) in &requester.limits {
        let by_limit = evaluation.find_in_policies(&[(name, policy)], Effect::Allow);
        if by_limit.applies < allowed {
            allowed = by_limit.applies;
            reason = Reason::Limit(name);
        }
    }
    // This test must follow all matches, because any of them may have run out of steps.
    if evaluation.matching.is_exhausted() {
        return Decision {
            allowed: Truth::No,
            denied: Truth::Yes,
            reason: Reason::TooCostly,
        };
    }
    match denial.applies {
        // A certain `Deny` is the reason even if nothing allows the request.
        Truth::Yes => {
            allowed = Truth::No;
            reason = denial.reason;
        }
        // A possible `Deny` makes a certain grant uncertain.
        Truth::Maybe if allowed == Truth::Yes => {
            allowed = Truth::Maybe;
            reason = denial.reason;
        }
        Truth::Maybe | Truth::No => {}
    }
    Decision {
        allowed,
        denied: denial.applies,
        reason,
    }
}

impl<'a> Evaluation<'a, '_> {
    /// Looks for a `Deny` that applies, in the policies of the requester and of the bucket.
    fn find_denial(&self) -> Finding<'a> {
        let requester = self.requester;
        let mut finding = self.find_in_policies(&requester.policies, Effect::Deny);
        finding.merge(self.find_in_policies(&requester.limits, Effect::Deny));
        finding.merge(self.find_in_policies(&requester.other_policies, Effect::Deny));
        if !requester.is_exempt {
            let includes_everybody = true;
            finding.merge(self.find_in_bucket_policy(Effect::Deny, includes_everybody));
        }
        finding
    }

    /// Looks for a statement or a setting that allows the request. Denials and limits are ignored.
    fn find_grant(&self) -> Finding<'a> {
        let Query {
            action,
            bucket,
            acl,
            ..
        } = *self.query;
        if self.requester.has_all_rights {
            return Finding {
                applies: Truth::Yes,
                reason: Reason::AllRights,
            };
        }
        let is_stranger = self.requester.name.is_none();
        if is_stranger && !self.can_be_public() {
            return Finding::NONE;
        }

        let mut finding = self.find_in_policies(&self.requester.policies, Effect::Allow);
        let block = bucket.access_block();
        let is_private = acl == Some(Acl::Private);
        let includes_everybody = !is_private && !block.ignore_policy;
        finding.merge(self.find_in_bucket_policy(Effect::Allow, includes_everybody));
        // S3's `IgnorePublicAcls` suspends the public prefixes too.
        if action.is_reading() && !is_private && !block.ignore_acls {
            finding.add(self.is_published(), Reason::Public);
        }
        finding
    }

    /// Returns whether the request is one that a client without a key can be allowed. Such a client
    /// may never change a bucket that has a site, nor the files of a release.
    fn can_be_public(&self) -> bool {
        let Query { action, bucket, .. } = *self.query;
        // Releases count even without a site, because a site that the bucket gets later would serve
        // them.
        let is_release =
            matches!(self.query.target, Target::Object(_, key) if key.starts_with(RELEASE_PREFIX));
        let writes_to_site = !action.is_reading() && (bucket.site.is_some() || is_release);
        action.can_be_public() && !writes_to_site
    }

    /// Returns whether a public prefix or a public ACL allows a read. For a folder or for any
    /// listing, [`Truth::Maybe`] means that a part of it is public.
    fn is_published(&self) -> Truth {
        let bucket = self.query.bucket;
        let is_folder_public = |prefix: &str| {
            if bucket.has_public_prefix(prefix) {
                return Truth::Yes;
            }
            let has_public_part = bucket.public.iter().any(|it| it.starts_with(prefix));
            if has_public_part {
                Truth::Maybe
            } else {
                Truth::No
            }
        };
        match (self.query.action, self.query.target) {
            // These settings publish only the current versions.
            (Action::GetObjectVersion | Action::ListBucketVersions, _) => Truth::No,
            (_, Target::Object(_, key)) => {
                (self.query.acl == Some(Acl::PublicRead) || bucket.has_public_prefix(key)).into()
            }
            (_, Target::Folder(_, prefix)) => is_folder_public(prefix),
            (_, Target::Listing(_, Some(prefix))) => {
                (bucket.is_listable && bucket.has_public_prefix(prefix)).into()
            }
            (_, Target::Listing(_, None)) if bucket.is_listable => is_folder_public(""),
            (_, Target::Listing(_, None) | Target::Node | Target::Bucket(_)) => Truth::No,
        }
    }

    /// Looks for a statement with that `effect` that applies, in any of the named `policies`.
    fn find_in_policies(&self, policies: &[(&'a str, &'a Policy)], effect: Effect) -> Finding<'a> {
        let mut finding = Finding::NONE;
        for &(name, policy) in policies {
            for statement in self.relevant(policy, effect) {
                let reason = Reason::Statement(&statement.label, name);
                finding.add(self.applies(statement), reason);
            }
        }
        finding
    }

    /// Looks for a statement with that `effect` that applies, in the bucket's policy. It must name
    /// the requester, or name everybody if `includes_everybody` is true.
    fn find_in_bucket_policy(&self, effect: Effect, includes_everybody: bool) -> Finding<'a> {
        let mut finding = Finding::NONE;
        let Some(policy) = &self.query.bucket.policy else {
            return finding;
        };
        for statement in self.relevant(policy, effect) {
            let is_meant = |party: &Party| {
                self.requester.is_named_by(party, effect)
                    || (includes_everybody && *party == Party::Everybody)
            };
            if statement.parties.iter().any(is_meant) {
                let reason = Reason::BucketPolicy(&statement.label);
                finding.add(self.applies(statement), reason);
            }
        }
        finding
    }

    /// Returns the statements of `policy` that have that `effect` on the action.
    fn relevant(&self, policy: &'a Policy, effect: Effect) -> impl Iterator<Item = &'a Statement> {
        let action = self.query.action;
        let statements = policy.statements().iter();
        statements.filter(move |it| it.effect == effect && it.actions.contains(action))
    }

    /// Returns whether the resources and the conditions of a statement fit the request.
    fn applies(&self, statement: &Statement) -> Truth {
        let mut applies = self.fits_resources(statement);
        for condition in &statement.conditions {
            if applies == Truth::No {
                // No further condition can change that, and each would use up steps.
                break;
            }
            applies = applies.min(condition.holds(statement.effect, self.query, &self.matching));
        }
        applies
    }

    /// Returns whether the target is among the resources of a statement, or outside those of its
    /// `NotResource`.
    fn fits_resources(&self, statement: &Statement) -> Truth {
        let patterns = statement.resources.iter();
        let is_listed = match self.query.target {
            Target::Node => return statement.covers_node.into(),
            Target::Folder(..) => {
                Truth::any(patterns.map(|it| it.covers(&self.path, &self.matching)))
            }
            Target::Bucket(_) | Target::Listing(..) | Target::Object(..) => {
                Truth::any(patterns.map(|it| it.matches(&self.path, &self.matching)))
            }
        };
        if statement.excludes_resources {
            !is_listed
        } else {
            is_listed
        }
    }
}

impl fmt::Display for Reason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("no statement allows it"),
            Self::AllRights => f.write_str("the key has all rights"),
            // The short form of a scope is a policy without a name.
            Self::Statement(label, "") => f.write_str(label),
            Self::Statement(label, policy) => write!(f, "{label} of the policy {policy}"),
            Self::BucketPolicy(label) => write!(f, "{label} of the bucket's policy"),
            Self::Public => f.write_str("it is public"),
            Self::Limit(policy) => write!(f, "the limit {policy} does not allow it"),
            Self::TooCostly => f.write_str("the patterns of the policies take too long to match"),
        }
    }
}
