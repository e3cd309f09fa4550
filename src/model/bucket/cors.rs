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
    /// Checks the methods and the patterns of all rules. The error is a message for the client.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.0.iter().all(CorsRule::is_valid) {
            return Ok(());
        }
        Err(
            "A rule may allow GET, HEAD, PUT, POST and DELETE, and an origin or header may have \
             one *.",
        )
    }

    /// Returns the first rule that allows a request. `headers` has the names of the request's
    /// headers, separated by commas.
    pub fn find(&self, origin: &str, method: &str, headers: &str) -> Option<&CorsRule> {
        let origin = origin.to_ascii_lowercase();
        let headers = headers.to_ascii_lowercase();
        let header_names: BTreeSet<&str> = headers
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .collect();

        self.0.iter().find(|rule| {
            rule.origins.iter().any(|pattern| matches(pattern, &origin))
                && rule.methods.iter().any(|allowed| allowed == method)
                && header_names.iter().all(|name| rule.allows_header(name))
        })
    }
}

impl CorsRule {
    /// Returns whether all methods are supported, and no pattern has more than one `*`.
    fn is_valid(&self) -> bool {
        const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];
        let mut patterns = self.origins.iter().chain(self.header_patterns());
        self.methods
            .iter()
            .all(|method| METHODS.contains(&method.as_str()))
            && patterns.all(|pattern| pattern.matches('*').count() <= 1)
    }

    fn allows_header(&self, lowercase_name: &str) -> bool {
        let mut patterns = self.header_patterns().iter();
        patterns.any(|pattern| matches(pattern, lowercase_name))
    }

    fn header_patterns(&self) -> &[String] {
        self.headers.as_deref().unwrap_or_default()
    }
}

/// Returns whether `text`, which must be in lowercase, matches a pattern with at most one `*`.
fn matches(pattern: &str, text: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let Some((prefix, suffix)) = pattern.split_once('*') else {
        return pattern == text;
    };
    text.strip_prefix(prefix)
        .is_some_and(|rest| rest.ends_with(suffix))
}
