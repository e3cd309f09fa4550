//! Reads the data of a record with the crate `domain`, and knows what its types need.

use domain::base::iana::{Class, Rtype};
use domain::base::name::ToLabelIter as _;
use domain::base::rdata::ComposeRecordData as _;
use domain::zonefile::inplace::{Entry, Zonefile};
use hickory_proto::rr::rdata::NULL;
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_proto::serialize::binary::{BinDecoder, Restrict};

/// The first word of data that is given as bytes (RFC 3597 section 5).
pub(super) const GENERIC: &str = "\\#";

/// The types that only a signed zone has. A DS record is about another zone.
const SIGNING: [Rtype; 7] = [
    Rtype::CDNSKEY,
    Rtype::CDS,
    Rtype::DNSKEY,
    Rtype::NSEC,
    Rtype::NSEC3,
    Rtype::NSEC3PARAM,
    Rtype::RRSIG,
];

/// Parses the type of a record, and refuses one that cannot be served.
pub(super) fn parse_type(word: &str) -> Result<Rtype, String> {
    let kind: Rtype = word
        .parse()
        .map_err(|_| format!("{word} is not a type of record; write NAME [TTL] [IN] TYPE DATA"))?;
    if SIGNING.contains(&kind) {
        return Err(format!(
            "{kind} belongs to a signed zone, and the name servers have no DNSSEC; remove the DS \
             record at the registrar, and use the unsigned zone"
        ));
    }
    if kind == Rtype::ZONEMD {
        return Err("the name servers add records, so a ZONEMD would be wrong".to_owned());
    }
    // These types exist only in messages (RFC 6895 section 3.1).
    if kind == Rtype::OPT || matches!(kind.to_int(), 0 | 128..=255) {
        return Err(format!("a zone can have no {kind} record"));
    }
    Ok(kind)
}

/// Returns the type as which the data of `kind` is read. The library lacks two types that have the
/// format of another.
pub(super) fn format_of(kind: Rtype) -> Rtype {
    match kind {
        Rtype::SPF => Rtype::TXT,
        Rtype::SMIMEA => Rtype::TLSA,
        _ => kind,
    }
}

/// Returns which of the `words` of a record's data are domain names, counted from 0. Data that is
/// given as bytes ([`GENERIC`]) has none.
pub(super) fn name_positions(kind: Rtype, words: &[String]) -> &'static [usize] {
    if words.first().is_some_and(|word| word == GENERIC) {
        return &[];
    }
    match kind {
        Rtype::CNAME | Rtype::DNAME | Rtype::NS | Rtype::PTR => &[0],
        Rtype::MB | Rtype::MD | Rtype::MF | Rtype::MG | Rtype::MR => &[0],
        Rtype::MINFO | Rtype::RP | Rtype::SOA => &[0, 1],
        Rtype::HTTPS | Rtype::MX | Rtype::SVCB => &[1],
        Rtype::SRV => &[3],
        // The gateway of type 3 is a name (RFC 4025 section 2.3).
        Rtype::IPSECKEY if words.get(1).is_some_and(|word| word == "3") => &[3],
        Rtype::NAPTR => &[5],
        _ => &[],
    }
}

/// Reads a record whose names are all absolute. Returns its name and its data.
pub(super) fn read(owner: &str, kind: Rtype, data: &str) -> Result<(Name, RData), String> {
    let mut file = Zonefile::from(format!("{owner} {} {data}\n", format_of(kind)).as_str());
    file.set_default_class(Class::IN);
    let record = match file.next_entry() {
        Ok(Some(Entry::Record(record))) => record,
        Ok(Some(Entry::Include { .. }) | None) => return Err(format!("{owner} is not a name")),
        Err(error) => return Err(explain(kind, &error.to_string())),
    };

    // Convert the record from the types of the crate `domain` to those of hickory-proto: the name
    // by its labels, and the data through its wire format.
    let labels = record.owner().iter_labels();
    let labels = labels.filter(|label| !label.is_root());
    let name = Name::from_labels(labels.map(|label| label.as_slice()))
        .map_err(|_| format!("{owner} is not a name"))?;
    let mut bytes = Vec::new();
    let Ok(()) = record.data().compose_rdata(&mut bytes);
    let data = decode(kind.to_int().into(), bytes)
        .map_err(|why| format!("it is not a valid {kind} record ({why})"))?;
    Ok((name, data))
}

/// Rewords an error of the library, which has the form `LINE:COLUMN: TEXT`.
fn explain(kind: Rtype, error: &str) -> String {
    let why = error.split_once(": ").map_or(error, |(_, why)| why);
    if why == "bad charstr" {
        "a string may have at most 255 bytes; split it, as in \"first\" \"second\"".to_owned()
    } else if why.starts_with("unknown record type") {
        format!("the data of {kind} must be given as bytes, like \\# 2 abcd (RFC 3597)")
    } else {
        format!("it is not a valid {kind} record ({why})")
    }
}

/// Validates a record's data in wire format. Returns it decoded only for the types that the name
/// server looks into, or whose names it may compress. All others are returned as raw bytes, and so
/// are served unchanged.
fn decode(kind: RecordType, bytes: Vec<u8>) -> Result<RData, String> {
    use RecordType::{A, AAAA, CNAME, MX, NS, PTR, SOA};

    let length = u16::try_from(bytes.len()).map_err(|_| "it is too long")?;
    let decoded = RData::read(&mut BinDecoder::new(&bytes), kind, Restrict::new(length))
        .map_err(|error| error.to_string())?;
    if [A, AAAA, CNAME, MX, NS, PTR, SOA].contains(&kind) {
        return Ok(decoded);
    }
    if bytes.is_empty() {
        return Err("it has no data".to_owned());
    }
    Ok(RData::Unknown {
        code: kind,
        rdata: NULL::with(bytes),
    })
}
