//! Parses host names and fixed records.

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
    let is_label = |label: &str| {
        !label.is_empty()
            && label
                .bytes()
                .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
    };
    text.strip_prefix("*.")
        .unwrap_or(text)
        .split('.')
        .all(is_label)
        .then(|| Name::from_ascii(format!("{text}.")).ok())?
}

/// Parses the name of a domain or of a name server.
pub(crate) fn host_name(text: &str) -> Result<Name, String> {
    let is_host = text
        .rsplit_once('.')
        .is_some_and(|(_, last)| last.contains(char::is_alphabetic))
        && !text.contains(['*', '_']);
    name_of(text)
        .filter(|_| is_host)
        .ok_or_else(|| format!("{text:?} is not a host name in lowercase, such as cdn.example.org"))
}

/// Parses `NAME TYPE VALUE`. The name is `@`, a name within the domain, or what comes before the
/// domain in one.
pub(crate) fn parse(line: &str, domain: &str) -> Result<(Name, RData), String> {
    if line.len() > MAX_LINE || !line.is_ascii() || line.contains(char::is_control) {
        return Err(format!(
            "it must be one line of at most {MAX_LINE} characters of ASCII"
        ));
    }
    let fields = line
        .trim()
        .split_once(' ')
        .and_then(|(name, rest)| Some((name, rest.trim_start().split_once(' ')?)));
    let (name, (kind, value)) =
        fields.ok_or("write it as NAME TYPE VALUE, such as \"@ MX 10 mail.example.org\"")?;
    let name = owner(&name.to_ascii_lowercase(), domain)
        .ok_or_else(|| format!("{name} is not a name within {domain}"))?;
    let kind = TYPES
        .into_iter()
        .find(|known| known.to_string().eq_ignore_ascii_case(kind));
    let kind = kind.ok_or(
        "its second word must be A, AAAA, CAA, CNAME, MX, SRV or TXT, without a TTL or a class \
         before it",
    )?;
    Ok((name, data(kind, value.trim_start())?))
}

fn owner(name: &str, domain: &str) -> Option<Name> {
    let bare = name.strip_suffix('.').unwrap_or(name);
    if name == "@" {
        name_of(domain)
    } else if bare == domain || bare.ends_with(&format!(".{domain}")) {
        name_of(bare)
    } else {
        name_of(&format!("{name}.{domain}"))
    }
}

fn data(kind: RecordType, value: &str) -> Result<RData, String> {
    // In a zone file, spaces would split this text, and a semicolon would end it.
    if kind == RecordType::TXT && !value.starts_with('"') {
        return TXT::try_new(value.as_bytes().chunks(MAX_STRING))
            .map(RData::TXT)
            .map_err(|error| error.to_string());
    }
    // hickory-proto 0.26.4 reads `\059` as two other bytes, and takes a semicolon outside quotes
    // for a comment.
    if value.contains('\\')
        || value
            .split('"')
            .step_by(2)
            .any(|unquoted| unquoted.contains(';'))
    {
        return Err(
            "write its value without backslashes, and a semicolon only within quotes".to_owned(),
        );
    }
    let data = RData::try_from_str(kind, value)
        .map_err(|error| format!("its value is not valid for {kind} ({error})"))?;
    // The parser skips what follows a value.
    let words = |text: &str| text.split_whitespace().count();
    if kind != RecordType::TXT && words(value) > words(&data.to_string()) {
        return Err("it has more than one value; write one record for each".to_owned());
    }
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other allowed type has a target"
    )]
    let target = match &data {
        RData::CNAME(CNAME(name)) => name,
        RData::MX(mx) => &mx.exchange,
        RData::SRV(srv) => &srv.target,
        _ => return Ok(data),
    };
    if target.num_labels() == 1 {
        Err(format!(
            "write its target {target} in full, with the domain"
        ))
    } else {
        Ok(data)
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
