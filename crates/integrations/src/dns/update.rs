//! DNS that somebody else answers: its server is told of every change (RFC 2136), signed with a key
//! that both know (TSIG, RFC 8945).
//!
//! ```text
//!   topology ▶ the names of our own zone ▶ those that changed, in one message ▶ all of them or none
//! ```
//! Touches no name but these, and at them only A, AAAA and SRV records. Nobody's records are removed
//! while nobody leads: how long "no such name" is remembered is the zone's to say, maybe an hour.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hickory_proto::op::{Message, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType, TSigner};
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{At, Dns, DomainName, TTL_S_MAX, Zone, hosts};
use crate::IntegrationHandle;

/// Longest that the server may take over an update.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// Waits between two tries: the first, and the longest.
const AGAIN: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// After so many the server is left alone until the next change, or until `ASSURE`.
const TRIES: u32 = 10;
/// So often everything is said again: somebody may have edited our names.
const ASSURE: Duration = Duration::from_secs(300);
/// The kinds of records that are ours at our names.
const OURS: [RecordType; 3] = [RecordType::A, RecordType::AAAA, RecordType::SRV];

/// A zone at another server, and our names in it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DnsUpdate {
    /// The server that takes updates, `address:port`.
    pub server: At,
    /// The zone there, such as `example.com`.
    pub zone: DomainName,
    /// Below which our names are, such as `db.example.com`; without it the zone itself.
    #[serde(default)]
    pub below: Option<DomainName>,
    /// File with the key, as `tsig-keygen` prints it; mode 0600.
    pub key_file: PathBuf,
    /// How long an answer holds, in seconds.
    #[serde(default = "super::a_second")]
    pub ttl_s: u32,
}

impl DnsUpdate {
    /// # Errors
    /// What can't be so, in words.
    pub fn check(&self) -> Result<(), String> {
        if self.ttl_s > TTL_S_MAX {
            return Err(format!("dns_update.ttl_s = {} exceeds the maximum of {TTL_S_MAX}", self.ttl_s));
        }
        let inside = self.below.as_ref().is_none_or(|below| self.zone.0.zone_of(&below.0));
        if inside { Ok(()) } else { Err("dns_update.below must be within dns_update.zone".to_string()) }
    }

    /// As if we answered for these names ourselves.
    fn names(&self) -> Dns {
        let zone = self.below.clone().unwrap_or_else(|| self.zone.clone());
        Dns { name_servers: vec![zone.clone()], zone, listen: Vec::new(), ttl_s: self.ttl_s }
    }
}

/// A key that a name server knows as well.
#[derive(Clone, derive_more::Debug)]
#[debug("Key({})", _0.signer_name())]
pub struct TsigKey(TSigner);

impl TsigKey {
    /// Out of what `tsig-keygen` prints: `key "tanist" { algorithm hmac-sha256; secret "…"; };`
    ///
    /// # Errors
    /// What is wrong with it, without a word of the secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        use base64::Engine;
        let is_end = |c: char| c.is_whitespace() || "\"{};".contains(c);
        let words: Vec<&str> = text.split(is_end).filter(|word| !word.is_empty()).collect();
        let after = |word: &str| {
            let at = words.iter().position(|w| *w == word).and_then(|at| words.get(at + 1));
            at.copied().ok_or_else(|| {
                format!("the key file has no '{word}' statement: generate the file with 'tsig-keygen tanist'")
            })
        };
        let name = Name::from_ascii(after("key")?).map_err(|_| "the key name is invalid".to_string())?;
        let algorithm = match after("algorithm")?.to_ascii_lowercase().as_str() {
            "hmac-sha256" => hickory_proto::rr::rdata::tsig::TsigAlgorithm::HmacSha256,
            "hmac-sha384" => hickory_proto::rr::rdata::tsig::TsigAlgorithm::HmacSha384,
            "hmac-sha512" => hickory_proto::rr::rdata::tsig::TsigAlgorithm::HmacSha512,
            _ => {
                return Err(
                    "the key algorithm is not supported: use hmac-sha256, hmac-sha384 or hmac-sha512".into(),
                );
            }
        };
        let secret = base64::engine::general_purpose::STANDARD.decode(after("secret")?);
        let secret = secret.map_err(|_| "the key secret is not valid base64".to_string())?;
        // Five minutes apart, as BIND has it.
        TSigner::new(secret, algorithm, name, 300).map(Self).map_err(|e| e.to_string())
    }
}

type RecordsByName = BTreeMap<Name, Vec<RData>>;

/// Tells the server until nobody says any more who leads.
pub async fn update(to: DnsUpdate, key: TsigKey, mut handle: IntegrationHandle) {
    let book = hosts::keep(handle.topology.clone());
    let (mut hosts, dns) = (book.subscribe(), to.names());
    let (mut told, mut assured) = (RecordsByName::new(), Instant::now());
    loop {
        let topology = handle.latest_without_draining();
        let zone = Zone::of(&dns, &topology, &hosts.borrow_and_update(), 0);
        if assured.elapsed() >= ASSURE {
            told.values_mut().for_each(Vec::clear);
            assured = Instant::now();
        }
        let leads = topology.leader.is_some();
        let mut now = if leads { wanted(&zone) } else { told.clone() };
        // What a host's name means is not known yet, or not any more.
        now.retain(|_, data| !data.is_empty());
        // A leader that leaves, or another one, is not kept waiting by a server that does not answer.
        let mut news = handle.topology.clone();
        let telling = async {
            tokio::select! {
                done = update_with_retry(&to, &key, (&told, &now)) => done,
                _ = news.changed() => false,
            }
        };
        if now != told && leads {
            if telling.await {
                let leader = topology.leader.as_ref().map_or("none", |(name, _)| name);
                tracing::info!(zone = %to.zone.0, %leader, "updated the records on the name server");
                told = now;
            } else {
                // It may have taken it all the same: what it has is not known, and the next message says everything.
                told.extend(now);
                told.values_mut().for_each(Vec::clear);
            }
        }
        tokio::select! {
            changed = handle.topology.changed() => if changed.is_err() { return },
            _ = hosts.changed() => {}
            () = sleep_until(assured + ASSURE) => {}
        }
    }
}

/// All names but those that belong to whoever answers for a zone.
fn wanted(zone: &Zone) -> RecordsByName {
    let all = zone.names.iter().filter(|(name, _)| **name != zone.apex);
    all.map(|(name, entry)| (name.clone(), entry.data.clone())).collect()
}

/// Tries again and again, within a limit. Whether it was done.
async fn update_with_retry(
    to: &DnsUpdate,
    key: &TsigKey,
    (told, now): (&RecordsByName, &RecordsByName),
) -> bool {
    let (mut wait, mut last) = (AGAIN.0, String::new());
    for _ in 0..TRIES {
        match send_signed(to.server.0, key, message(to, told, now)).await {
            Ok(()) => return true,
            Err(why) if why != last => {
                tracing::warn!(server = %to.server.0, "TAN0831: could not update the name server: {why}; retrying");
                last = why;
            }
            Err(_) => {}
        }
        sleep(wait).await;
        wait = (wait * 2).min(AGAIN.1);
    }
    tracing::error!(server = %to.server.0, "TAN0832: could not update the name server in {TRIES} attempts: {last}; retrying at the next cluster change or in {ASSURE:?}");
    false
}

/// Everything that differs, in one message: it is done whole or not at all (RFC 2136, 3.4).
fn message(to: &DnsUpdate, told: &RecordsByName, now: &RecordsByName) -> Message {
    let mut message = Message::query();
    message.metadata.op_code = OpCode::Update;
    message.metadata.recursion_desired = false;
    message.add_query(Query::query(to.zone.0.clone(), RecordType::SOA));
    let gone = told.keys().filter(|name| !now.contains_key(*name)).map(|name| (name, &[][..]));
    let other = now.iter().filter(|(name, data)| told.get(*name) != Some(data));
    for (name, data) in other.map(|(name, data)| (name, data.as_slice())).chain(gone) {
        let none = |class, kind| {
            let mut record = Record::update0(name.clone(), 0, kind);
            record.dns_class = class;
            record
        };
        // Beside an alias nothing else may stand, and the server would leave ours out silently.
        message.add_answer(none(DNSClass::NONE, RecordType::CNAME));
        message.add_authorities(OURS.map(|kind| none(DNSClass::ANY, kind)));
        message.add_authorities(data.iter().map(|d| Record::from_rdata(name.clone(), to.ttl_s, d.clone())));
    }
    message
}

async fn send_signed(server: SocketAddr, key: &TsigKey, mut message: Message) -> Result<(), String> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let verifier = message.finalize(&key.0, now_s).map_err(|e| e.to_string())?;
    let asked = message.to_vec().map_err(|e| e.to_string())?;
    let answer = timeout(ANSWER_LIMIT, exchange(server, &asked)).await;
    let answer = answer.map_err(|_| "the request timed out")?.map_err(|e| e.to_string())?;
    let code = Message::from_vec(&answer).map_err(|_| "could not parse the response")?.metadata.response_code;
    let why = match code {
        ResponseCode::NoError => {
            // Whoever does not know the key could have said so too.
            let mut verifier = verifier.ok_or("the update was not signed")?;
            return verifier
                .verify(&answer)
                .map(drop)
                .map_err(|_| "the response is not signed with the key in dns_update.key_file".to_string());
        }
        ResponseCode::NotAuth => {
            "the server does not recognize the key or the zone (NOTAUTH); check dns_update.key_file, \
             dns_update.zone and the clocks"
        }
        ResponseCode::Refused => {
            "the key is not allowed to update these names (REFUSED); check the zone's update-policy"
        }
        ResponseCode::YXRRSet => "a CNAME record exists at one of the managed names; remove the record",
        ResponseCode::NotZone => "the managed names are outside the zone (NOTZONE)",
        other => return Err(format!("the server returned {other}")),
    };
    Err(why.to_string())
}

async fn exchange(server: SocketAddr, asked: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(asked.len()).map_err(std::io::Error::other)?;
    stream.write_all(&[length.to_be_bytes().as_slice(), asked].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_bind_writes_it() {
        let good = "key \"tanist\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0\";\n};\n";
        assert_eq!(format!("{:?}", TsigKey::parse(good).unwrap()), "Key(tanist.)");
        for bad in ["", "key tanist {};", &good.replace("sha256", "md5"), &good.replace("c2VjcmV0", "not!")] {
            let why = TsigKey::parse(bad).unwrap_err();
            assert!(!why.contains("c2VjcmV0"), "{why}");
        }
    }
}
