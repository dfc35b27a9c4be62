//! Follows the files with the CAs and revocation lists for client certificates.

use std::rc::Rc;
use std::time::Duration;

use super::{member, report};
use crate::base::RunError;
use crate::client::tls::TlsTerminator;
use crate::config::settings::ClientTls;
use crate::config::types::ClientCertMode;
use crate::reactor::Reactor;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const FILES: &str = "certificates and revocation lists";

/// Loads the TLS configuration at startup. A member's proxy starts without client certificates if their files
/// are unusable, so that its other clients are served.
pub(crate) fn load(tls: &ClientTls) -> Result<TlsTerminator, RunError> {
    match TlsTerminator::load(tls) {
        Err(_) if member::is_member() && tls.verify == ClientCertMode::Optional => {
            TlsTerminator::load(&ClientTls { client_ca: None, client_crl: None, ..tls.clone() })
        }
        loaded => loaded,
    }
}

/// Like [`load`], except that a member's proxy keeps its previous TLS configuration instead.
pub(super) fn reload(reactor: &Reactor, tls: &ClientTls) -> Result<TlsTerminator, RunError> {
    TlsTerminator::load(tls)
        .or_else(|_| load(tls).map(|bare| reactor.frontend.tls.borrow().clone().unwrap_or(bare)))
}

/// Applies changed files to new clients. Unusable files are logged, and the previous ones stay in effect.
pub(crate) async fn follow(reactor: Rc<Reactor>) {
    let mut seen = Vec::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(tls) = reactor.config.tls.clone().filter(|tls| tls.client_ca.is_some()) else {
            report(&reactor, FILES, true);
            continue;
        };
        let (known, config) = (std::mem::take(&mut seen), std::ptr::from_ref(&reactor.config.tls));
        // The files may be large, or on a disk that hangs, and this thread serves clients.
        let read = tokio::task::spawn_blocking(move || {
            let files = tls.client_ca.iter().chain(&tls.client_crl).chain([&tls.cert, &tls.key]);
            let contents: Vec<_> = files.map(|file| text_file::read_pem(file).ok()).collect();
            ((contents != known).then(|| TlsTerminator::load(&tls)), contents)
        });
        let Ok((loaded, contents)) = read.await else { return };
        // A reload may have replaced the configuration meanwhile.
        if !std::ptr::eq(config, &raw const reactor.config.tls) {
            continue;
        }
        seen = contents;
        if let Some(outcome) = &loaded {
            report(&reactor, FILES, outcome.is_ok());
        }
        match loaded {
            Some(Ok(tls)) => reactor
                .threads
                .post_all(move |reactor| *reactor.frontend.tls.borrow_mut() = Some(tls.clone())),
            Some(Err(why)) => {
                tracing::error!(%why, "TAN0684: the CA or revocation list for client certificates is unusable");
            }
            None => {}
        }
    }
}
