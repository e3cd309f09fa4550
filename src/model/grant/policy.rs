//! Policies in the language of AWS's IAM, which is the one model of rights (proposal 0086).
//!
//! 1. A policy is enforced as a whole, or refused when it is parsed. Nothing in it is skipped.
//! 2. One function, [`decide`], judges every request.
//! 3. Its logic has three values ([`Truth`]), so it also answers questions about a whole folder,
//!    and about a request whose circumstances are unknown.
//!
//! | module | subject |
//! |---|---|
//! | `action` | what a request does |
//! | `pattern` | wildcards and variables |
//! | `condition` | the operators, and the facts that they test |
//! | `document` | parsing the JSON |
//! | `decision` | the evaluator |
//! | `outline` | what a statement says, for people |

mod action;
mod condition;
mod decision;
mod document;
mod outline;
mod pattern;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::ops::Not;
use std::sync::Arc;
use std::{fmt, iter};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

pub use self::action::{Action, ActionKind, ActionSet};
pub(crate) use self::condition::Condition;
pub use self::condition::{Circumstances, Claim, Claims};
pub use self::decision::{Decision, Query, Reason, Requester, Target, decide};
pub use self::document::{ACCOUNT, each};
pub use self::outline::Outline;
use self::pattern::Matching;
pub(crate) use self::pattern::{Pattern, Piece};

/// The largest policy, in bytes, as for a bucket at AWS.
pub const MAX_POLICY: usize = 20 << 10;
/// How many bytes of text a thread keeps in parsed form.
const MAX_CACHED: usize = 1 << 20;

/// A value of Kleene's logic. `min` is the conjunction, and `max` the disjunction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Truth {
    /// False for every request that the question covers.
    No,
    /// True for some of them, or unknown.
    Maybe,
    /// True for all of them.
    Yes,
}

/// A parsed policy, with the text that its author has written. Clones share it.
#[derive(Clone)]
pub struct Policy {
    text: Arc<str>,
    statements: Arc<[Statement]>,
}

/// Whether a statement allows or denies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Allow,
    Deny,
}

/// Somebody whom a bucket's policy names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Party {
    Everybody,
    /// The key with that id.
    User(String),
    Role(String),
}

/// One rule of a policy.
#[derive(Debug, Clone)]
pub(crate) struct Statement {
    /// How a person finds it in its policy, such as `statement 2 (NoDeletes)`.
    pub(crate) label: String,
    pub(crate) effect: Effect,
    /// Empty unless the policy is that of a bucket.
    pub(crate) parties: Vec<Party>,
    pub(crate) actions: ActionSet,
    /// Patterns of `BUCKET` and `BUCKET/KEY`.
    pub(crate) resources: Vec<Pattern>,
    /// Whether it applies to all resources except those.
    pub(crate) excludes_resources: bool,
    /// Whether it applies to the node as a whole. This does not depend on `excludes_resources`.
    pub(crate) covers_node: bool,
    /// All of them must hold.
    pub(crate) conditions: Vec<Condition>,
}

/// The policies that a thread has parsed lately, by their texts.
#[derive(Default)]
struct Parsed {
    by_text: BTreeMap<Arc<str>, Policy>,
    bytes: usize,
}

thread_local! {
    /// Each request decodes its session policy, and most the settings of their bucket.
    static PARSED: RefCell<Parsed> = RefCell::default();
}

impl From<bool> for Truth {
    fn from(is_true: bool) -> Self {
        if is_true { Self::Yes } else { Self::No }
    }
}

impl Not for Truth {
    type Output = Self;

    fn not(self) -> Self {
        match self {
            Self::No => Self::Yes,
            Self::Maybe => Self::Maybe,
            Self::Yes => Self::No,
        }
    }
}

impl Truth {
    /// Returns the disjunction of `values`, which is [`Self::No`] if there are none.
    fn any(values: impl IntoIterator<Item = Self>) -> Self {
        values.into_iter().max().unwrap_or(Self::No)
    }
}

impl Statement {
    /// Returns whether this statement of a bucket's policy allows everybody something.
    fn is_public(&self) -> bool {
        self.effect == Effect::Allow && self.parties.contains(&Party::Everybody)
    }

    /// Returns whether this statement allows everybody to upload or to delete.
    fn has_public_writes(&self) -> bool {
        let has = |action| self.actions.contains(action);
        self.is_public() && (has(Action::CreateObject) || has(Action::DeleteObject))
    }

    /// Returns the names of this statement's actions by which a client without a key can read.
    fn public_reads(&self) -> Vec<&'static str> {
        let mut names = Vec::new();
        for &action in Action::ALL {
            if self.actions.contains(action) && action.is_reading() && action.can_be_public() {
                names.push(action.name());
            }
        }
        names
    }
}

impl Policy {
    /// Parses the policy of a key, a role or a session. The error names the statement that cannot
    /// be enforced, and says why.
    pub fn of_key(text: &str) -> Result<Self, String> {
        let policy = Self::parse_within_limit(text)?;
        for statement in policy.statements() {
            if !statement.parties.is_empty() {
                let label = &statement.label;
                return Err(format!(
                    "{label}: only the policy of a bucket has a Principal"
                ));
            }
        }
        Ok(policy)
    }

    /// Parses the policy of `bucket`. The error names the statement that cannot be enforced, and
    /// says why.
    pub fn of_bucket(bucket: &str, text: &str) -> Result<Self, String> {
        let policy = Self::parse_within_limit(text)?;
        for statement in policy.statements() {
            document::check_fits_bucket(statement, bucket)
                .map_err(|why| format!("{}: {why}", statement.label))?;
        }
        Ok(policy)
    }

    /// Builds a policy from statements that were not parsed from JSON. Its text is empty.
    pub(crate) fn of_statements(statements: Vec<Statement>) -> Self {
        Self {
            text: Arc::default(),
            statements: statements.into(),
        }
    }

    /// Parses a policy that a client has sent, which must not exceed [`MAX_POLICY`].
    fn parse_within_limit(text: &str) -> Result<Self, String> {
        if text.len() > MAX_POLICY {
            return Err(format!("it is longer than {MAX_POLICY} bytes"));
        }
        Self::parse(text)
    }

    /// Parses a policy of any length, or takes it from the cache of this thread.
    fn parse(text: &str) -> Result<Self, String> {
        PARSED.with_borrow_mut(|parsed| {
            if let Some(policy) = parsed.by_text.get(text) {
                return Ok(policy.clone());
            }
            let policy = Self {
                statements: document::parse(text)?.into(),
                text: text.into(),
            };
            // A full cache starts afresh.
            if parsed.bytes > MAX_CACHED {
                *parsed = Parsed::default();
            }
            parsed.bytes += text.len();
            let text = Arc::clone(&policy.text);
            parsed.by_text.insert(text, policy.clone());
            Ok(policy)
        })
    }

    /// Returns the policy as its author has written it.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn statements(&self) -> &[Statement] {
        &self.statements
    }

    /// Returns whether this policy of a bucket allows everybody something, if only under a
    /// condition.
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(Statement::is_public)
    }

    /// Returns whether this policy of a bucket allows clients without a key to upload or to delete.
    pub fn has_public_writes(&self) -> bool {
        self.statements.iter().any(Statement::has_public_writes)
    }

    /// Returns this policy of a bucket without the uploads and deletes that it allows everybody. A
    /// statement that allows them keeps only what strangers may read. Returns `None` if nothing is
    /// left.
    pub fn without_public_writes(&self) -> Option<Self> {
        let document: Value = serde_json::from_str(&self.text).expect("it was parsed before");
        let mut kept = Vec::new();
        for (written, parsed) in each(&document["Statement"]).iter().zip(self.statements()) {
            let mut statement = written.as_object().cloned().unwrap_or_default();
            if parsed.has_public_writes() {
                let reads = parsed.public_reads();
                if reads.is_empty() {
                    continue;
                }
                statement.remove("NotAction");
                statement.insert("Action".to_owned(), reads.into());
            }
            kept.push(Value::Object(statement));
        }
        Self::of_written(&kept)
    }

    /// Returns the ids of the keys that this policy of a bucket names.
    pub fn named_keys(&self) -> impl Iterator<Item = &str> {
        let parties = self.statements.iter().flat_map(|it| &it.parties);
        parties.filter_map(|party| match party {
            Party::User(id) => Some(id.as_str()),
            Party::Everybody | Party::Role(_) => None,
        })
    }

    /// Returns whether any statement denies.
    pub fn has_deny(&self) -> bool {
        let mut statements = self.statements.iter();
        statements.any(|statement| statement.effect == Effect::Deny)
    }

    /// Returns whether two requests for one URL can get different verdicts from this policy,
    /// although they have the same credential.
    pub fn depends_on_circumstances(&self) -> bool {
        let mut conditions = self.statements.iter().flat_map(|it| &it.conditions);
        conditions.any(Condition::tests_client)
    }

    /// Returns where this policy may allow `requester` something. For each resource of an `Allow`,
    /// the result has the text before its first wildcard, and whether it has a wildcard.
    pub fn resource_prefixes(&self, requester: &Requester<'_>) -> Vec<(String, bool)> {
        let mut places = Vec::new();
        for statement in self.statements() {
            if statement.effect == Effect::Deny {
                continue;
            }
            if statement.excludes_resources {
                // A `NotResource` may allow something anywhere, like the resource `*`.
                let has_wildcard = true;
                places.push((String::new(), has_wildcard));
            } else {
                let patterns = statement.resources.iter();
                places.extend(patterns.map(|pattern| pattern.beginning(requester)));
            }
        }
        places
    }

    /// Returns the prefixes of the keys in `bucket` for which this policy has an `Allow` of reads
    /// by everybody, with a resource such as `BUCKET/img/*`. `Deny` statements are not considered.
    pub(crate) fn public_prefixes(&self, bucket: &str) -> Vec<String> {
        let anybody = Requester::default();
        let root = format!("{bucket}/");
        let mut prefixes = Vec::new();
        for statement in self.statements() {
            if !statement.is_public() || !statement.actions.contains(Action::GetObject) {
                continue;
            }
            if statement.excludes_resources {
                // A `NotResource` counts as the whole bucket, whatever it leaves out.
                prefixes.push(String::new());
                continue;
            }
            for pattern in &statement.resources {
                // The text before the first wildcard is only a candidate. It is a public prefix if
                // the pattern matches every key that begins with it.
                let (beginning, _) = pattern.beginning(&anybody);
                // A wildcard in the bucket's name leaves the empty prefix as the candidate.
                let prefix = beginning.strip_prefix(&root).unwrap_or_default();
                let matching = Matching::new(&anybody);
                if pattern.covers(&format!("{root}{prefix}"), &matching) == Truth::Yes {
                    prefixes.push(prefix.to_owned());
                }
            }
        }
        prefixes
    }

    /// Returns this policy of a bucket without what it allows everybody; `None` if nothing is left.
    pub fn without_public_statements(&self) -> Option<Self> {
        if !self.is_public() {
            return Some(self.clone());
        }
        Self::select(iter::once(self), |statement| !statement.is_public())
    }

    /// Merges two concurrent settings into one that allows no more than either. If they differ,
    /// only their `Deny` statements remain. `None` means no policy, also as the result.
    pub fn stricter(ours: Option<&Self>, theirs: Option<&Self>) -> Option<Self> {
        if ours == theirs {
            return ours.cloned();
        }
        // Sorting makes the result the same at all nodes.
        let mut both = [ours, theirs];
        both.sort();
        Self::select(both.into_iter().flatten(), |statement| {
            statement.effect == Effect::Deny
        })
    }

    /// Builds one policy of those statements of `policies` that `keep` accepts, without duplicates.
    /// Returns `None` if there are none.
    fn select<'a>(
        policies: impl Iterator<Item = &'a Self>,
        keep: impl Fn(&Statement) -> bool,
    ) -> Option<Self> {
        let mut kept = Vec::new();
        for policy in policies {
            let document: Value = serde_json::from_str(&policy.text).expect("it was parsed before");
            for (written, parsed) in each(&document["Statement"]).iter().zip(policy.statements()) {
                if keep(parsed) && !kept.contains(written) {
                    kept.push(written.clone());
                }
            }
        }
        Self::of_written(&kept)
    }

    /// Builds a policy of valid statements in JSON; `None` if there are none.
    fn of_written(statements: &[Value]) -> Option<Self> {
        if statements.is_empty() {
            return None;
        }
        let text = json!({ "Version": document::VERSION, "Statement": statements }).to_string();
        Some(Self::parse(&text).expect("each statement was parsed before"))
    }
}

impl Default for Policy {
    /// Returns the policy that allows and denies nothing.
    fn default() -> Self {
        Self {
            text: r#"{"Statement":[]}"#.into(),
            statements: Arc::default(),
        }
    }
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

impl PartialEq for Policy {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Policy {}

impl PartialOrd for Policy {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Policy {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for Policy {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl Serialize for Policy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Policy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}
