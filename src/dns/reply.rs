//! Makes the response to a packet, without I/O. The server never recurses, and nothing in a packet
//! changes it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::rr::rdata::{NS, TXT};
use hickory_proto::rr::{DNSClass, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;
use ipnet::IpNet;

use crate::challenges::marker;
use crate::domain::{Domain, Entry, SHORT_TTL};
use crate::geography::Geography;
use crate::steering::{Candidate, Position};

/// The largest query, and the largest response over UDP, in bytes. It needs no fragments on any
/// IPv6 path.
pub(crate) const MAX_DATAGRAM: u16 = 1232;
/// The largest response to a client without EDNS (RFC 1035 section 4.2.1).
const MAX_PLAIN: u16 = 512;
/// For how many seconds a resolver may keep a fixed record.
const FIXED_TTL: u32 = 300;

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

/// What a query asks for, and for whom.
struct Lookup<'a> {
    snapshot: &'a Snapshot,
    geography: Option<&'a Geography>,
    query: &'a Query,
    client: IpAddr,
    /// On how many bits of the client's address the answer depends.
    scope: u8,
}

/// The response to a packet from that address; `None` if it deserves none.
pub(crate) fn respond(
    packet: &[u8],
    sender: IpAddr,
    snapshot: Option<&Snapshot>,
    geography: Option<&Geography>,
) -> Option<Reply> {
    // Two servers that answered responses could be made to do so for ever.
    let Header { metadata, counts } = Header::from_bytes(packet)
        .ok()
        .filter(|header| header.metadata.message_type == MessageType::Query)?;
    let mut reply = Reply {
        message: Message::response(metadata.id, metadata.op_code),
        max_bytes: MAX_PLAIN.into(),
    };
    reply.message.metadata.recursion_desired = metadata.recursion_desired;
    let is_small = counts.queries <= 1
        && counts.answers == 0
        && counts.authorities <= 1
        && counts.additionals <= 2;
    let request =
        (is_small && packet.len() <= usize::from(MAX_DATAGRAM)).then(|| Message::from_vec(packet));
    reply.message.metadata.response_code = match request {
        Some(Ok(request)) => reply.fill(&request, sender.to_canonical(), snapshot, geography),
        _ if metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        Some(Err(_)) | None => ResponseCode::FormErr,
    };
    Some(reply)
}

impl Reply {
    fn fill(
        &mut self,
        request: &Message,
        sender: IpAddr,
        snapshot: Option<&Snapshot>,
        geography: Option<&Geography>,
    ) -> ResponseCode {
        self.message.queries.clone_from(&request.queries);
        let mut subnet = None;
        if let Some(theirs) = &request.edns {
            self.max_bytes = theirs.max_payload().clamp(MAX_PLAIN, MAX_DATAGRAM).into();
            self.message
                .edns
                .insert(Edns::new())
                .set_max_payload(MAX_DATAGRAM)
                .set_dnssec_ok(theirs.flags().dnssec_ok);
            if theirs.version() != 0 {
                return ResponseCode::BADVERS;
            }
            if let Some(EdnsOption::Subnet(given)) = theirs.option(EdnsCode::Subnet) {
                subnet = IpNet::new(given.addr(), given.source_prefix())
                    .ok()
                    .filter(|range| range.trunc() == *range);
                if subnet.is_none() {
                    return ResponseCode::FormErr;
                }
            }
        }
        if request.metadata.op_code != OpCode::Query {
            return ResponseCode::NotImp;
        }
        let Some(query) = request.queries.first() else {
            return ResponseCode::FormErr;
        };
        let Some(snapshot) = snapshot else {
            return ResponseCode::ServFail;
        };
        // With an empty prefix, a client asks its resolver not to reveal it.
        let revealed = subnet.filter(|range| range.prefix_len() > 0);
        let mut lookup = Lookup {
            snapshot,
            geography,
            query,
            client: revealed.map_or(sender, |range| range.addr()),
            scope: 0,
        };
        let code = lookup.answer(&mut self.message);
        if let Some((edns, range)) = self.message.edns.as_mut().zip(subnet) {
            let scope = revealed.map_or(0, |_| lookup.scope.min(range.max_prefix_len()));
            edns.options_mut()
                .insert(EdnsOption::Subnet(ClientSubnet::new(
                    range.addr(),
                    range.prefix_len(),
                    scope,
                )));
        }
        code
    }
}

impl Lookup<'_> {
    fn answer(&mut self, response: &mut Message) -> ResponseCode {
        let Self {
            snapshot, query, ..
        } = *self;
        let is_served = query.query_class == DNSClass::IN
            && !matches!(query.query_type, RecordType::AXFR | RecordType::IXFR);
        let Some(domain) = snapshot
            .domains
            .iter()
            .find(|domain| is_served && domain.apex.zone_of(&query.name))
        else {
            return ResponseCode::Refused;
        };
        let entry = domain.find(&query.name);
        if let Some(entry) = entry {
            let Some((ttl, found)) = self.records(domain, entry) else {
                return ResponseCode::ServFail;
            };
            response.additionals = glue(domain, &found);
            response.answers = found
                .into_iter()
                .map(|data| Record::from_rdata(query.name.clone(), ttl, data))
                .collect();
        }
        if response.answers.is_empty() {
            response.authorities.push(Record::from_rdata(
                domain.apex.clone(),
                SHORT_TTL,
                domain.soa.clone(),
            ));
        }
        response.metadata.authoritative = true;
        if entry.is_some() {
            ResponseCode::NoError
        } else {
            ResponseCode::NXDomain
        }
    }

    /// The TTL and the records of the answer. `None` if it needs nodes and none is known, so
    /// another server is asked.
    fn records(&mut self, domain: &Domain, entry: &Entry) -> Option<(u32, Vec<RData>)> {
        let kind = if entry.has(RecordType::CNAME) {
            RecordType::CNAME
        } else if self.query.query_type == RecordType::ANY {
            // One type is enough (RFC 8482 section 4.1).
            entry.fixed.first().map_or(
                if entry.has_challenges {
                    RecordType::TXT
                } else {
                    RecordType::A
                },
                RData::record_type,
            )
        } else {
            self.query.query_type
        };
        let fixed = entry
            .fixed
            .iter()
            .filter(|data| data.record_type() == kind)
            .cloned();
        if entry.is_steered && kind.is_ip_addr() {
            let candidates = Some(&self.snapshot.candidates).filter(|nodes| !nodes.is_empty())?;
            let position = Position::of(self.client, &domain.networks, self.geography);
            let addresses = position.choose(candidates, kind == RecordType::A);
            self.scope = if addresses.is_empty() {
                0
            } else {
                position.scope
            };
            Some((SHORT_TTL, addresses.into_iter().map(RData::from).collect()))
        } else if entry.has_challenges && kind == RecordType::TXT {
            let texts = self
                .snapshot
                .challenges
                .iter()
                .cloned()
                .chain([marker(&domain.apex)]);
            Some((
                0,
                fixed
                    .chain(
                        texts
                            .filter_map(|text| TXT::try_from(text).ok())
                            .map(RData::TXT),
                    )
                    .collect(),
            ))
        } else {
            Some((FIXED_TTL, fixed.collect()))
        }
    }
}

/// The addresses of the name servers in an answer that are within the domain.
fn glue(domain: &Domain, answer: &[RData]) -> Vec<Record> {
    let mut records = Vec::new();
    for data in answer {
        if let RData::NS(NS(server)) = data
            && domain.apex.zone_of(server)
            && let Some(entry) = domain.find(server)
        {
            let addresses = entry.fixed.iter().filter_map(RData::ip_addr);
            records.extend(
                addresses
                    .map(|address| Record::from_rdata(server.clone(), FIXED_TTL, address.into())),
            );
        }
    }
    records
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::owner::dns::DomainSettings;
    use hickory_proto::rr::Name;

    use super::*;

    fn snapshot() -> Snapshot {
        let records = [
            "ns A 192.0.2.53",
            "old A 192.0.2.9",
            "a.b CNAME other.example.",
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
            zone: None,
            location: None,
            is_ready: true,
        };
        let domains = [Domain::new("example.org", &settings, &hosts).unwrap()].into();
        Snapshot {
            domains,
            candidates: vec![node],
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
