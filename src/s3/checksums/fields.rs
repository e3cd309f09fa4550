//! Passes all ten checksums of S3 through `s3s`, whose types have fields for only the first five.
//!
//! Inside `s3s`, a newer checksum is in the field of SHA-256 with its name before it, as in
//! `MD5:1B2M2Y8A`. No real checksum has a colon. This module converts headers and XML to and from
//! that form.

use gossip_cdn_protocol::model::object::checksum::{Algorithm, Checksum};

/// How many algorithms have a field.
const FIELDS: usize = 5;
/// The index of the field of SHA-256.
const SHA256_FIELD: usize = FIELDS - 1;
const START: &str = "<ChecksumSHA256>";
const END: &str = "</ChecksumSHA256>";

/// Returns the five checksum fields of `s3s`, in the order of [`Algorithm::ALL`]. At most one is
/// set.
///
/// `s3s` has no field for the newer algorithms, so it carries them in that of SHA-256, as
/// `NAME:VALUE`.
pub(crate) fn of(checksum: Option<&Checksum>) -> [Option<String>; FIELDS] {
    let mut fields = [const { None }; FIELDS];
    let Some(checksum) = checksum else {
        return fields;
    };

    let own_field = Algorithm::ALL[..FIELDS]
        .iter()
        .position(|algorithm| *algorithm == checksum.algorithm);
    match own_field {
        Some(index) => fields[index] = Some(checksum.to_string()),
        None => fields[SHA256_FIELD] = Some(format!("{}:{checksum}", checksum.algorithm.name())),
    }
    fields
}

/// Splits a SHA-256 field of the form `NAME:VALUE`, which is how `s3s` carries the newer algorithms
/// that have no field of their own. Returns `None` if the field has a real SHA-256.
fn parse_newer(field: &str) -> Option<(Algorithm, &str)> {
    let (name, value) = field.split_once(':')?;
    let algorithm = Algorithm::ALL
        .into_iter()
        .find(|algorithm| algorithm.name() == name)?;
    Some((algorithm, value))
}

/// Moves a newer checksum from the SHA-256 header that `s3s` has written into its own header.
/// Returns any other header unchanged.
///
/// `s3s` has no field for the newer algorithms, so it carries them in that of SHA-256, as
/// `NAME:VALUE`.
pub(crate) fn outgoing_header<'a>(name: &'a str, value: &'a [u8]) -> (&'a str, &'a [u8]) {
    if name == Algorithm::Sha256.header()
        && let Ok(field) = str::from_utf8(value)
        && let Some((algorithm, checksum)) = parse_newer(field)
    {
        return (algorithm.header(), checksum.as_bytes());
    }
    (name, value)
}

/// Moves the newer checksums from the SHA-256 elements that `s3s` has written into their own
/// elements. Returns `None` if the XML has no SHA-256 element.
///
/// `s3s` has no field for the newer algorithms, so it carries them in that of SHA-256, as
/// `NAME:VALUE`.
pub(crate) fn outgoing_xml(xml: &[u8]) -> Option<String> {
    let (beginning, rest) = str::from_utf8(xml).ok()?.split_once(START)?;
    let mut converted = beginning.to_owned();
    // Each section has the text of one SHA-256 element, its end tag, and the XML up to the next.
    for section in rest.split(START) {
        let (field, following) = section.split_once(END)?;
        let (algorithm, value) = parse_newer(field).unwrap_or((Algorithm::Sha256, field));
        let name = algorithm.name();
        converted += &format!("<Checksum{name}>{value}</Checksum{name}>{following}");
    }
    Some(converted)
}

/// Moves the newer checksums in a client's XML into the element of SHA-256, so that `s3s` can parse
/// it.
///
/// `s3s` has no field for the newer algorithms, so it carries them in that of SHA-256, as
/// `NAME:VALUE`.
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
