use super::*;

fn apex() -> Name {
    Name::from_ascii("example.org.").unwrap()
}

fn texts(file: &str) -> Vec<String> {
    let records = read_file(file, &apex()).unwrap();
    for record in &records {
        let again = read_record(&record.text, &apex()).unwrap();
        assert!(again.is_same(record) && again.text == record.text);
    }
    records.into_iter().map(|record| record.text).collect()
}

fn bytes(record: &str) -> Vec<u8> {
    let RData::Unknown { rdata, .. } = read_record(record, &apex()).unwrap().data else {
        panic!("{record} is decoded");
    };
    rdata.anything
}

/// domain 0.13.1 by itself refuses times with units and UTF-8, and reads `@` in data as a label.
#[test]
fn a_file_is_read_as_bind_reads_it() {
    let file = "\u{feff}@ IN SOA ns hostmaster ( 7 1d ; refresh\r\n 2h 4W 1h30m )\r\n\
                \tMX 10 @\n\
                $TTL 1m\n\
                $ORIGIN lab\n\
                WWW in 2H cname a.b ; a comment with a \"\n\
                example.org PTR \\.\n\
                $ORIGIN .\n\
                example.org.example.org SPF v=spf1 \"ä;\"";
    assert_eq!(
        texts(file),
        [
            "@ 5400 SOA ns.example.org. hostmaster.example.org. 7 86400 7200 2419200 5400",
            "@ 5400 MX 10 example.org.",
            "www.lab 7200 CNAME a.b.lab.example.org.",
            r"example.org.lab 60 PTR \..lab.example.org.",
            r#"example.org.example.org. 60 SPF "v=spf1" "\195\164;""#,
        ]
    );
}

#[test]
fn a_text_keeps_its_strings_and_bytes() {
    assert_eq!(
        bytes(r#"k._domainkey TXT ( "v=DKIM1; " "p=x" ) ; the key"#),
        b"\x09v=DKIM1; \x03p=x"
    );
    assert_eq!(bytes(r#"@ TXT "a\059\"b" """#), b"\x04a;\"b\x00");
    assert_eq!(bytes(r"@ TYPE65280 \# 2 abcd"), [0xab, 0xcd]);
}

#[test]
fn an_error_names_its_line() {
    let long = format!("a TXT {}", "k".repeat(256));
    for (entry, why) in [
        ("a A 192.0.2.1 192.0.2.2", "not a valid A record"),
        ("a A", "not a valid A record"),
        (r"a TXT \# 2 ffff", "not a valid TXT record"),
        ("a.example.net. A 192.0.2.1", "not within the domain"),
        ("a CNAME b..c", "not a name"),
        ("a CH TXT x", "not a type"),
        ("a 1y A 192.0.2.1", "not a time"),
        ("a TXT ( x\n y", "not closed"),
        ("a TXT \"x\nb TXT y\"", "not closed"),
        ("a TXT \"\u{fffd}\"", "not UTF-8"),
        ("ä A 192.0.2.1", "xn--"),
        (&long, "at most 255 bytes"),
        ("a LOC 52 N 13 E 0m", "as bytes"),
        ("$INCLUDE keys", "not supported"),
        ("$GENERATE 1-9 a$ A 192.0.2.$", "not supported"),
        ("@ DNSKEY 257 3 13 AAAA", "signed zone"),
        (r"@ TYPE46 \# 1 00", "signed zone"),
    ] {
        let file = format!("; two lines\n@ TXT ( a\n b )\n{entry}\nz A 192.0.2.1\n");
        let error = read_file(&file, &apex()).err().unwrap();
        assert!(
            error.starts_with("line 4: ") && error.contains(why),
            "{entry}: {error}"
        );
    }
}

#[test]
fn a_file_that_probably_lacks_a_final_dot_or_quotes_gets_a_warning() {
    for (entry, is_doubted) in [
        ("@ MX 10 mail.example.org", true),
        ("blog CNAME me.example.net", true),
        ("www.example.org A 192.0.2.1", true),
        ("@ TXT v=spf1 mx -all", true),
        ("blog CNAME web.lan", false),
        ("blog CNAME me.example.net.", false),
    ] {
        let records = read_file(&format!("{entry}\nweb.lan A 192.0.2.1"), &apex()).unwrap();
        assert_eq!(records[0].doubt.is_some(), is_doubted, "{entry}");
    }
}

#[test]
fn a_full_name_in_a_single_record_needs_no_final_dot() {
    for (record, text) in [
        ("s3 CNAME example.org", "s3 300 CNAME example.org."),
        ("s3 CNAME www", "s3 300 CNAME www.example.org."),
        (
            "@ 60 IN MX 10 mail.example.net",
            "@ 60 MX 10 mail.example.net.",
        ),
        ("ns1.example.org A 192.0.2.1", "ns1 300 A 192.0.2.1"),
    ] {
        assert_eq!(read_record(record, &apex()).unwrap().text, text);
    }
}

#[test]
fn a_single_record_that_a_provider_would_read_differently_is_refused() {
    for (record, why) in [
        ("@ TXT v=spf1 mx -all", "quotes"),
        ("_dmarc TXT v=DMARC1;p=none", "quotes"),
        ("@ CAA 0 issue ca.example;account=1", "quotes"),
        ("a A 192.0.2.1\nb A 192.0.2.2", "one record"),
        ("$TTL 5", "one record"),
    ] {
        let error = read_record(record, &apex()).err().unwrap();
        assert!(error.contains(why), "{error}");
    }
}
