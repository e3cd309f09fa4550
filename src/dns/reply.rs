//! Makes the response to a packet, without I/O. The server never recurses, and nothing in a packet
//! changes it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::serialize::binary::BinDecodable as _;
use ipnet::IpNet;

use crate::domain::Domain;
use crate::geography::Geography;
use crate::lookup::Lookup;
use crate::steering::Candidate;
use crate::transport::MAX_DATAGRAM;

/// The largest response to a client without EDNS (RFC 1035 section 4.2.1).
const MAX_PLAIN: u16 = 512;

/// All that the name server knows.
pub(crate) struct Snapshot {
    pub(crate) domains: Arc<[Domain]>,
    pub(crate) candidates: Vec<Candidate>,
    pub(crate) challenges: BTreeSet<String>,
}

/// A response that is not encoded yet.
pub(crate) struct Reply {
    pub(crate) message: Message,
    /// How many bytes it may have over UDP.
    pub(crate) max_bytes: usize,
}

/// Builds the response to a packet from `sender`. Returns `None` if the packet is not a query.
pub(crate) fn respond(
    packet: &[u8],
    sender: IpAddr,
    snapshot: Option<&Snapshot>,
    geography: Option<&Geography>,
) -> Option<Reply> {
    let header = Header::from_bytes(packet).ok()?;
    let metadata = &header.metadata;
    // Two servers that answered responses could be made to do so for ever.
    if metadata.message_type != MessageType::Query {
        return None;
    }

    let mut reply = Reply {
        message: Message::response(metadata.id, metadata.op_code),
        max_bytes: MAX_PLAIN.into(),
    };
    reply.message.metadata.recursion_desired = metadata.recursion_desired;
    reply.message.metadata.response_code = match parse_request(packet, &header) {
        Some(request) => reply.fill(&request, sender.to_canonical(), snapshot, geography),
        None if metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        None => ResponseCode::FormErr,
    };
    Some(reply)
}

/// Parses a packet. Returns `None` if it is malformed, or has more bytes or records than a query
/// needs.
fn parse_request(packet: &[u8], header: &Header) -> Option<Message> {
    let counts = &header.counts;
    // A query has one question. It may also have an SOA record (for IXFR), and additional records
    // for EDNS and a signature.
    let has_few_records = counts.queries <= 1
        && counts.answers == 0
        && counts.authorities <= 1
        && counts.additionals <= 2;
    if !has_few_records || packet.len() > usize::from(MAX_DATAGRAM) {
        return None;
    }
    Message::from_vec(packet).ok()
}

impl Reply {
    /// Fills in the response to a parsed request, and returns its response code.
    fn fill(
        &mut self,
        request: &Message,
        sender: IpAddr,
        snapshot: Option<&Snapshot>,
        geography: Option<&Geography>,
    ) -> ResponseCode {
        self.message.queries.clone_from(&request.queries);
        let subnet = match self.negotiate_edns(request) {
            Ok(subnet) => subnet,
            Err(code) => return code,
        };
        if request.metadata.op_code != OpCode::Query {
            return ResponseCode::NotImp;
        }
        let Some(query) = request.queries.first() else {
            return ResponseCode::FormErr;
        };
        let Some(snapshot) = snapshot else {
            return ResponseCode::ServFail;
        };

        // With an empty prefix, a client asks its resolver not to reveal its address.
        let client = match subnet {
            Some(subnet) if subnet.prefix_len() > 0 => subnet.addr(),
            Some(_) | None => sender,
        };
        let mut lookup = Lookup {
            snapshot,
            geography,
            query,
            client,
            scope: 0,
        };
        let code = lookup.answer(&mut self.message);
        if let Some(subnet) = subnet {
            self.echo_subnet(subnet, lookup.scope);
        }
        code
    }

    /// If the request uses EDNS, adds EDNS to the response and adopts the client's size limit.
    /// Returns the client subnet in the request (RFC 7871), or the code with which to reject it.
    fn negotiate_edns(&mut self, request: &Message) -> Result<Option<IpNet>, ResponseCode> {
        let Some(requested) = &request.edns else {
            return Ok(None);
        };
        self.max_bytes = requested
            .max_payload()
            .clamp(MAX_PLAIN, MAX_DATAGRAM)
            .into();
        let edns = self.message.edns.insert(Edns::new());
        edns.set_max_payload(MAX_DATAGRAM);
        edns.set_dnssec_ok(requested.flags().dnssec_ok);
        if requested.version() != 0 {
            return Err(ResponseCode::BADVERS);
        }

        let Some(EdnsOption::Subnet(option)) = requested.option(EdnsCode::Subnet) else {
            return Ok(None);
        };
        match IpNet::new(option.addr(), option.source_prefix()) {
            // The address must have no bits set beyond the prefix.
            Ok(subnet) if subnet.trunc() == subnet => Ok(Some(subnet)),
            Ok(_) | Err(_) => Err(ResponseCode::FormErr),
        }
    }

    /// Repeats the client subnet in the response. `scope` is the number of address bits on which
    /// the answer depends.
    fn echo_subnet(&mut self, subnet: IpNet, scope: u8) {
        // An empty prefix was not used for the answer.
        let scope = if subnet.prefix_len() == 0 {
            0
        } else {
            scope.min(subnet.max_prefix_len())
        };
        if let Some(edns) = &mut self.message.edns {
            let option = ClientSubnet::new(subnet.addr(), subnet.prefix_len(), scope);
            edns.options_mut().insert(EdnsOption::Subnet(option));
        }
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::owner::dns::DomainSettings;
    use hickory_proto::op::Query;
    use hickory_proto::rr::Name;

    use super::*;
    use crate::domain::ServedBy;

    fn snapshot() -> Snapshot {
        let records = [
            "ns A 192.0.2.53",
            "old A 192.0.2.9",
            "a.b CNAME other.example.",
            "alias CNAME www",
            "*.any CNAME alias",
            "x.empty.any TXT x",
            "dangling CNAME nothing",
            "loop CNAME loop",
            "sub NS ns.sub.example.org.",
            "ns.sub A 192.0.2.54",
            "sub DS 1 13 200 abcd",
            "into CNAME www.sub.example.org.",
            "moved DNAME @",
            "proxied A 192.0.2.8",
        ]
        .map(String::from)
        .to_vec();
        let networks = [("10.1.0.0/16".to_owned(), vec!["east".to_owned()])].into();
        let settings = DomainSettings {
            name_servers: vec!["ns.example.org".to_owned()],
            records,
            networks,
        };
        let hosts = [
            "www.example.org",
            "old.example.org",
            "*.preview.example.org",
            "www.example.net",
        ]
        .map(String::from);
        let node = Candidate {
            addresses: vec![[192, 0, 2, 1].into()],
            hosts: Vec::new(),
            zone: None,
            location: None,
            is_ready: true,
        };
        let unready_node = Candidate {
            addresses: vec![[192, 0, 2, 2].into()],
            hosts: vec!["two.example.org".to_owned()],
            zone: None,
            location: None,
            is_ready: false,
        };
        let mut domain = Domain::new("example.org", &settings, &hosts).unwrap();
        domain.steer_api("files.example.org", ServedBy::AllNodes);
        domain.steer_api("proxied.example.org", ServedBy::AllNodes);
        domain.steer_api("two.example.org", ServedBy::ConfiguredNodes);
        Snapshot {
            domains: [domain].into(),
            candidates: vec![node, unready_node],
            challenges: ["proof".to_owned()].into(),
        }
    }

    fn query(text: &str) -> Message {
        let (name, kind) = text.split_once(' ').unwrap();
        Message::query()
            .add_query(Query::query(
                Name::from_ascii(name).unwrap(),
                kind.parse().unwrap(),
            ))
            .clone()
    }

    fn with_subnet(range: &str) -> Message {
        let mut message = query("www.example.org A");
        message
            .edns
            .insert(Edns::new())
            .options_mut()
            .insert(EdnsOption::Subnet(range.parse().unwrap()));
        message
    }

    fn ask(message: &Message) -> Option<Message> {
        let reply = respond(
            &message.to_vec().unwrap(),
            [192, 0, 2, 200].into(),
            Some(&snapshot()),
            None,
        )?;
        Some(Message::from_vec(&reply.message.to_vec().unwrap()).unwrap())
    }

    #[test]
    fn each_kind_of_name_gets_its_answer() {
        for (question, expected) in [
            ("example.org A", "NoError 192.0.2.1"),
            ("wWw.Example.ORG A", "NoError 192.0.2.1"),
            ("www.example.org AAAA", "NoError SOA"),
            ("www.example.org HTTPS", "NoError SOA"),
            ("www.example.org ANY", "NoError 192.0.2.1"),
            ("old.example.org A", "NoError 192.0.2.9"),
            ("pr-7.preview.example.org A", "NoError 192.0.2.1"),
            ("preview.example.org A", "NoError SOA"),
            ("b.example.org A", "NoError SOA"),
            ("a.b.example.org MX", "NoError other.example."),
            ("c.b.example.org A", "NXDomain SOA"),
            ("example.org NS", "NoError ns.example.org. 192.0.2.53"),
            (
                "_acme-challenge.preview.example.org TXT",
                "NoError proof gossip-cdn=example.org.",
            ),
            ("alias.example.org A", "NoError www.example.org. 192.0.2.1"),
            ("alias.example.org MX", "NoError www.example.org. SOA"),
            ("alias.example.org CNAME", "NoError www.example.org."),
            (
                "a.b.any.example.org A",
                "NoError alias.example.org. www.example.org. 192.0.2.1",
            ),
            ("empty.any.example.org A", "NoError SOA"),
            ("y.empty.any.example.org A", "NXDomain SOA"),
            (
                "dangling.example.org A",
                "NXDomain nothing.example.org. SOA",
            ),
            ("loop.example.org A", "NoError loop.example.org."),
            ("sub.example.org NS", "NoError 192.0.2.54 NS"),
            ("ns.sub.example.org A", "NoError 192.0.2.54 NS"),
            (
                "into.example.org A",
                "NoError www.sub.example.org. 192.0.2.54 NS",
            ),
            ("photos.files.example.org A", "NoError 192.0.2.1"),
            ("photos.two.example.org A", "NoError 192.0.2.2"),
            (
                "photos.proxied.example.org A",
                "NoError proxied.example.org. 192.0.2.8",
            ),
            ("example.org AXFR", "Refused"),
            ("www.example.net A", "Refused"),
            ("notexample.org A", "Refused"),
        ] {
            let response = ask(&query(question)).unwrap();
            let data = response
                .answers
                .iter()
                .chain(&response.additionals)
                .map(|record| format!(" {}", record.data));
            let records: String = data
                .chain(
                    response
                        .authorities
                        .iter()
                        .map(|record| format!(" {}", record.record_type())),
                )
                .collect();
            assert_eq!(
                format!("{:?}{records}", response.metadata.response_code),
                expected,
                "{question}"
            );
            assert!(
                question.starts_with(response.queries[0].name.to_ascii().trim_end_matches('.'))
            );
        }
    }

    #[test]
    fn only_a_referral_is_not_authoritative() {
        for (question, is_authoritative, types) in [
            ("www.sub.example.org A", false, ""),
            ("www.sub.example.org DS", false, ""),
            ("sub.example.org DS", true, "DS"),
            ("into.example.org A", true, "CNAME"),
            ("old.moved.example.org A", true, "DNAME CNAME A"),
            ("moved.example.org A", true, ""),
        ] {
            let response = ask(&query(question)).unwrap();
            let answers = response.answers.iter();
            let found = Vec::from_iter(answers.map(|record| record.record_type().to_string()));
            assert_eq!(found.join(" "), types, "{question}");
            assert_eq!(response.metadata.authoritative, is_authoritative);
        }
    }

    #[test]
    fn a_subnet_comes_back_with_the_scope_of_the_answer() {
        for (range, scope) in [
            ("10.1.2.0/24", 16),
            ("10.2.0.0/24", 15),
            ("0.0.0.0/0", 0),
            ("2001:db8::/56", 1),
        ] {
            let mut expected: ClientSubnet = range.parse().unwrap();
            expected.set_scope_prefix(scope);
            assert_eq!(
                ask(&with_subnet(range))
                    .unwrap()
                    .edns
                    .unwrap()
                    .option(EdnsCode::Subnet),
                Some(&EdnsOption::Subnet(expected))
            );
        }
        assert_eq!(
            ask(&with_subnet("10.1.3.0/23"))
                .unwrap()
                .metadata
                .response_code,
            ResponseCode::FormErr
        );
    }

    #[test]
    fn a_query_with_many_questions_or_bytes_is_refused_without_being_parsed() {
        let mut with_questions = query("example.org A");
        with_questions.add_query(with_questions.queries[0].clone());

        let mut with_padding = query("example.org A");
        let mut edns = Edns::new();
        let padding = vec![0; MAX_DATAGRAM.into()];
        let option = EdnsOption::Unknown(EdnsCode::Padding.into(), padding);
        edns.options_mut().insert(option);
        with_padding.set_edns(edns);

        for request in [with_questions, with_padding] {
            let response = ask(&request).unwrap();
            assert_eq!(response.metadata.response_code, ResponseCode::FormErr);
            assert_eq!(response.queries, []);
        }
    }

    #[test]
    fn what_is_no_query_gets_an_error_or_nothing() {
        assert!(ask(&query("example.org A").into_response()).is_none());
        assert_eq!(
            ask(&Message::new(1, MessageType::Query, OpCode::Update))
                .unwrap()
                .metadata
                .response_code,
            ResponseCode::NotImp
        );
        let packet = with_subnet("10.1.2.0/24").to_vec().unwrap();
        for length in 0..packet.len() {
            let reply = respond(
                &packet[..length],
                [192, 0, 2, 200].into(),
                Some(&snapshot()),
                None,
            );
            assert_eq!(
                reply.map(|reply| reply.message.metadata.response_code),
                (length >= 12).then_some(ResponseCode::FormErr)
            );
        }
    }
}
