//! Relays a server's client connections, adding TLS and IAM authentication, and its replication connections.
//!
//! Like TCP, a network fault delays bytes instead of dropping them. They arrive when the fault ends.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::{TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio_rustls::TlsAcceptor;

use crate::error::{Error, Result};
use crate::server::{LINK, SOCKET, SUPERUSER};
use crate::signature;
use crate::world::{Cloud, CloudState, Fleet, InstanceKey};

const CANCEL_REQUEST: [u8; 4] = 80_877_102_u32.to_be_bytes();
const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();
const GSS_REQUEST: [u8; 4] = 80_877_104_u32.to_be_bytes();
const AUTHENTICATION_OK: &[u8; 9] = b"R\0\0\0\x08\0\0\0\0";
const ASK_CLEARTEXT: &[u8; 9] = b"R\0\0\0\x08\0\0\0\x03";
const PACKET_BYTES_MAX: usize = 16_384;
const POLL: Duration = Duration::from_millis(200);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

struct Listener {
    cloud: Arc<Cloud>,
    address: SocketAddr,
    tls: TlsAcceptor,
}

/// Opens an endpoint for whichever instance has its address. Port 0 selects a free port.
pub fn open(cloud: &Arc<Cloud>, port: u16) -> Result<SocketAddr> {
    static COUNT: AtomicU8 = AtomicU8::new(0);
    // Deriving the IP address from the API port keeps several fakes on one machine apart.
    let [high, low] = cloud.address.port().to_be_bytes();
    let last = 1 + COUNT.fetch_add(1, Ordering::Relaxed) % 254;
    // Instances that exchange their names must have the same port.
    let port =
        if port == 0 && cloud.read().options.hosts_file.is_some() { cloud.address.port() } else { port };
    // This socket never listens. It reserves the port while connections are refused.
    let reservation = bind(([127, high, low, last], port).into())?;
    let address = reservation.local_addr()?;
    let tls = cloud.root.acceptor(address.ip()).map_err(Error::internal)?;
    let endpoint = Arc::new(Listener { cloud: cloud.clone(), address, tls });
    tokio::spawn(async move {
        let _reservation = reservation;
        loop {
            if let Err(error) = endpoint.listen().await {
                eprintln!("fake-aws: {address}: {error}");
                tokio::time::sleep(POLL).await;
            }
        }
    });
    Ok(address)
}

/// Starts relaying an instance's replication connections to its upstream.
pub fn link(cloud: &Arc<Cloud>, key: InstanceKey) -> Result<()> {
    let (cloud, server) = (cloud.clone(), cloud.instance(key).server);
    let listener = UnixListener::bind(server.directory.join(LINK))?;
    tokio::spawn(async move {
        while let Ok((standby, _)) = listener.accept().await {
            tokio::spawn(replicate(cloud.clone(), key, standby));
        }
    });
    server.chown(LINK)
}

async fn replicate(cloud: Arc<Cloud>, key: InstanceKey, standby: UnixStream) -> Result<()> {
    let Some(source) = cloud.read().fleet.upstream(key) else { return Ok(()) };
    let open = |CloudState { fleet, .. }: &CloudState| {
        !(fleet[key].condition.cut || fleet[key].condition.lost || fleet[source].condition.lost)
    };
    cloud.until(open).await;
    let server = UnixStream::connect(cloud.instance(source).server.directory.join(SOCKET)).await?;
    relay(&cloud, standby, server, open).await
}

fn bind(address: SocketAddr) -> Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

impl Listener {
    /// The instance behind the listener, unless a connection would be refused.
    fn target(&self, fleet: &Fleet) -> Option<InstanceKey> {
        let leads_to = |key: InstanceKey| {
            let shared = fleet[key].cluster.map(|cluster| &fleet.clusters[cluster]);
            let shared = shared.map(|c| if c.writer == key { c.endpoint } else { c.reader_endpoint });
            fleet[key].endpoint == self.address || shared == Some(self.address)
        };
        let listens = |key: InstanceKey| {
            fleet[key].condition.running || fleet[key].condition.lost || fleet[key].is_fenced()
        };
        fleet.keys().find(|&key| leads_to(key) && listens(key))
    }

    /// The host for which a client has signed its token.
    fn host(&self, instance: &crate::world::Instance) -> String {
        let is_own = instance.endpoint == self.address;
        if is_own {
            crate::names::host(&self.cloud.read().fleet, instance)
        } else {
            self.address.ip().to_string()
        }
    }

    async fn listen(self: &Arc<Self>) -> Result<()> {
        self.cloud.until(|world| self.target(&world.fleet).is_some()).await;
        let listener = bind(self.address)?.listen(1024)?;
        loop {
            tokio::select! {
                accepted = listener.accept() => drop(tokio::spawn(self.clone().admit(accepted?.0))),
                () = self.cloud.until(|world| self.target(&world.fleet).is_none()) => return Ok(()),
            }
        }
    }

    async fn admit(self: Arc<Self>, mut client: TcpStream) -> Result<()> {
        let Some(key) = self.target(&self.cloud.read().fleet) else { return Ok(()) };
        tokio::select! {
            biased;
            () = self.cloud.until(|world| !world.fleet[key].condition.lost && !world.fleet[key].is_fenced()) => {}
            () = wait_until_closed(&client) => return Ok(()),
        }
        client.set_nodelay(true)?;
        let mut first = packet(&mut client).await?;
        if first[4..] == GSS_REQUEST {
            client.write_all(b"N").await?;
            first = packet(&mut client).await?;
        }
        if first[4..] != SSL_REQUEST {
            return self.session(key, client, &first, false).await;
        }
        client.write_all(b"S").await?;
        let mut client = self.tls.accept(client).await?;
        let first = packet(&mut client).await?;
        self.session(key, client, &first, true).await
    }

    async fn session(
        &self,
        key: InstanceKey,
        mut client: impl Stream,
        first: &[u8],
        encrypted: bool,
    ) -> Result<()> {
        let instance = self.cloud.instance(key);
        let socket = instance.server.directory.join(SOCKET);
        if first[4..].starts_with(&CANCEL_REQUEST) {
            let mut server = UnixStream::connect(socket).await?;
            server.write_all(first).await?;
            return relay(&self.cloud, client, server, |_| true).await;
        }
        let text = String::from_utf8_lossy(first.get(8..).unwrap_or_default());
        let words: Vec<_> = text.split('\0').collect();
        let parameters: BTreeMap<_, _> =
            words.as_chunks().0.iter().map(|&[name, value]| (name, value)).collect();
        let [user, application] =
            ["user", "application_name"].map(|name| *parameters.get(name).unwrap_or(&""));
        let open = |world: &CloudState| {
            let now = &world.fleet[key].condition;
            let silenced = now.silent_for.iter().any(|text| application.contains(text));
            !now.lost && !silenced && now.host == instance.condition.host
        };
        tokio::select! {
            biased;
            () = self.cloud.until(open) => {}
            _ = client.read_u8() => return Ok(()),
        }
        if user == SUPERUSER || !(encrypted || self.cloud.read().options.allow_plaintext) {
            let how = if encrypted { "SSL encryption" } else { "no encryption" };
            let message = format!("no pg_hba.conf entry for host \"127.0.0.1\", user \"{user}\", {how}");
            return refuse(client, "28000", &message).await;
        }
        let mut server = UnixStream::connect(socket).await?;
        server.write_all(first).await?;
        let mut answer = message(&mut server).await?;
        // NegotiateProtocolVersion comes before the request for a password.
        if answer[0] == b'v' {
            send(&mut client, &answer).await?;
            answer = message(&mut server).await?;
        }
        if answer == AUTHENTICATION_OK {
            send(&mut client, ASK_CLEARTEXT).await?;
            let token = String::from_utf8_lossy(&message(&mut client).await?[5..]).replace('\0', "");
            let (endpoint, now) =
                (format!("{}:{}", self.host(&instance), self.address.port()), jiff::Timestamp::now());
            if !instance.settings.iam {
                return refuse(
                    client,
                    "28P01",
                    &format!("password authentication failed for user \"{user}\""),
                )
                .await;
            }
            if !(encrypted && signature::token_is_valid(&token, &endpoint, user, &instance.region, now)) {
                return refuse(client, "28000", &format!("PAM authentication failed for user \"{user}\""))
                    .await;
            }
        }
        send(&mut client, &answer).await?;
        relay(&self.cloud, client, server, open).await
    }
}

/// Waits until the client closes the connection, without consuming its input.
async fn wait_until_closed(client: &TcpStream) {
    while client.ready(Interest::READABLE).await.is_ok_and(|ready| !ready.is_read_closed()) {
        tokio::time::sleep(POLL).await;
    }
}

async fn relay(
    cloud: &Cloud,
    client: impl Stream,
    server: UnixStream,
    open: impl Fn(&CloudState) -> bool,
) -> Result<()> {
    let ((from_client, to_client), (from_server, to_server)) =
        (tokio::io::split(client), server.into_split());
    // Only the server ends the relay, so that its final error message reaches the client.
    let up = async {
        let _ = pump(cloud, from_client, to_server, &open).await;
        std::future::pending().await
    };
    tokio::select! {
        ended = up => ended,
        ended = pump(cloud, from_server, to_client, &open) => ended,
    }
}

async fn pump(
    cloud: &Cloud,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    open: &impl Fn(&CloudState) -> bool,
) -> Result<()> {
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    loop {
        let count = from.read(&mut buffer).await.unwrap_or(0);
        cloud.until(open).await;
        if count == 0 {
            return Ok(to.shutdown().await?);
        }
        send(&mut to, &buffer[..count]).await?;
    }
}

async fn send(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<()> {
    to.write_all(bytes).await?;
    Ok(to.flush().await?)
}

/// Reads a length-prefixed packet, including the length.
async fn packet(from: &mut impl Stream) -> Result<Vec<u8>> {
    let length = from.read_u32().await?;
    if !(4..=PACKET_BYTES_MAX).contains(&(length as usize)) {
        return Err(Error::value("not PostgreSQL's protocol"));
    }
    let mut bytes = length.to_be_bytes().to_vec();
    bytes.resize(length as usize, 0);
    from.read_exact(&mut bytes[4..]).await?;
    Ok(bytes)
}

/// Reads a type byte and the packet that follows it.
async fn message(from: &mut impl Stream) -> Result<Vec<u8>> {
    Ok([vec![from.read_u8().await?], packet(from).await?].concat())
}

async fn refuse(mut client: impl Stream, code: &str, message: &str) -> Result<()> {
    let fields = format!("SFATAL\0VFATAL\0C{code}\0M{message}\0\0");
    send(&mut client, &[&b"E"[..], &(fields.len() as u32 + 4).to_be_bytes(), fields.as_bytes()].concat())
        .await?;
    Ok(client.shutdown().await?)
}
