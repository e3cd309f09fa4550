//! Parses host names, and names the records for ACME challenges.

use hickory_proto::rr::Name;

/// Parses a name in lowercase without a final dot. It may have underscores, and begin with `*.`.
pub(crate) fn name_of(text: &str) -> Option<Name> {
    let without_wildcard = text.strip_prefix("*.").unwrap_or(text);
    if !without_wildcard.split('.').all(is_label) {
        return None;
    }
    Name::from_ascii(format!("{text}.")).ok()
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Returns the name at which a certificate authority looks up the challenge for a host name.
pub(crate) fn challenge_name(host: &str) -> Option<Name> {
    let host = host.trim_start_matches("*.");
    name_of(&format!("_acme-challenge.{host}"))
}

/// Returns a text that is always served with the challenges of a domain. It shows that a name leads
/// to these name servers, and keeps resolvers from caching the absence of a record.
pub(crate) fn marker(apex: &Name) -> String {
    format!("gossip-cdn={}", apex.to_ascii())
}

/// Parses the name of a domain or of a name server. It needs at least two labels, and may have no
/// wildcard and no underscore.
pub(crate) fn host_name(text: &str) -> Result<Name, String> {
    // A letter in the last label rules out an IP address.
    let has_top_level_domain = text
        .rsplit_once('.')
        .is_some_and(|(_, last)| last.contains(char::is_alphabetic));
    match name_of(text) {
        Some(name) if has_top_level_domain && !text.contains(['*', '_']) => Ok(name),
        Some(_) | None => Err(format!(
            "{text:?} is not a host name in lowercase, such as cdn.example.org"
        )),
    }
}
