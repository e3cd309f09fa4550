//! The rules of a bucket for cross-origin resource sharing (CORS).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The rules of a bucket. The first one that matches a request applies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CorsRules(pub Vec<CorsRule>);

/// Which requests the pages of which origins may send. A pattern has at most one `*`, which matches
/// any text.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CorsRule {
    /// The client's name for the rule.
    pub id: Option<String>,
    /// The patterns of the origins.
    pub origins: Vec<String>,
    /// The methods.
    pub methods: Vec<String>,
    /// The patterns of the headers that a request may have.
    pub headers: Option<Vec<String>>,
    /// The headers of the response that a page may read.
    pub exposed: Option<Vec<String>>,
    /// For how many seconds a browser may cache the answer to a preflight.
    pub max_age: Option<i32>,
}

impl CorsRules {
    /// Checks the methods and the patterns. The error is a sentence.
    pub fn check(&self) -> Result<(), &'static str> {
        let is_valid = |rule: &CorsRule| {
            rule.methods
                .iter()
                .all(|method| ["GET", "HEAD", "PUT", "POST", "DELETE"].contains(&method.as_str()))
                && rule
                    .origins
                    .iter()
                    .chain(rule.headers.iter().flatten())
                    .all(|pattern| pattern.matches('*').count() <= 1)
        };
        let why = "A rule may allow GET, HEAD, PUT, POST and DELETE, and an origin or header may \
                   have one *.";
        if self.0.iter().all(is_valid) {
            Ok(())
        } else {
            Err(why)
        }
    }

    /// The rule that allows a request. `headers` has the names of its headers, separated by commas.
    pub fn find(&self, origin: &str, method: &str, headers: &str) -> Option<&CorsRule> {
        let origin = origin.to_ascii_lowercase();
        let headers = headers.to_ascii_lowercase();
        let names = BTreeSet::from_iter(
            headers
                .split(',')
                .map(str::trim)
                .filter(|name| !name.is_empty()),
        );
        self.0.iter().find(|rule| {
            rule.origins.iter().any(|pattern| matches(pattern, &origin))
                && rule.methods.iter().any(|allowed| allowed == method)
                && names.iter().all(|name| {
                    rule.headers
                        .iter()
                        .flatten()
                        .any(|pattern| matches(pattern, name))
                })
        })
    }
}

/// `text` is in lowercase.
fn matches(pattern: &str, text: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    pattern
        .split_once('*')
        .map_or(pattern == text, |(start, end)| {
            text.strip_prefix(start)
                .is_some_and(|rest| rest.ends_with(end))
        })
}
