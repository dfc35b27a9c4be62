//! What is answered to one question.
//!
//! ```text
//!   another zone, a transfer, an update ▶ refused
//!   no agent is heard ▶ SERVFAIL, so that a resolver asks the next name server
//!   a name without such records ▶ nothing, with the SOA record    no such name ▶ NXDOMAIN, with it too
//! ```
//! Reads no clock and no socket.

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};

use super::zone::Zone;

/// Largest answer in one datagram: what passes every link whole (dnsflagday.net, 2020).
const DATAGRAM_MAX: u16 = 1232;
/// Largest answer to who does not say what fits (RFC 1035, 4.2.1).
const DATAGRAM_OLD: u16 = 512;

/// The answer to `asked`, or nothing to what is no question. `turn` grows with every
/// question, and says which of several servers stands first.
pub fn reply(zone: &Zone, asked: &[u8], over_udp: bool, turn: usize) -> Option<Vec<u8>> {
    let Ok(message) = Message::from_vec(asked) else { return encode(&garbled(asked)?, DATAGRAM_OLD) };
    // Two servers that answer each other's answers would never end.
    if message.metadata.message_type == MessageType::Response {
        return None;
    }
    let fits =
        message.edns.as_ref().map_or(DATAGRAM_OLD, |e| e.max_payload().clamp(DATAGRAM_OLD, DATAGRAM_MAX));
    encode(&answer(zone, &message, turn), if over_udp { fits } else { u16::MAX })
}

/// For a question that can't be read, as long as it has a header.
fn garbled(asked: &[u8]) -> Option<Message> {
    let header = hickory_proto::op::Header::read(&mut BinDecoder::new(asked)).ok()?;
    let is_question = header.metadata.message_type == MessageType::Query;
    is_question
        .then(|| Message::error_msg(header.metadata.id, header.metadata.op_code, ResponseCode::FormErr))
}

fn encode(message: &Message, bytes_max: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(bytes_max);
    // What does not fit is left out, and the answer says so: the client comes again over TCP.
    message.emit(&mut encoder).ok()?;
    Some(bytes)
}

fn answer(zone: &Zone, asked: &Message, turn: usize) -> Message {
    let mut message = Message::new(asked.metadata.id, MessageType::Response, asked.metadata.op_code);
    message.metadata = Metadata::response_from_request(&asked.metadata);
    message.queries.clone_from(&asked.queries);
    if let Some(theirs) = &asked.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(DATAGRAM_MAX);
        message.set_edns(edns);
        if theirs.version() > 0 {
            message.metadata.response_code = ResponseCode::BADVERS;
            return message;
        }
    }
    let code = resolve(zone, asked, turn, &mut message);
    message.metadata.authoritative = code.is_ok();
    message.metadata.response_code = code.unwrap_or_else(|refusal| refusal);
    message
}

/// Adds the records to `response` and returns its code; `Err` if the answer is not authoritative.
fn resolve(
    zone: &Zone,
    asked: &Message,
    turn: usize,
    response: &mut Message,
) -> Result<ResponseCode, ResponseCode> {
    match asked.metadata.op_code {
        OpCode::Query => {}
        OpCode::Update => return Err(ResponseCode::Refused),
        OpCode::Status | OpCode::Notify | OpCode::Unknown(_) => return Err(ResponseCode::NotImp),
    }
    let [query] = asked.queries.as_slice() else { return Err(ResponseCode::FormErr) };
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
    if zone.unread && *name != zone.apex || zone.blind && entry.is_some_and(|e| e.moves) {
        return Err(ResponseCode::ServFail);
    }
    let Some(entry) = entry else { return Ok(denied(ResponseCode::NXDomain)) };
    // Who wants everything gets one kind of record, which is as good (RFC 8482, 4.1).
    let first = entry.data.first().map(RData::record_type);
    let wanted = if wanted == RecordType::ANY { first.unwrap_or(wanted) } else { wanted };
    let mut found: Vec<&RData> = entry.data.iter().filter(|d| d.record_type() == wanted).collect();
    if found.is_empty() {
        return Ok(denied(ResponseCode::NoError));
    }
    let places = found.len();
    found.rotate_left(turn % places);
    response.additionals = found.iter().flat_map(|data| beside(zone, data)).collect();
    response.answers = found.into_iter().map(|data| zone.record(name, data.clone())).collect();
    Ok(ResponseCode::NoError)
}

/// The addresses of whom a record names, which would be asked for next.
fn beside(zone: &Zone, data: &RData) -> Vec<Record> {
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
        let leads = servers.iter().find(|s| leader == Some(&s.name));
        let leader = leads.map(|s| (s.name.clone(), s.postgres.clone()));
        Topology { leader, is_heard: heard, servers, ..Topology::default() }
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

    /// Code, answers, and whether the SOA record came with a denial.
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
    fn names_lead_to_whoever_leads_and_to_its_standbys() {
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
    fn nobody_is_sent_to_a_leader_that_is_not_known() {
        use ResponseCode::{NoError, ServFail};
        check(&topology(None, true), "primary.db.test.", "A", NoError, &[]);
        let blind = topology(None, false);
        check(&blind, "primary.db.test.", "A", ServFail, &[]);
        check(&blind, "n2.db.test.", "A", NoError, &["10.0.0.2"]);
        let unread = Topology::default();
        check(&unread, "n2.db.test.", "A", ServFail, &[]);
        check(&unread, "db.test.", "NS", NoError, &["ns.db.test."]);
    }

    #[test]
    fn what_is_no_question_harms_nobody() {
        let zone = Zone::of(&dns(), &topology(Some("n1"), true), &BTreeMap::new(), 1);
        assert_eq!(reply(&zone, b"short", true, 0), None);
        let mut answer = Message::response(7, OpCode::Query);
        assert_eq!(reply(&zone, &answer.to_vec().unwrap(), true, 0), None);
        answer.metadata.message_type = MessageType::Query;
        let mut cut = answer.to_vec().unwrap();
        // It says that a question follows, and none does.
        cut[5] = 1;
        let response = Message::from_vec(&reply(&zone, &cut, true, 0).unwrap()).unwrap();
        assert_eq!((response.metadata.id, response.metadata.response_code), (7, ResponseCode::FormErr));
    }
}
