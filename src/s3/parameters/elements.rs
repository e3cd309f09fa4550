//! Checks an XML document against the elements that its operation understands.
//!
//! `s3s` skips some unknown elements, all text between elements, and CDATA sections. A lifecycle
//! rule that lost its prefix that way would expire every object, so all three are refused.

use quick_xml::Reader;
use quick_xml::events::Event;

use super::{Parameter, Parameters, Place, unsupported, with_common};
use crate::errors::{ApiError, api_error};
use crate::xml::is_forbidden_in_xml;

/// The endings of the names of all elements that hold a number.
const NUMBER_SUFFIXES: [&str; 8] = [
    "Days",
    "Initiation",
    "Number",
    "Seconds",
    "Size",
    "Than",
    "Versions",
    "Years",
];

/// Refuses a document with anything but the declared elements. `s3s` checks the name of its root
/// element.
pub(crate) fn check(xml: &[u8], parameters: Parameters) -> Result<(), ApiError> {
    let declared: Vec<&Parameter> = with_common(parameters)
        .filter(|parameter| parameter.place == Place::Element)
        .collect();
    let mut reader = Reader::from_reader(xml);
    reader.config_mut().expand_empty_elements = true;

    // The paths of the open elements. That of the root element is empty. An unknown path ends the
    // loop, so they are few.
    let mut open_paths: Vec<String> = Vec::new();
    // The text since the last tag, with its references still escaped.
    let mut text = String::new();
    loop {
        let Ok(event) = reader.read_event() else {
            return Err(api_error!(
                MalformedXML,
                "The request body is not well-formed XML."
            ));
        };
        match event {
            Event::Start(tag) => {
                let mut path = String::new();
                if let Some(parent) = open_paths.last() {
                    check_blank(&text)?;
                    path = child_path(&declared, parent, tag.name().into_inner())?;
                }
                open_paths.push(path);
                text.clear();
            }
            Event::End(_) => {
                let path = open_paths.pop().unwrap_or_default();
                check_text(&declared, &path, &text)?;
                text.clear();
            }
            Event::Text(piece) => text.push_str(&piece),
            Event::GeneralRef(name) => text.extend(["&", &name, ";"]),
            Event::CData(_) => {
                return Err(api_error!(
                    NotImplemented,
                    "This node does not support CDATA sections. Escape the text instead."
                ));
            }
            Event::Empty(_)
            | Event::Comment(_)
            | Event::Decl(_)
            | Event::PI(_)
            | Event::DocType(_) => {}
            Event::Eof => return Ok(()),
        }
    }
}

/// Returns the path of the element `name` inside `parent`. Fails unless that element is declared,
/// or contains one that is.
fn child_path(declared: &[&Parameter], parent: &str, name: &str) -> Result<String, ApiError> {
    let path = if parent.is_empty() {
        name.to_owned()
    } else {
        format!("{parent}/{name}")
    };
    if declared
        .iter()
        .any(|element| is_within(element.name, &path))
    {
        Ok(path)
    } else {
        Err(unsupported("XML element", &path))
    }
}

/// Checks the text before the end tag of the element at `path`. A declared element must have a
/// supported value. Any other element only groups its children, so it must have no text.
fn check_text(declared: &[&Parameter], path: &str, text: &str) -> Result<(), ApiError> {
    // A response that repeats the text would fail only after the operation has taken effect.
    if quick_xml::escape::unescape(text).is_ok_and(|text| text.contains(is_forbidden_in_xml)) {
        return Err(api_error!(
            MalformedXML,
            "{path} contains a character that XML does not allow."
        ));
    }

    // `s3s` reads a number up to its first other character, so `1 000` days would be one day.
    let holds_number = NUMBER_SUFFIXES.iter().any(|suffix| path.ends_with(suffix));
    if holds_number && text.trim().parse::<i64>().is_err() {
        return Err(api_error!(MalformedXML, "{path} must be a whole number."));
    }

    match declared.iter().find(|element| element.name == path) {
        Some(element) => element.check_value(text),
        None => check_blank(text),
    }
}

/// Returns whether `path` is `ancestor`, or is below it.
fn is_within(path: &str, ancestor: &str) -> bool {
    path.strip_prefix(ancestor)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Checks that the text between elements is only white space. Some encoders escape the line breaks
/// there.
fn check_blank(text: &str) -> Result<(), ApiError> {
    if quick_xml::escape::unescape(text).is_ok_and(|text| text.trim().is_empty()) {
        Ok(())
    } else {
        Err(api_error!(
            MalformedXML,
            "The request body has text where only elements are allowed."
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters::table;

    fn verdict(operation: &str, xml: &str) -> String {
        match check(xml.as_bytes(), table::of(operation)) {
            Ok(()) => "accepted".to_owned(),
            Err(error) => error.code().to_owned(),
        }
    }

    #[test]
    fn a_filter_that_would_be_lost_is_refused() {
        for (filter, expected) in [
            (
                "<Filter>\n  <Prefix>a&amp;b/</Prefix>&#xA;<!-- logs --></Filter>",
                "accepted",
            ),
            ("<Filter/>", "accepted"),
            (
                "<Filter><Prefix><![CDATA[logs/]]></Prefix></Filter>",
                "NotImplemented",
            ),
            ("<Filter><Suffix/></Filter>", "NotImplemented"),
            ("<Filter><Pre>logs/</Pre></Filter>", "NotImplemented"),
            (
                "<Filter><Prefix><Prefix>logs/</Prefix></Prefix></Filter>",
                "NotImplemented",
            ),
            ("<Filter>logs/</Filter>", "MalformedXML"),
            ("<Filter>logs/<Prefix/></Filter>", "MalformedXML"),
            ("<Filter></Prefix>", "MalformedXML"),
        ] {
            let xml = format!(
                "<?xml version=\"1.0\"?>\n<LifecycleConfiguration><Rule>{filter}</Rule></\
                 LifecycleConfiguration>"
            );
            assert_eq!(
                verdict("PutBucketLifecycleConfiguration", &xml),
                expected,
                "{filter}"
            );
        }
    }

    /// `s3s` 0.17.0 reads each of the malformed numbers as 1.
    #[test]
    fn a_number_is_read_whole_or_refused() {
        for (days, expected) in [
            ("1000", "accepted"),
            ("1 000", "MalformedXML"),
            ("1e3", "MalformedXML"),
            ("1,000", "MalformedXML"),
        ] {
            let xml = format!(
                "<LifecycleConfiguration><Rule><Expiration><Days>{days}</Days></Expiration></\
                 Rule></LifecycleConfiguration>"
            );
            assert_eq!(
                verdict("PutBucketLifecycleConfiguration", &xml),
                expected,
                "{days}"
            );
        }
    }

    #[test]
    fn a_control_character_that_xml_forbids_is_refused() {
        for (key, expected) in [
            ("a&#13;\tb", "accepted"),
            ("a&#1;b", "MalformedXML"),
            ("a\u{1b}b", "MalformedXML"),
        ] {
            let xml = format!("<Delete><Object><Key>{key}</Key></Object></Delete>");
            assert_eq!(verdict("DeleteObjects", &xml), expected, "{key:?}");
        }
    }

    #[test]
    fn an_element_may_ask_for_what_the_node_does_anyway() {
        for (value, expected) in [
            ("OFF", "accepted"),
            ("ON", "NotImplemented"),
            ("O<!-- -->N", "NotImplemented"),
        ] {
            let xml = format!("<Retention><EventHold>{value}</EventHold></Retention>");
            assert_eq!(verdict("PutObjectRetention", &xml), expected, "{value}");
        }
    }
}
