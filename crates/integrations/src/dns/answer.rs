//! Computes the response to one DNS query, without I/O.
//!
//! | Case | Response |
//! |---|---|
//! | Another zone, a transfer or an update | REFUSED |
//! | The records are not known | SERVFAIL, so that the resolver tries another name server |
//! | The name has no record of that type | No answer, with the SOA record |
//! | The name does not exist | NXDOMAIN, with the SOA record |

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};

use super::zone::Zone;

/// The largest UDP response, chosen to avoid fragmentation (dnsflagday.net, 2020).
const DATAGRAM_MAX: u16 = 1232;
/// The largest UDP response to a client without EDNS (RFC 1035, 4.2.1).
const DATAGRAM_MAX_WITHOUT_EDNS: u16 = 512;

/// Returns the response, or `None` if the message is not a query. The records are rotated by `turn`.
pub fn reply(zone: &Zone, request: &[u8], over_udp: bool, turn: usize) -> Option<Vec<u8>> {
    let Ok(message) = Message::from_vec(request) else {
        return encode(&format_error(request)?, DATAGRAM_MAX_WITHOUT_EDNS);
    };
    // Never answer a response, which could start an endless loop between two servers.
    if message.metadata.message_type == MessageType::Response {
        return None;
    }
    let fits = message.edns.as_ref().map_or(DATAGRAM_MAX_WITHOUT_EDNS, |e| {
        e.max_payload().clamp(DATAGRAM_MAX_WITHOUT_EDNS, DATAGRAM_MAX)
    });
    encode(&answer(zone, &message, turn), if over_udp { fits } else { u16::MAX })
}

/// Whether the end of the current election would answer this query.
pub fn awaits_election(zone: &Zone, request: &[u8]) -> bool {
    if !zone.is_electing {
        return false;
    }
    let Ok(message) = Message::from_vec(request) else { return false };
    let entry = message.queries.first().and_then(|query| zone.names.get(query.name()));
    entry.is_some_and(|entry| entry.follows_primary && entry.is_unknown)
}

/// A FORMERR response to a malformed query, if at least its header can be parsed.
fn format_error(request: &[u8]) -> Option<Message> {
    let header = hickory_proto::op::Header::read(&mut BinDecoder::new(request)).ok()?;
    let is_question = header.metadata.message_type == MessageType::Query;
    is_question
        .then(|| Message::error_msg(header.metadata.id, header.metadata.op_code, ResponseCode::FormErr))
}

fn encode(message: &Message, bytes_max: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(bytes_max);
    // An oversized response is truncated and flagged, so that the client retries over TCP.
    message.emit(&mut encoder).ok()?;
    Some(bytes)
}

fn answer(zone: &Zone, request: &Message, turn: usize) -> Message {
    let mut message = Message::new(request.metadata.id, MessageType::Response, request.metadata.op_code);
    message.metadata = Metadata::response_from_request(&request.metadata);
    message.queries.clone_from(&request.queries);
    if let Some(theirs) = &request.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(DATAGRAM_MAX);
        message.set_edns(edns);
        if theirs.version() > 0 {
            message.metadata.response_code = ResponseCode::BADVERS;
            return message;
        }
    }
    let code = resolve(zone, request, turn, &mut message);
    message.metadata.authoritative = code.is_ok();
    message.metadata.response_code = code.unwrap_or_else(|refusal| refusal);
    message
}

/// Adds the records to `response` and returns its code; `Err` if the answer is not authoritative.
fn resolve(
    zone: &Zone,
    request: &Message,
    turn: usize,
    response: &mut Message,
) -> Result<ResponseCode, ResponseCode> {
    match request.metadata.op_code {
        OpCode::Query => {}
        OpCode::Update => return Err(ResponseCode::Refused),
        OpCode::Status | OpCode::Notify | OpCode::Unknown(_) => return Err(ResponseCode::NotImp),
    }
    let [query] = request.queries.as_slice() else { return Err(ResponseCode::FormErr) };
    let (name, wanted) = (query.name(), query.query_type());
    let transfer = matches!(wanted, RecordType::AXFR | RecordType::IXFR);
    if transfer || query.query_class() != DNSClass::IN || !zone.apex.zone_of(name) {
        return Err(ResponseCode::Refused);
    }
    let mut denied = |code| {
        response.authorities = zone.soa();
        code
    };
    let entry = zone.names.get(name);
    if (zone.are_members_unknown && *name != zone.apex) || entry.is_some_and(|entry| entry.is_unknown) {
        return Err(ResponseCode::ServFail);
    }
    let Some(entry) = entry else { return Ok(denied(ResponseCode::NXDomain)) };
    // An ANY query gets only one record type, as RFC 8482, 4.1 allows.
    let first = entry.data.first().map(RData::record_type);
    let wanted = if wanted == RecordType::ANY { first.unwrap_or(wanted) } else { wanted };
    let mut found: Vec<&RData> = entry.data.iter().filter(|d| d.record_type() == wanted).collect();
    if found.is_empty() {
        return Ok(denied(ResponseCode::NoError));
    }
    let slots = found.len();
    found.rotate_left(turn % slots);
    response.additionals = found.iter().flat_map(|data| additional_records(zone, data)).collect();
    response.answers = found.into_iter().map(|data| zone.record(name, data.clone())).collect();
    Ok(ResponseCode::NoError)
}

/// The addresses of an SRV or NS target, for the additional section.
fn additional_records(zone: &Zone, data: &RData) -> Vec<Record> {
    let target: &Name = match data {
        RData::SRV(srv) => &srv.target,
        RData::NS(ns) => &ns.0,
        _ => return Vec::new(),
    };
    let known = zone.names.get(target).map_or(&[][..], |entry| &entry.data);
    known.iter().map(|data| zone.record(target, data.clone())).collect()
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;
    use std::collections::BTreeMap;

    use super::*;
    use crate::dns::Dns;
    use crate::{Address, MemberEndpoint, Topology};

    fn topology(leader: Option<&str>, heard: bool) -> Topology {
        let standing = |n: usize| MemberEndpoint {
            name: format!("n{n}"),
            postgres: Address::parse(&format!("10.0.0.{n}:5432")).unwrap(),
            readable: leader != Some(&format!("n{n}")),
        };
        let servers: Vec<MemberEndpoint> = (1..=3).map(standing).collect();
        let is_primary = servers.iter().find(|s| leader == Some(&s.name));
        let leader = is_primary.map(|s| (s.name.clone(), s.postgres.clone()));
        Topology { leader, is_informed: heard, servers, ..Topology::default() }
    }

    fn dns() -> Dns {
        Dns {
            zone: "db.test".to_string().try_into().unwrap(),
            listen: vec!["10.0.0.9:53".to_string().try_into().unwrap()],
            ttl_s: 1,
            name_servers: Vec::new(),
        }
    }

    fn query_zone(topology: &Topology, name: &str, kind: &str, turn: usize) -> Message {
        let zone = Zone::of(&dns(), topology, &BTreeMap::new(), 1);
        let mut question = Message::query();
        question.add_query(Query::query(Name::from_ascii(name).unwrap(), kind.parse().unwrap()));
        Message::from_vec(&reply(&zone, &question.to_vec().unwrap(), true, turn).unwrap()).unwrap()
    }

    /// Asserts the response code, the answers, and that only negative responses include the SOA record.
    fn check(topology: &Topology, name: &str, kind: &str, code: ResponseCode, answers: &[&str]) {
        let response = query_zone(topology, name, kind, 0);
        let found: Vec<String> = response.answers.iter().map(|r| r.data.to_string()).collect();
        assert_eq!(
            (response.metadata.response_code, found),
            (code, answers.iter().map(ToString::to_string).collect())
        );
        let denied = code == ResponseCode::NXDomain || code == ResponseCode::NoError && answers.is_empty();
        assert_eq!(
            response.authorities.iter().any(|r| r.record_type() == RecordType::SOA),
            denied,
            "{name} {kind}"
        );
    }

    #[test]
    fn names_resolve_to_the_primary_and_standbys() {
        use ResponseCode::{NXDomain, NoError, Refused};
        let led = topology(Some("n1"), true);
        check(&led, "primary.db.test.", "A", NoError, &["10.0.0.1"]);
        check(&led, "PRIMARY.db.Test.", "A", NoError, &["10.0.0.1"]);
        check(&led, "primary.db.test.", "AAAA", NoError, &[]);
        check(&led, "replica.db.test.", "A", NoError, &["10.0.0.2", "10.0.0.3"]);
        check(&led, "n3.db.test.", "A", NoError, &["10.0.0.3"]);
        check(&led, "_postgresql._tcp.primary.db.test.", "SRV", NoError, &["0 0 5432 n1.db.test."]);
        let all = ["0 0 5432 n1.db.test.", "10 0 5432 n2.db.test.", "10 0 5432 n3.db.test."];
        check(&led, "_postgresql._tcp.db.test.", "SRV", NoError, &all);
        check(&led, "db.test.", "NS", NoError, &["ns.db.test."]);
        check(&led, "ns.db.test.", "A", NoError, &["10.0.0.9"]);
        check(&led, "_tcp.db.test.", "SRV", NoError, &[]);
        check(&led, "n4.db.test.", "A", NXDomain, &[]);
        check(&led, "elsewhere.test.", "A", Refused, &[]);
        check(&led, "db.test.", "AXFR", Refused, &[]);
        assert_eq!(query_zone(&led, "replica.db.test.", "A", 1).answers[0].data.to_string(), "10.0.0.3");
    }

    #[test]
    fn unknown_address_is_a_server_failure() {
        use ResponseCode::{NoError, ServFail};
        check(&topology(None, true), "primary.db.test.", "A", ServFail, &[]);
        check(&topology(None, false), "replica.db.test.", "A", ServFail, &[]);
        for host in ["127.0.1.1", "unresolved"] {
            let mut unusable = topology(Some("n1"), true);
            unusable.servers[0].postgres.host = host.into();
            check(&unusable, "primary.db.test.", "A", ServFail, &[]);
            check(&unusable, "n1.db.test.", "A", ServFail, &[]);
        }
        let is_primary_unknown = topology(None, false);
        check(&is_primary_unknown, "primary.db.test.", "A", ServFail, &[]);
        check(&is_primary_unknown, "n2.db.test.", "A", NoError, &["10.0.0.2"]);
        let are_members_unknown = Topology::default();
        check(&are_members_unknown, "n2.db.test.", "A", ServFail, &[]);
        check(&are_members_unknown, "db.test.", "NS", NoError, &["ns.db.test."]);
    }

    #[test]
    fn invalid_messages_are_ignored_or_get_formerr() {
        let zone = Zone::of(&dns(), &topology(Some("n1"), true), &BTreeMap::new(), 1);
        assert_eq!(reply(&zone, b"short", true, 0), None);
        let mut answer = Message::response(7, OpCode::Query);
        assert_eq!(reply(&zone, &answer.to_vec().unwrap(), true, 0), None);
        answer.metadata.message_type = MessageType::Query;
        let mut cut = answer.to_vec().unwrap();
        // The header announces one question, but the message contains none.
        cut[5] = 1;
        let response = Message::from_vec(&reply(&zone, &cut, true, 0).unwrap()).unwrap();
        assert_eq!((response.metadata.id, response.metadata.response_code), (7, ResponseCode::FormErr));
    }
}
