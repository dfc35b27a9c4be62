//! Carries a server's TLS files into the configuration of its host, so that its clients can still connect.

use std::path::{Path, PathBuf};

use host_config::{ClientTls, HostConfig, PostgresTls};
use os::{RunAs, durable};
use serde::Deserialize;

use crate::host::HostError;

/// The TLS files of a server that has `ssl` on.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct TlsFiles {
    cert: PathBuf,
    key: PathBuf,
    /// Set only if a rule requires client certificates.
    pub client_ca: Option<PathBuf>,
    crl: Option<PathBuf>,
    has_crl_dir: bool,
    /// The CA that signed `cert`. Without it, other members could not verify `cert`, so it is not kept.
    #[serde(skip)]
    pub server_ca: Option<PathBuf>,
    /// Why the CA for client certificates is not kept.
    #[serde(skip)]
    client_problem: Option<String>,
}

impl TlsFiles {
    /// Keeps the server's certificate, provided that `ca` has signed it.
    pub fn keep_certificate(&mut self, pgdata: &Path, ca: &Path) -> Result<(), String> {
        let ca = std::path::absolute(ca).map_err(|e| e.to_string())?;
        let (cert, key) = (pgdata.join(&self.cert), pgdata.join(&self.key));
        peers::identity::check_server_ca(&ca, Some((&cert, &key))).map_err(|why| {
            let why = cluster::CodedError::of(&why);
            format!("could not verify certificate '{}' with --server-ca ({})", cert.display(), why.message())
        })?;
        self.server_ca = Some(ca);
        Ok(())
    }

    /// Omits the CA for client certificates if the agent could not use it or its revocation list.
    pub fn check_client_ca(&mut self, pgdata: &Path) {
        let Some(ca) = &self.client_ca else { return };
        let crl = self.crl.as_ref().map(|crl| pgdata.join(crl));
        let unsupported =
            self.has_crl_dir.then(|| "ssl_crl_dir is not supported; use ssl_crl_file".to_string());
        if let Some(why) =
            unsupported.or_else(|| peers::ClientAuthorities::read(&pgdata.join(ca), crl.as_deref()).err())
        {
            self.client_ca = None;
            self.client_problem = Some(format!("Client certificates will stop working: {why}."));
        }
    }

    pub fn notices(&self) -> Vec<String> {
        let cert = self.cert.display();
        let mut all = vec![if self.server_ca.is_some() {
            format!(
                "The server keeps its certificate {cert}. Every other member needs --server-ca or \
                 postgres_tls.ca, and every standalone proxy needs server_ca."
            )
        } else {
            format!(
                "A certificate from the cluster's CA will replace {cert}, so clients and standbys that \
                 verify it will fail to connect. Use --server-ca to keep it."
            )
        }];
        let client_ca = self.client_ca.as_deref().map(Path::display);
        all.extend(client_ca.map(|ca| format!("Client certificates are still verified with {ca}.")));
        all.extend(self.client_problem.clone());
        all
    }

    /// Adds the files to `config`. Those inside `pgdata` are copied to the directory `dir`,
    /// because that directory moves, and a re-clone or rewind replaces its contents.
    pub fn configure(&self, pgdata: &Path, dir: &Path, config: &mut HostConfig) -> Result<(), HostError> {
        let place = |file: &Path, name: &str| -> Result<PathBuf, HostError> {
            let file = pgdata.join(file);
            if !file.ancestors().any(|dir| dir.canonicalize().is_ok_and(|dir| dir.starts_with(pgdata))) {
                return Ok(file);
            }
            let text = text_file::read_pem(&file).map_err(postgres::Error::file("read", &file))?;
            let copy = dir.join(name);
            durable::replace(&copy, &text, RunAs::current())?;
            Ok(copy)
        };

        if let Some(ca) = &self.server_ca {
            config.postgres_tls = Some(PostgresTls {
                ca: place(ca, "postgres-ca.crt")?,
                cert: Some(place(&self.cert, "postgres.crt")?),
                key: Some(place(&self.key, "postgres.key")?),
            });
        }
        if let Some(ca) = &self.client_ca {
            let crl = self.crl.as_ref().map(|crl| place(crl, "client.crl")).transpose()?;
            config.client_tls = Some(ClientTls { ca: place(ca, "client-ca.crt")?, crl });
        }
        Ok(())
    }

    /// The files to keep, as the server's configuration names them.
    pub fn kept(&self) -> impl Iterator<Item = &PathBuf> {
        let own = self.server_ca.iter().flat_map(|_| [&self.cert, &self.key]);
        own.chain(self.client_ca.iter().flat_map(|ca| self.crl.iter().chain([ca])))
    }
}
