//! Finds the records that answer a query, by the algorithm of RFC 1034 section 4.3.2.

use std::net::IpAddr;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use crate::domain::{Cut, Domain, Entry, SHORT_TTL, dname_target};
use crate::geography::Geography;
use crate::records::marker;
use crate::reply::Snapshot;
use crate::steering::{Candidate, Position};

/// The most aliases that one response follows. Resolvers give up at about the same number.
const MAX_ALIASES: usize = 16;

/// What a query asks for, and for whom.
pub(crate) struct Lookup<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) geography: Option<&'a Geography>,
    pub(crate) query: &'a Query,
    pub(crate) client: IpAddr,
    /// On how many bits of the client's address the answer depends.
    pub(crate) scope: u8,
}

/// How a lookup goes on after one name.
enum Step {
    Done(ResponseCode),
    /// The name is an alias of this one.
    Follow(Name),
}

impl<'a> Lookup<'a> {
    /// Adds the records that answer the query to `response`, and returns the response code. After
    /// aliases, that code is about the last name (RFC 6604 section 3).
    pub(crate) fn answer(&mut self, response: &mut Message) -> ResponseCode {
        let query = self.query;
        let is_zone_transfer = matches!(query.query_type, RecordType::AXFR | RecordType::IXFR);
        if query.query_class != DNSClass::IN || is_zone_transfer {
            return ResponseCode::Refused;
        }
        let Some(mut domain) = self.domain_of(&query.name) else {
            return ResponseCode::Refused;
        };

        response.metadata.authoritative = true;
        let mut name = query.name.clone();
        for _ in 0..MAX_ALIASES {
            name = match self.answer_for(domain, &name, response) {
                Step::Done(code) => return code,
                Step::Follow(target) => target,
            };
            // `name` is now the target of an alias. It is not followed if the query asks for the
            // alias itself, or if the answer has passed this name before.
            let wants_alias = matches!(query.query_type, RecordType::CNAME | RecordType::ANY);
            let is_loop = response
                .answers
                .iter()
                .any(|record| record.name == name && record.record_type() == RecordType::CNAME);
            if wants_alias || is_loop {
                break;
            }
            // The resolver itself follows an alias that leaves our domains.
            let Some(next) = self.domain_of(&name) else {
                break;
            };
            domain = next;
        }
        ResponseCode::NoError
    }

    fn domain_of(&self, name: &Name) -> Option<&'a Domain> {
        let mut domains = self.snapshot.domains.iter();
        domains.find(|domain| domain.apex.zone_of(name))
    }

    /// Adds what `domain` says about one of its names to `response`. Returns the response code, or
    /// the target to follow if the name is an alias.
    fn answer_for(&mut self, domain: &Domain, name: &Name, response: &mut Message) -> Step {
        match domain.cut_above(name) {
            // The DS record of a delegation belongs to the parent (RFC 4035 section 3.1.4.1), so
            // this query is answered below like any other.
            Some(Cut::Delegation(cut, _))
                if cut == *name && self.query.query_type == RecordType::DS => {}
            Some(Cut::Delegation(cut, entry)) => {
                response.authorities = entry.records(&cut, RecordType::NS);
                response.additionals = domain.glue(&response.authorities);
                // A referral is not authoritative. But the flag is about the queried name, so it
                // stays set if one of our aliases has led here.
                response.metadata.authoritative = !response.answers.is_empty();
                return Step::Done(ResponseCode::NoError);
            }
            Some(Cut::Dname(cut, entry)) => return answer_by_dname(name, &cut, entry, response),
            None => {}
        }

        let Some(entry) = domain.find(name) else {
            return negative_answer(domain, ResponseCode::NXDomain, response);
        };
        if let Some(alias) = entry.records(name, RecordType::CNAME).pop()
            && let RData::CNAME(CNAME(target)) = alias.data.clone()
        {
            response.answers.push(alias);
            return Step::Follow(target);
        }
        let Some(records) = self.select_records(domain, name, entry) else {
            // No node is known for this name. A failure makes the resolver ask another server.
            response.metadata.authoritative = false;
            return Step::Done(ResponseCode::ServFail);
        };
        if records.is_empty() {
            return negative_answer(domain, ResponseCode::NoError, response);
        }
        response.additionals = domain.glue(&records);
        response.answers.extend(records);
        Step::Done(ResponseCode::NoError)
    }

    /// Selects the records of a name that answer the query. Returns `None` if the name leads to the
    /// nodes and none is known, so that the resolver asks another server.
    fn select_records(
        &mut self,
        domain: &Domain,
        name: &Name,
        entry: &Entry,
    ) -> Option<Vec<Record>> {
        let kind = self.answer_type(entry);
        let record = |ttl, data| Record::from_rdata(name.clone(), ttl, data);
        if entry.is_steered && kind.is_ip_addr() {
            let addresses = self.node_addresses(domain, entry, kind)?.into_iter();
            let records = addresses.map(|address| record(SHORT_TTL, address.into()));
            return Some(records.collect());
        }

        let mut records = entry.records(name, kind);
        if entry.has_challenges && kind == RecordType::TXT {
            // Challenges change with each order, so resolvers must not keep them.
            for fixed in &mut records {
                fixed.ttl = 0;
            }
            // Besides the pending ACME challenges, a fixed marker text shows that the name leads to
            // these name servers.
            let challenges = self.snapshot.challenges.iter().cloned();
            for text in challenges.chain([marker(&domain.apex)]) {
                if let Ok(txt) = TXT::try_from(text) {
                    records.push(record(0, RData::TXT(txt)));
                }
            }
        }
        Some(records)
    }

    /// Chooses the type of the records in the answer. That is the queried type, except for `ANY`.
    fn answer_type(&self, entry: &Entry) -> RecordType {
        if self.query.query_type != RecordType::ANY {
            return self.query.query_type;
        }
        // For `ANY`, one type is enough (RFC 8482 section 4.1).
        match entry.fixed.first() {
            Some(data) => data.record_type(),
            None if entry.has_challenges => RecordType::TXT,
            None => RecordType::A,
        }
    }

    /// Returns the addresses of the nearest nodes that serve a name, for an A or AAAA query, and
    /// sets the scope of the answer. Returns `None` if no such node is known.
    fn node_addresses(
        &mut self,
        domain: &Domain,
        entry: &Entry,
        kind: RecordType,
    ) -> Option<Vec<IpAddr>> {
        let mut candidates: Vec<&Candidate> = self.snapshot.candidates.iter().collect();
        if let Some(host) = &entry.configured_host {
            candidates.retain(|node| node.hosts.contains(host));
        }
        if candidates.is_empty() {
            return None;
        }
        let wants_ipv4 = kind == RecordType::A;
        let has_family = |node: &&Candidate| node.addresses_of_family(wants_ipv4).next().is_some();
        if !candidates.iter().any(has_family) {
            // No node has an address of this family. That holds for all clients, so the scope of
            // the answer is not narrowed.
            return Some(Vec::new());
        }
        let position = Position::of(self.client, &domain.networks, self.geography);
        self.scope = position.scope;
        Some(position.choose(&candidates, wants_ipv4))
    }
}

/// Ends a negative answer. Its SOA record says for how long it may be cached (RFC 2308).
fn negative_answer(domain: &Domain, code: ResponseCode, response: &mut Message) -> Step {
    let soa = Record::from_rdata(domain.apex.clone(), SHORT_TTL, domain.soa.clone());
    response.authorities.push(soa);
    Step::Done(code)
}

/// Answers for a name below the DNAME record of `owner`, with that record and the alias that it
/// implies (RFC 6672 section 3.2).
fn answer_by_dname(name: &Name, owner: &Name, entry: &Entry, response: &mut Message) -> Step {
    let dname = entry.records(owner, RecordType::DNAME).pop();
    let dname = dname.expect("the cut has a DNAME record");
    let suffix = dname_target(&dname.data).expect("the domain has checked its DNAME records");
    let ttl = dname.ttl;
    if !response.answers.contains(&dname) {
        response.answers.push(dname);
    }

    // The alias is `name` with `owner` replaced by the target of the DNAME record.
    let prefix = name.iter().take(name.iter().len() - owner.iter().len());
    let Ok(target) = Name::from_labels(prefix.chain(suffix.iter())) else {
        // The new name would be too long.
        return Step::Done(ResponseCode::YXDomain);
    };
    let alias = RData::CNAME(CNAME(target.clone()));
    let alias = Record::from_rdata(name.clone(), ttl, alias);
    response.answers.push(alias);
    Step::Follow(target)
}
