//! A client of the agents' HTTP API. Each request uses its own connection and has a timeout.

mod connect;
mod webhook;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use http_client::http::{self, Request, header};
use http_client::{Connection, Socket, read_body};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::endpoints::{self, Call, Endpoint};
use crate::history::HistoryEntry;
use crate::status::Status;
use cluster::Problem;
use connect::{AgentAddress, ConnectError};
pub use connect::{TlsTrust, is_loopback};
pub use webhook::Webhook;

/// Timeout for one agent's response.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Timeout for a request that may have to wait for the backup repository, or for other slow work.
pub const REPOSITORY_ANSWER_LIMIT: Duration = Duration::from_secs(75);
/// The error codes of requests that have done a part of their work, and continue when they are repeated.
const UNFINISHED: [&str; 2] = ["TAN1047", "TAN1137"];
/// That allows about four hours.
const REPETITIONS_MAX: usize = 250;
/// Timeout for connecting, including the TLS handshake.
pub const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// How long `Client::best` waits for each further response once it has one.
const OTHER_AGENTS_TIMEOUT: Duration = Duration::from_millis(300);
pub const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The HTTP status returned by an agent that is no longer a member. The request had no effect, so it may be
/// retried on another agent (RFC 9110, 15.5.20).
const MISDIRECTED: u16 = 421;

/// The code of a request that lacks a valid token.
const UNAUTHORIZED: &str = "TAN0615";
const LIMITED_WITHOUT_TOKEN: &str = "TAN1046";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    #[error(
        "TAN0003: could not reach an agent at {0}. Check that the cluster is running, specify an \
         agent with --api URL, or start a local cluster with 'tanist playground up'"
    )]
    Unreachable(String),
    /// A mutating request was sent but not answered, so it may have taken effect.
    #[error(
        "TAN0201: the agent at {0} did not respond, so the outcome of the request is unknown. Check \
         'tanist status' before retrying"
    )]
    Unknown(String),
    #[error("TAN0012: invalid agent address: {0}. Use http://HOST:PORT or https://HOST:PORT")]
    Address(&'static str),
    /// There is no trusted TLS connection; nothing was sent.
    #[error(
        "TAN0013: could not establish TLS with the agent at {url}: {why}. Specify the CA that signed \
         its certificate with --api-ca-file FILE"
    )]
    Tls { url: String, why: String },
    #[error("{}: {}. {}", .0.code, .0.what, .0.advice)]
    Refused(Box<Problem>),
    #[error("TAN0004: invalid response from the agent at {url}: {why}")]
    InvalidResponse { url: String, why: String },
}

#[derive(Clone, Debug, Default)]
pub struct Client {
    /// Agents, `http://host:port` or `https://host:port`, tried in turn.
    pub urls: Vec<String>,
    /// The bearer token, which mutating requests need.
    pub token: Option<String>,
    pub trust: TlsTrust,
}

impl Client {
    /// A client of one server, without a token.
    #[must_use]
    pub fn of(url: String) -> Self {
        Self { urls: vec![url], ..Self::default() }
    }

    /// The same client, for one URL.
    #[must_use]
    pub fn only(&self, url: String) -> Self {
        Self { urls: vec![url], ..self.clone() }
    }

    /// Whether one of the client's URLs has the same host and port as `url`.
    #[must_use]
    pub fn has(&self, url: &str) -> bool {
        let address = |url: &str| AgentAddress::parse(url).map(|agent| agent.authority());
        self.urls.iter().any(|known| address(known) == address(url))
    }

    /// The URL of the member whose API is at `host:port`, with the scheme that this client was given.
    #[must_use]
    pub fn url_of(&self, address: &str) -> String {
        let https = self.urls.iter().any(|url| AgentAddress::parse(url).is_ok_and(|agent| agent.https));
        format!("{}://{address}", if https { "https" } else { "http" })
    }

    /// Tries the request without the token first, and sends the token only if the agent demands it.
    pub async fn get_public<T: DeserializeOwned>(&self, call: Call<T>) -> Result<T, ClientError> {
        match (Self { token: None, ..self.clone() }).call(call.clone()).await {
            Err(ClientError::Refused(why))
                if [UNAUTHORIZED, LIMITED_WITHOUT_TOKEN].contains(&why.code.as_str())
                    && self.token.is_some() => {}
            answer => return answer,
        }
        self.call(call).await
    }

    /// Sends a GET request to any path, without a typed endpoint.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, ClientError> {
        self.send("GET", path, &()).await
    }

    /// Queries all agents concurrently and returns the response that ranks highest, because a partitioned
    /// agent responds with stale data. Ties go to the first agent in `urls`, so that successive queries and
    /// the command that follows them use the same agent.
    pub async fn best<T, K>(&self, call: Call<T>, rank: impl Fn(&T) -> K) -> Result<T, ClientError>
    where
        T: DeserializeOwned + Send + 'static,
        K: Ord,
    {
        let mut asked = tokio::task::JoinSet::new();
        for (place, url) in self.urls.iter().enumerate() {
            let one = self.only(url.clone());
            let call = call.clone();
            asked.spawn(async move { one.call(call).await.map(|answer| (answer, Reverse(place))) });
        }
        let rank = |(answer, place): &(T, Reverse<usize>)| (rank(answer), *place);
        let mut best = None;
        let mut last = ClientError::Unreachable(self.urls.join(", "));
        loop {
            let limit = if best.is_some() { OTHER_AGENTS_TIMEOUT } else { ANSWER_LIMIT * 2 };
            match timeout(limit, asked.join_next()).await {
                Ok(Some(Ok(Ok(answer)))) => {
                    let better = best.as_ref().is_none_or(|b| rank(b) < rank(&answer));
                    best = if better { Some(answer) } else { best };
                }
                // Keep the initial error, which names all agents.
                Ok(Some(Ok(Err(ClientError::Unreachable(_))) | Err(_))) => {}
                Ok(Some(Ok(Err(why)))) => last = why,
                Ok(None) | Err(_) => return best.map(|(answer, _)| answer).ok_or(last),
            }
        }
    }

    /// The status reported by the agent with the newest term and revision.
    pub async fn current_status(&self) -> Result<Status, ClientError> {
        self.best(endpoints::status(), |s| (s.term, s.revision)).await
    }

    /// Sends a request to the agents of all members at once. Returns the answers by name.
    pub async fn call_members<T: DeserializeOwned + Send + 'static>(
        &self,
        call: Call<T>,
    ) -> Result<BTreeMap<String, Result<T, String>>, ClientError> {
        let mut asked = tokio::task::JoinSet::new();
        // An RDS instance has no agent.
        for member in self.current_status().await?.members.into_iter().filter(|member| !member.api.is_empty())
        {
            let agent = self.only(self.url_of(&member.api));
            let call = call.clone();
            asked.spawn(async move {
                let answer = match agent.call(call).await {
                    Err(ClientError::Unreachable(at)) => {
                        Err(format!("TAN0003: could not reach its agent at {at}"))
                    }
                    answer => answer.map_err(|why| why.to_string()),
                };
                (member.name, answer)
            });
        }
        Ok(asked.join_all().await.into_iter().collect())
    }

    /// The events after a revision, from the agent that knows the newest.
    pub async fn history_since(&self, revision: u64) -> Result<Vec<HistoryEntry>, ClientError> {
        self.best(endpoints::history(revision), |all| all.last().map(|e| e.revision)).await
    }

    /// Sends a request without a typed endpoint, for servers other than agents and for tests.
    pub async fn send<T: DeserializeOwned>(
        &self,
        method: &'static str,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        self.call(Call::new(method, path.to_string(), body)).await
    }

    /// Tries the agents in order and returns the first response.
    ///
    /// A mutating request must not run twice, so it goes to the next agent only if the previous one certainly
    /// did not receive it or is no longer a member. Otherwise the error is [`ClientError::Unknown`].
    pub async fn call<T: DeserializeOwned>(&self, call: Call<T>) -> Result<T, ClientError> {
        for _ in 1..REPETITIONS_MAX {
            match self.call_once(&call).await {
                Err(ClientError::Refused(problem)) if UNFINISHED.contains(&problem.code.as_str()) => {}
                answer => return answer,
            }
        }
        self.call_once(&call).await
    }

    async fn call_once<T: DeserializeOwned>(&self, call: &Call<T>) -> Result<T, ClientError> {
        let mutates = call.method != "GET";
        let endpoint = Endpoint::find(call.method, call.target.split('?').next().unwrap_or_default());
        let limit = if endpoint.is_some_and(|e| e.is_slow) { REPOSITORY_ANSWER_LIMIT } else { ANSWER_LIMIT };
        let mut cause = None;
        for url in &self.urls {
            // After a failed connection attempt it is safe to try the next agent, because nothing was sent.
            let (agent, socket) = match self.connect(url).await {
                Ok(connected) => connected,
                Err(why) => {
                    cause = cause.or(why);
                    continue;
                }
            };
            match timeout(limit, self.exchange(&agent, socket, call)).await {
                Ok(Ok((MISDIRECTED, answer))) => cause = read::<T>(url, MISDIRECTED, &answer).err(),
                Ok(Ok((status, answer))) => return read(url, status, &answer),
                Ok(Err(why)) if why.is::<http::Error>() => {
                    return Err(ClientError::Address("a name or the token contains invalid characters"));
                }
                Ok(Err(_)) | Err(_) if mutates => return Err(ClientError::Unknown(url.clone())),
                Ok(Err(_)) | Err(_) => {}
            }
        }
        Err(cause.unwrap_or_else(|| ClientError::Unreachable(self.urls.join(", "))))
    }

    /// Connects to the agent at `url`. The error is `None` if the agent is merely unreachable.
    async fn connect(&self, url: &str) -> Result<(AgentAddress, Box<dyn Socket>), Option<ClientError>> {
        let agent = AgentAddress::parse(url).map_err(ClientError::Address)?;
        let why = match timeout(CONNECT_LIMIT, agent.connect(&self.trust)).await {
            Ok(Ok(socket)) => return Ok((agent, socket)),
            Ok(Err(ConnectError::Unreachable)) | Err(_) => return Err(None),
            Ok(Err(ConnectError::NoTls)) => {
                "the agent offers only plain HTTP. Either it is still waiting to create or join its cluster, and \
                 the log on that host says why, or it is an older version".to_string()
            }
            Ok(Err(ConnectError::Untrusted(why))) => why,
        };
        Err(Some(ClientError::Tls { url: url.to_string(), why }))
    }

    async fn exchange<T>(
        &self,
        agent: &AgentAddress,
        socket: Box<dyn Socket>,
        call: &Call<T>,
    ) -> Result<(u16, Vec<u8>), http_client::Error> {
        let mut request = Request::builder()
            .method(call.method)
            .uri(&call.target)
            .header(header::CONNECTION, "close")
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = self.token.as_ref().filter(|token| !token.is_empty()) {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let mut connection = Connection::new(socket, &agent.authority()).await?;
        let response = connection.send(request, call.body.clone()).await?;
        Ok((response.status().as_u16(), read_body(response, ANSWER_BYTES_MAX).await?.into()))
    }
}

fn read<T: DeserializeOwned>(url: &str, status: u16, body: &[u8]) -> Result<T, ClientError> {
    if status >= 400 {
        let what = format!("the agent returned HTTP status {status}");
        let fallback = || Box::new(Problem::new("TAN0004", what, "See the agent's log"));
        return Err(ClientError::Refused(serde_json::from_slice(body).unwrap_or_else(|_| fallback())));
    }
    let nonsense =
        |e: serde_json::Error| ClientError::InvalidResponse { url: url.to_string(), why: e.to_string() };
    serde_json::from_slice(body).map_err(nonsense)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::requests::CommandOutcome;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Starts a fake agent that responds with `answer`, or closes the connection if that is `None`.
    async fn agent(answer: Option<&'static str>) -> String {
        agent_with("200 OK", answer).await
    }

    async fn agent_with(status: &'static str, answer: Option<&'static str>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0u8; 4096];
                let _ = stream.read(&mut request).await;
                if let Some(body) = answer {
                    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", body.len());
                    let _ = stream.write_all(format!("{head}{body}").as_bytes()).await;
                }
            }
        });
        url
    }

    /// A URL that refuses connections. Its port stays bound, so that no other test can take it.
    fn unreachable_url() -> String {
        let socket = Box::leak(Box::new(tokio::net::TcpSocket::new_v4().unwrap()));
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        format!("http://{}", socket.local_addr().unwrap())
    }

    const DONE: &str = r#"{"said":"it is done","term":7}"#;

    #[tokio::test]
    async fn https_never_falls_back_to_plain_http() {
        let client = Client::of(agent(Some(DONE)).await.replace("http:", "https:"));
        let refused = client.get::<CommandOutcome>("/v1/status").await.unwrap_err().to_string();
        assert!(refused.starts_with("TAN0013") && refused.contains("only plain HTTP"), "{refused}");
    }

    #[tokio::test]
    async fn mutating_request_that_may_have_arrived_is_not_retried() {
        let client = Client { urls: vec![agent(None).await, agent(Some(DONE)).await], ..Client::default() };
        let asked: Result<CommandOutcome, _> = client.send("POST", "/v1/failover", &()).await;
        assert!(asked.unwrap_err().to_string().starts_with("TAN0201"));
        let read: CommandOutcome = client.get("/v1/status").await.unwrap();
        assert_eq!(read.term, 7, "a GET request is retried on the next agent");
    }

    #[tokio::test]
    async fn undelivered_mutating_request_goes_to_the_next_agent() {
        let client = Client { urls: vec![unreachable_url(), agent(Some(DONE)).await], ..Client::default() };
        let done: CommandOutcome = client.send("POST", "/v1/pause", &()).await.unwrap();
        assert_eq!(done.said, "it is done");
        assert!(done.changed, "an older agent omits the field");
        let gone = r#"{"code":"TAN0619","what":"n3 is no member","do":"Ask another"}"#;
        let gone = agent_with("421 Misdirected Request", Some(gone)).await;
        let client = Client { urls: vec![gone.clone(), agent(Some(DONE)).await], ..Client::default() };
        let done: CommandOutcome = client.send("POST", "/v1/pause", &()).await.unwrap();
        assert_eq!(done.said, "it is done", "a removed member is skipped");
        let only = Client { urls: vec![gone], ..Client::default() };
        let asked: Result<CommandOutcome, _> = only.send("POST", "/v1/pause", &()).await;
        assert!(asked.unwrap_err().to_string().starts_with("TAN0619"));
        let alone = Client { urls: vec![unreachable_url()], ..Client::default() };
        let asked: Result<CommandOutcome, _> = alone.send("POST", "/v1/pause", &()).await;
        assert!(asked.unwrap_err().to_string().starts_with("TAN0003"));
    }
}
