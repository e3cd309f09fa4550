//! Parses host names and fixed records, and names the records for ACME challenges.

use hickory_proto::rr::rdata::{CNAME, TXT};
use hickory_proto::rr::{Name, RData, RecordType};

/// The types that a fixed record can have.
const TYPES: [RecordType; 7] = [
    RecordType::A,
    RecordType::AAAA,
    RecordType::CAA,
    RecordType::CNAME,
    RecordType::MX,
    RecordType::SRV,
    RecordType::TXT,
];
/// The most bytes of a string in a TXT record (RFC 1035 section 3.3).
const MAX_STRING: usize = 255;
/// The most bytes of a record as text. A DKIM key of 4096 bits fits.
const MAX_LINE: usize = 1024;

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

/// Parses a record of `domain` that is written as `NAME TYPE VALUE`. The error says what is wrong.
pub(crate) fn parse(line: &str, domain: &str) -> Result<(Name, RData), String> {
    if line.len() > MAX_LINE || !line.is_ascii() || line.contains(char::is_control) {
        return Err(format!(
            "it must be one line of at most {MAX_LINE} characters of ASCII"
        ));
    }

    let usage = "write it as NAME TYPE VALUE, such as \"@ MX 10 mail.example.org\"";
    let (name, rest) = line.trim().split_once(' ').ok_or(usage)?;
    let (type_name, value) = rest.trim_start().split_once(' ').ok_or(usage)?;

    let owner = parse_owner(&name.to_ascii_lowercase(), domain)
        .ok_or_else(|| format!("{name} is not a name within {domain}"))?;
    let kind = TYPES
        .into_iter()
        .find(|kind| kind.to_string().eq_ignore_ascii_case(type_name))
        .ok_or(
            "its second word must be A, AAAA, CAA, CNAME, MX, SRV or TXT, without a TTL or a \
             class before it",
        )?;
    Ok((owner, parse_value(kind, value.trim_start())?))
}

/// Parses the name of a record: `@` for the domain itself, a full name within the domain, or a name
/// relative to it.
fn parse_owner(name: &str, domain: &str) -> Option<Name> {
    let bare = name.strip_suffix('.').unwrap_or(name);
    if name == "@" {
        name_of(domain)
    } else if bare == domain || bare.ends_with(&format!(".{domain}")) {
        name_of(bare)
    } else {
        name_of(&format!("{name}.{domain}"))
    }
}

/// Parses the value of a record, and refuses any that the parser would silently misread.
fn parse_value(kind: RecordType, value: &str) -> Result<RData, String> {
    // Unquoted text is taken literally. In a zone file, spaces would split it, and a semicolon
    // would end it.
    if kind == RecordType::TXT && !value.starts_with('"') {
        return TXT::try_new(value.as_bytes().chunks(MAX_STRING))
            .map(RData::TXT)
            .map_err(|error| error.to_string());
    }

    // hickory-proto 0.26.4 reads `\059` as two other bytes, and takes a semicolon outside quotes
    // for a comment.
    let mut unquoted_sections = value.split('"').step_by(2);
    let has_comment = unquoted_sections.any(|section| section.contains(';'));
    if value.contains('\\') || has_comment {
        return Err(
            "write its value without backslashes, and a semicolon only within quotes".to_owned(),
        );
    }
    let data = RData::try_from_str(kind, value)
        .map_err(|error| format!("its value is not valid for {kind} ({error})"))?;

    // The parser ignores any words after the first value.
    let given_words = value.split_whitespace().count();
    let parsed_words = data.to_string().split_whitespace().count();
    if kind != RecordType::TXT && given_words > parsed_words {
        return Err("it has more than one value; write one record for each".to_owned());
    }
    if let Some(target) = target_of(&data)
        && target.num_labels() == 1
    {
        return Err(format!(
            "write its target {target} in full, with the domain"
        ));
    }
    Ok(data)
}

/// Returns the host name to which a record points, if it has one.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "no other allowed type has a target"
)]
fn target_of(data: &RData) -> Option<&Name> {
    match data {
        RData::CNAME(CNAME(name)) => Some(name),
        RData::MX(mx) => Some(&mx.exchange),
        RData::SRV(srv) => Some(&srv.target),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<String, String> {
        parse(line, "example.org").map(|(name, data)| format!("{name} {data}"))
    }

    #[test]
    fn a_record_is_read_as_a_provider_shows_it() {
        for (line, expected) in [
            (
                "@ MX 10 mail.example.org.",
                "example.org. 10 mail.example.org.",
            ),
            (
                "NS1.example.org.  a  192.0.2.1",
                "ns1.example.org. 192.0.2.1",
            ),
            ("* AAAA 2001:db8::1", "*.example.org. 2001:db8::1"),
            (
                "_dmarc TXT v=DMARC1; p=none",
                "_dmarc.example.org. v=DMARC1; p=none",
            ),
            ("@ TXT \"a b\" \"c\"", "example.org. a bc"),
            (
                "@ CAA 0 issue \"ca.example\"",
                "example.org. 0 issue \"ca.example\"",
            ),
        ] {
            assert_eq!(parsed(line).as_deref(), Ok(expected));
        }
        assert!(parsed(&format!("@ TXT {}", "k".repeat(700))).is_ok());
    }

    #[test]
    fn a_doubtful_record_is_refused() {
        for line in [
            "@",
            "@ 300 A 192.0.2.1",
            "@ NS a.example",
            "a.example. A 192.0.2.1",
            "@ A 192.0.2.1 192.0.2.2",
            "@ MX 10 mail",
        ] {
            assert!(parsed(line).is_err(), "{line}");
        }
        for line in ["@ CAA 0 issue ca.example;account=1", r#"@ TXT "a\059b""#] {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
