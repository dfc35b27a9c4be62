//! What is different where the servers are Amazon's: whose certificates they show, and IAM tokens for passwords.

use std::path::PathBuf;
use std::sync::Arc;

use rds::Aws;
use rds::tls::{region_of, trusting};
use serde::Deserialize;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;

use crate::config::{AuthKind, Config};
use crate::pool::Pool;
use crate::secrets::Proof;
use crate::waiter::Refusal;

/// One for all threads, so that they share the credentials.
static AWS: OnceCell<Aws> = OnceCell::const_new();

/// The section `[rds]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rds {
    /// RDS's root certificates, PEM. Servers are reached by TLS only, and their names are checked.
    pub ca: PathBuf,
    /// Users for whom the proxy logs in with a token of its own AWS identity.
    #[serde(default)]
    pub iam_users: Vec<String>,
}

impl Rds {
    pub(crate) fn connector(&self) -> Result<TlsConnector, String> {
        trusting(&self.ca).map(|config| Arc::new(config).into())
    }
}

/// What can't be over RDS, in words.
pub(crate) fn check(config: &Config) -> Result<(), String> {
    match config.rds {
        Some(_) if config.auth.kind == AuthKind::Cluster => {
            Err("RDS shows nobody its users' verifiers: say auth.kind = \"file\", and list them in auth.file"
                .into())
        }
        Some(_) if config.needs_leases() => Err("read_consistency = \"strict\" can't be had over RDS".into()),
        Some(_) | None => Ok(()),
    }
}

/// Refuses to start where no token could ever be made.
pub(crate) async fn prepare(config: &Config) -> Result<(), rds::Error> {
    if config.rds.as_ref().is_some_and(|rds| !rds.iam_users.is_empty()) {
        aws().await?;
    }
    Ok(())
}

async fn aws() -> Result<&'static Aws, rds::Error> {
    AWS.get_or_try_init(|| Aws::load(None)).await
}

/// The token of the user of `pool` at `address`; `None` if that one logs in otherwise.
pub(crate) async fn token(pool: &Pool, address: &str) -> Result<Option<Proof>, Refusal> {
    let user = pool.key.user.as_str();
    let is_listed = |rds: &Rds| rds.iam_users.iter().any(|listed| listed == user);
    let Some(reactor) = pool.owner().filter(|r| r.config.rds.as_ref().is_some_and(is_listed)) else {
        return Ok(None);
    };
    let merged = reactor.merged().unwrap_or_default();
    let zone = merged.members.iter().find(|m| m.postgres == address).map_or("", |m| &m.zone);
    let signed = async {
        let aws = aws().await?;
        aws.token(region_of(address, zone).map_or_else(|| aws.region(), Ok)?, address, user).await
    };
    let signed = Box::pin(signed).await;
    signed.map(|token| Some(Proof::Password(token.into_bytes()))).map_err(|why| Refusal {
        code: "28000".into(),
        message: why.to_string(),
        ends: true,
    })
}
