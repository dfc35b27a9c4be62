//! One request and one response between hosts that have no CA in common yet.
//!
//! TLS encrypts the connection but authenticates neither end. Both ends get the session's [`ChannelBinding`], and
//! must authenticate each message with a MAC that covers it. A relay has a different binding on each side.

use std::sync::Arc;

use bytes::Bytes;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::Acceptor;
use rustls::{Error, ServerConfig};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;

use crate::admission::Admission;
use crate::certs::COMMON_NAME;
use crate::dial::CONNECT_LIMIT;
use crate::enrollment::{ChannelBinding, JoinQueue, PendingJoin, SLOT_COOLDOWN, exchange};
use crate::error::{PeersError, material_error};
use crate::identity::SHARED_SECRET;
use crate::metered::{established, limit_handshake};

const CONNECTIONS_MAX: usize = 256;

/// Sends a request without verifying the server's certificate. `request` builds it from the TLS channel
/// binding, which is returned with the response.
pub async fn ask(
    address: &str,
    request: impl FnOnce(&ChannelBinding) -> Vec<u8>,
) -> Result<(ChannelBinding, Bytes), PeersError> {
    exchange(address, Arc::new(AnyCertificate), SHARED_SECRET, request).await
}

/// Accepts requests on comma-separated addresses, with a temporary certificate, until the tasks are shut down.
pub async fn listen(addresses: &str) -> Result<(JoinSet<()>, mpsc::Receiver<PendingJoin>), PeersError> {
    let (config, (queue, requests)) = (server_config()?, JoinQueue::open());
    let mut tasks = JoinSet::new();
    for address in addresses.split(',').map(str::trim) {
        let failed =
            |e: std::io::Error| PeersError::Listen { address: address.to_string(), why: e.to_string() };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        tasks.spawn(accept(listener, config.clone(), queue.clone()));
    }
    Ok((tasks, requests))
}

fn server_config() -> Result<Arc<ServerConfig>, PeersError> {
    let key = crate::certs::generate_key()?;
    let params = rcgen::CertificateParams::new(vec![COMMON_NAME.to_string()]).map_err(material_error)?;
    let certificate = params.self_signed(&key).map_err(material_error)?;
    let mut config =
        ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(material_error)?
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                PrivatePkcs8KeyDer::from(key.serialize_der()).into(),
            )
            .map_err(material_error)?;
    config.alpn_protocols = vec![SHARED_SECRET.to_vec()];
    Ok(Arc::new(config))
}

async fn accept(listener: TcpListener, config: Arc<ServerConfig>, queue: JoinQueue) {
    let admission = Admission::new(CONNECTIONS_MAX);
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            sleep(SLOT_COOLDOWN).await;
            continue;
        };
        let Some(permit) = admission.admit().await else { continue };
        let (config, queue) = (config.clone(), queue.clone());
        let served = async move {
            let hello = LazyConfigAcceptor::new(Acceptor::default(), limit_handshake(socket));
            let hello = timeout(CONNECT_LIMIT, hello).await.ok()?.ok()?;
            // Reject other ALPN protocols before sending our temporary certificate, which a connecting member
            // would report as untrusted.
            hello.client_hello().alpn()?.find(|protocol| *protocol == SHARED_SECRET)?;
            let stream = timeout(CONNECT_LIMIT, hello.into_stream(config)).await.ok()?.ok()?;
            queue.serve(established(stream)).await.ok()
        };
        tokio::spawn(async move { permit.hold(served).await });
    }
}

/// Accepts any certificate: the connection is then safe from eavesdropping, but not from impersonation.
#[derive(Debug)]
pub struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    crate::signature_methods!(verify_tls12_signature, verify_tls13_signature);
}
