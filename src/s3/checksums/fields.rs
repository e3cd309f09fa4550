//! Passes all ten checksums of S3 through `s3s`, whose types have fields for only the first five.
//!
//! Inside `s3s`, a newer checksum is in the field of SHA-256 with its name before it, as in
//! `MD5:1B2M2Y8A`. No real checksum has a colon. This module converts headers and XML to and from
//! that form.

use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum};

/// How many algorithms have a field. The last of them is SHA-256.
const FIELDS: usize = 5;
const START: &str = "<ChecksumSHA256>";
const END: &str = "</ChecksumSHA256>";

/// The values of the five fields, in the order of [`Algorithm::ALL`].
pub(crate) fn of(checksum: Option<&Checksum>) -> [Option<String>; FIELDS] {
    let mut fields = [const { None }; FIELDS];
    if let Some(checksum) = checksum {
        match Algorithm::ALL[..FIELDS]
            .iter()
            .position(|known| *known == checksum.algorithm)
        {
            Some(index) => fields[index] = Some(checksum.to_string()),
            None => fields[FIELDS - 1] = Some(format!("{}:{checksum}", checksum.algorithm.name())),
        }
    }
    fields
}

/// The algorithm and the text of a newer checksum in the field of SHA-256.
fn newer(field: &str) -> Option<(Algorithm, &str)> {
    let (name, text) = field.split_once(':')?;
    Some((
        Algorithm::ALL
            .into_iter()
            .find(|known| known.name() == name)?,
        text,
    ))
}

/// A header of `s3s`, as the client gets it.
pub(crate) fn outgoing_header<'a>(name: &'a str, value: &'a [u8]) -> (&'a str, &'a [u8]) {
    let found = if name == Algorithm::Sha256.header() {
        str::from_utf8(value).ok().and_then(newer)
    } else {
        None
    };
    found.map_or((name, value), |(algorithm, text)| {
        (algorithm.header(), text.as_bytes())
    })
}

/// The XML of `s3s`, as the client gets it; `None` if it needs no change.
pub(crate) fn outgoing_xml(xml: &[u8]) -> Option<String> {
    let (before, rest) = str::from_utf8(xml).ok()?.split_once(START)?;
    let mut changed = before.to_owned();
    for section in rest.split(START) {
        let (field, after) = section.split_once(END)?;
        let (algorithm, text) = newer(field).unwrap_or((Algorithm::Sha256, field));
        changed += &format!("<Checksum{0}>{text}</Checksum{0}>{after}", algorithm.name());
    }
    Some(changed)
}

/// Moves the newer checksums in a client's XML into the element of SHA-256, so that `s3s` can parse
/// it.
pub(crate) fn incoming_xml(xml: &str) -> String {
    let mut converted = xml.to_owned();
    for algorithm in &Algorithm::ALL[FIELDS..] {
        let name = algorithm.name();
        converted = converted
            .replace(&format!("<Checksum{name}>"), &format!("{START}{name}:"))
            .replace(&format!("</Checksum{name}>"), END);
    }
    converted
}
