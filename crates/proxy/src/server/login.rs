//! Logging in at a server, as the user of a pool.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Instant;

use route::Backend;
use tokio::time::timeout;
use wire::back::{self, Authentication};
use wire::front;
use wire::scram::client::{Binding, Client, Credential};
use wire::scram::{Mechanism, Nonce};
use wire::start::Version;
use wire::start::ask;

use crate::config::SslMode;
use crate::connect_query;
use crate::line::Line;
use crate::over_rds;
use crate::pool::Pool;
use crate::reactor::Reactor;
use crate::routing::Target;
use crate::secrets::Proof;
use crate::server::{Place, Server};
use crate::waiter::Refusal;

pub mod tls;

/// Longest message of a server during login.
const MESSAGE_BYTES_MAX: u64 = 64 << 10;

/// Opens one connection for a pool.
///
/// # Errors
/// Why not; `ends` when it is no use to try again.
pub async fn open(
    reactor: &Rc<Reactor>,
    pool: &Rc<Pool>,
    address: Rc<str>,
    place: Place,
) -> Result<Box<Server>, Refusal> {
    let generation = place.shared.as_ref().map_or(0, |place| place.generation());
    let mut server = open_with(reactor, pool, address.clone(), place, &[]).await?;
    pool.read_catalogs(reactor, generation, &mut server).await?;
    let ready = async {
        if reactor.rules.rides && pool.key.target == Target::Primary {
            server = prove_leader(server, &address).await?;
        }
        connect_query::run(&reactor.config, &mut server).await?;
        Ok(server)
    };
    timeout(reactor.config.timeouts.server_connect, ready)
        .await
        .map_err(|_| unreachable_at(&address, &io::ErrorKind::TimedOut.into()))?
}

/// The same at any server, with more in its startup message than user and database.
///
/// # Errors
/// As `open`.
pub async fn open_with(
    reactor: &Rc<Reactor>,
    pool: &Rc<Pool>,
    address: Rc<str>,
    place: Place,
    more: &[(&[u8], &[u8])],
) -> Result<Box<Server>, Refusal> {
    let opening = async {
        let (line, (reported, key)) = negotiate(reactor, pool, &address, more).await?;
        let term = reactor.routing.borrow().term;
        let backend = Backend::new(term, reported, reactor.config.pool.prepared_max);
        Ok(Server::new(reactor, line, backend, address.clone(), key, Instant::now(), place))
    };
    timeout(reactor.config.timeouts.server_connect, opening)
        .await
        .map_err(|_| unreachable_at(&address, &io::ErrorKind::TimedOut.into()))?
}

/// Takes for the leader only what takes writes, and learns in whose term it does: where routes are late, an older
/// leader may be back as a standby, or lead again (C-20).
pub(crate) async fn prove_leader(mut server: Box<Server>, address: &str) -> Result<Box<Server>, Refusal> {
    match server.timeline().await {
        Ok(Some(timeline)) => {
            server.backend.timeline = timeline;
            Ok(server)
        }
        Ok(None) => {
            let message = format!("the server at {address} is in recovery, and does not lead");
            Err(Refusal::for_now("57P03", message))
        }
        Err(why) => Err(unreachable_at(address, &why)),
    }
}

fn unreachable_at(address: &str, why: &io::Error) -> Refusal {
    Refusal::for_now("08006", format!("no connection to the server at {address}: {why}"))
}

/// Connects and logs in. As in libpq, the SSL modes `allow` and `prefer` make a second attempt, with or without TLS,
/// if the server rejects the first.
async fn negotiate(
    reactor: &Reactor,
    pool: &Pool,
    address: &str,
    more: &[(&[u8], &[u8])],
) -> Result<(Line, Welcome), Refusal> {
    let mode = reactor.config.server_tls.mode;
    let attempt = async |with_tls: bool, used_tls: &mut bool| {
        let stream = tls::connect(reactor, address, with_tls).await.map_err(|e| failed(pool, address, &e))?;
        *used_tls = stream.is_tls();
        let mut line = Line::new(stream);
        log_in(&mut line, pool, address, more).await.map(|welcome| (line, welcome))
    };
    let with_tls = mode != SslMode::Allow;
    let mut used_tls = with_tls;
    let first = match attempt(with_tls, &mut used_tls).await {
        Err(refusal) if matches!(mode, SslMode::Allow | SslMode::Prefer) => refusal,
        done => return done,
    };
    // pg_hba.conf rejects with 28000; a final 08006 is a failed handshake.
    if used_tls != with_tls || !first.ends || !["28000", "08006"].contains(&first.code.as_str()) {
        return Err(first);
    }
    attempt(!with_tls, &mut used_tls).await.map_err(|second| {
        if !second.ends || second.message == first.message {
            return second;
        }
        let how = if with_tls { "without" } else { "with" };
        let message = format!("{}; second attempt, {how} TLS: {}", first.message, second.message);
        Refusal { message, ..if second.is_connection_failure() { first } else { second } }
    })
}

/// The refusal for an I/O error. Outside a cluster a TLS failure is final, because it needs an administrator.
fn failed(pool: &Pool, address: &str, why: &io::Error) -> Refusal {
    let own = why.get_ref().and_then(|e| e.downcast_ref::<tls::Rejected>()).map(ToString::to_string);
    // In TLS 1.3, a rejected client certificate is reported after the handshake.
    let late = || tls::rejection(address, why).map(|rejected| rejected.to_string());
    match own.or_else(late).filter(|_| pool.owner().is_some_and(|r| r.fixed_tls.borrow().is_some())) {
        Some(message) => Refusal { code: "08006".to_string(), message, ends: true },
        None => unreachable_at(address, why),
    }
}

type Welcome = (BTreeMap<String, String>, (u32, Vec<u8>));

async fn log_in(
    line: &mut Line,
    pool: &Pool,
    address: &str,
    more: &[(&[u8], &[u8])],
) -> Result<Welcome, Refusal> {
    let broken = |e: io::Error| failed(pool, address, &e);
    let mut bytes = Vec::new();
    let dbname = pool.dbname.borrow().clone();
    let pairs = [("user", pool.key.user.as_str()), ("database", dbname.as_str())];
    let pairs = pairs.iter().map(|(n, v)| (n.as_bytes(), v.as_bytes())).chain(more.iter().copied());
    ask::startup(Version::V3_0, pairs, &mut bytes)
        .map_err(|e| unreachable_at(address, &io::Error::other(e)))?;
    line.tell(&bytes).await.map_err(broken)?;
    let mut reported = BTreeMap::new();
    let mut key = (0, Vec::new());
    loop {
        let (tag, body) = line.message(MESSAGE_BYTES_MAX).await.map_err(broken)?;
        match tag {
            back::AUTHENTICATION => authenticate(line, pool, &body, address).await?,
            back::PARAMETER_STATUS => {
                if let Some((name, value)) = back::parameter(&body) {
                    let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
                    reported.insert(text(name), text(value));
                }
            }
            back::BACKEND_KEY_DATA => {
                key = back::key_of(&body).map(|(pid, secret)| (pid, secret.to_vec())).unwrap_or_default();
            }
            back::READY => return Ok((reported, key)),
            back::ERROR => return Err(refused(&body)),
            back::NOTICE => {}
            other => {
                let why = format!("message type {other} during login");
                return Err(unreachable_at(address, &io::Error::other(why)));
            }
        }
    }
}

/// What the server says against it. Some of it passes by itself.
fn refused(body: &[u8]) -> Refusal {
    let text =
        |key| back::field(body, key).map(|b| String::from_utf8_lossy(b).into_owned()).unwrap_or_default();
    let code = text(b'C');
    // Starting up, shutting down, no place free, no memory.
    let passes = code.starts_with("57P0") || code.starts_with("53");
    Refusal { ends: !passes, message: text(b'M'), code }
}

async fn authenticate(line: &mut Line, pool: &Pool, body: &[u8], address: &str) -> Result<(), Refusal> {
    let broken = |e: io::Error| unreachable_at(address, &e);
    let credential = pool.credential.borrow().clone();
    let user = pool.key.user.as_bytes();
    let mut bytes = Vec::new();
    match Authentication::read(body) {
        Some(Authentication::Ok) => return Ok(()),
        Some(Authentication::Sasl(mechanisms)) => {
            let offered = mechanisms.split(|b| *b == 0).any(|m| m == Mechanism::Plain.name().as_bytes());
            let credential = credential.filter(|_| offered).and_then(|proof| proof.for_scram());
            let credential = credential.ok_or_else(|| no_secret(address))?;
            return scram(line, credential, address).await;
        }
        Some(Authentication::Md5(salt)) => match credential.and_then(|proof| proof.for_md5(user, salt)) {
            Some(response) => bytes.extend(response.bytes().chain([0])),
            None => return Err(no_secret(address)),
        },
        Some(Authentication::Cleartext) => match over_rds::token(pool, address).await?.or(credential) {
            // In clear to anybody who listens: only where nobody can.
            Some(Proof::Password(password)) if line.stream().is_tls() || line.stream().is_local() => {
                bytes.extend(password.into_iter().chain([0]))
            }
            Some(_) | None => return Err(no_secret(address)),
        },
        Some(Authentication::SaslContinue(_) | Authentication::SaslFinal(_) | Authentication::Other(_))
        | None => {
            return Err(no_secret(address));
        }
    }
    let mut message = Vec::new();
    front::password(&mut message, &bytes);
    line.tell(&message).await.map_err(broken)
}

fn no_secret(address: &str) -> Refusal {
    let message = format!("the server at {address} asks for a proof of this user that the proxy can't give");
    Refusal { code: "28000".to_string(), message, ends: true }
}

async fn scram(line: &mut Line, credential: Credential, address: &str) -> Result<(), Refusal> {
    let broken = |e: io::Error| unreachable_at(address, &e);
    let failed =
        |e: wire::scram::Error| Refusal { code: "28000".to_string(), message: e.to_string(), ends: true };
    let client = Client::new(credential, Binding::Unsupported, nonce()?);
    let first = client.first();
    let mut body = client.mechanism().name().as_bytes().to_vec();
    body.push(0);
    body.extend(u32::try_from(first.len()).unwrap_or(0).to_be_bytes());
    body.extend(first.as_bytes());
    say_password(line, &body).await.map_err(broken)?;
    let answer = expect_sasl(line, address).await?;
    let (waiting, last) = client.answer(&answer).map_err(failed)?;
    say_password(line, last.as_bytes()).await.map_err(broken)?;
    let answer = expect_sasl(line, address).await?;
    waiting.finish(&answer).map_err(failed)?;
    Ok(())
}

async fn say_password(line: &mut Line, body: &[u8]) -> io::Result<()> {
    let mut bytes = Vec::new();
    front::password(&mut bytes, body);
    line.tell(&bytes).await
}

async fn expect_sasl(line: &mut Line, address: &str) -> Result<Vec<u8>, Refusal> {
    let (tag, body) = line.message(MESSAGE_BYTES_MAX).await.map_err(|e| unreachable_at(address, &e))?;
    match (tag, Authentication::read(&body)) {
        (
            back::AUTHENTICATION,
            Some(Authentication::SaslContinue(said) | Authentication::SaslFinal(said)),
        ) => Ok(said.to_vec()),
        (back::ERROR, _) => Err(refused(&body)),
        _ => Err(no_secret(address)),
    }
}

/// A fresh nonce.
///
/// # Errors
/// When the system gives no random bytes.
pub fn nonce() -> Result<Nonce, Refusal> {
    let mut random = [0; wire::scram::NONCE_BYTES];
    getrandom::fill(&mut random).map_err(|e| Refusal::for_now("58000", format!("no random bytes: {e}")))?;
    Ok(Nonce::from_random(random))
}
