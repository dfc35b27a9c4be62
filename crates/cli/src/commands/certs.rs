//! `certs`: shows and rotates the members' certificates, and issues certificates for standalone proxies.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use api::certificates::{
    HostCertificate, MemberCertificates, ProxyCertificate, ROTATION_INCOMPLETE, RotateCertificatesBody,
    RotateSecretsBody, TrustedCa,
};
use api::client::ClientError;
use api::{Client, endpoints};
use cluster::NodeId;
use itertools::Itertools;
use peers::certs::IssuedCertificate;
use peers::{Identity, Principal};

use crate::globals::Globals;
use crate::output::{self, Clock, print_done};

/// Number of fingerprint characters shown, which is enough to distinguish CAs.
const FINGERPRINT_LEN: usize = 12;
/// How long to retry a password rotation that has not reached every member.
const SECRETS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Subcommand)]
pub enum Args {
    /// Show each member's certificate expiry and trusted CAs.
    Show,
    /// Issue a new certificate to every member, without downtime.
    Rotate {
        /// Also create a new CA, for example after losing a host that held the CA key.
        #[arg(long)]
        authority: bool,
        /// Stop trusting the old CA; use this once standalone proxies have new certificates.
        #[arg(long)]
        finish: bool,
        /// Rotate the passwords of Tanist's roles and the API token instead of certificates.
        #[arg(long, conflicts_with_all = ["authority", "finish"])]
        secrets: bool,
        /// With --secrets, keep the superuser password unchanged.
        #[arg(long, requires = "secrets")]
        keep_superuser: bool,
    },
    /// Create a certificate and configuration for a standalone proxy.
    Proxy {
        /// Name of the proxy.
        name: NodeId,
        /// Directory to create; copy it to the same path on the proxy's host.
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
    },
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    match args {
        Args::Show => {
            let all = client.call(endpoints::show_certificates()).await?;
            output::finish(globals.json, &all, &render(&all, &Clock::local()))
        }
        Args::Rotate { secrets: true, keep_superuser, .. } => secrets(globals, *keep_superuser).await,
        Args::Rotate { authority, finish, .. } => {
            let body = RotateCertificatesBody { authority: *authority, finish: *finish };
            let done = client.call(endpoints::rotate_certificates(&body)).await?;
            print_done(&done, globals.json)
        }
        Args::Proxy { name, to } => proxy(client, name, to, globals.json).await,
    }
}

/// Rotates the passwords. An incomplete rotation is resumable, so it is retried, for example after a
/// failover.
async fn secrets(globals: &Globals, keep_superuser: bool) -> Result<ExitCode> {
    let (body, began) = (RotateSecretsBody { keep_superuser }, Instant::now());
    loop {
        let next_attempt = Instant::now() + Duration::from_millis(500);
        // The rotation may have replaced the token since the last attempt.
        match globals.client()?.call(endpoints::rotate_secrets(&body)).await {
            Err(ClientError::Refused(why))
                if why.code == ROTATION_INCOMPLETE && began.elapsed() < SECRETS_TIMEOUT =>
            {
                tokio::time::sleep_until(next_attempt.into()).await;
            }
            answer => return print_done(&answer?, globals.json),
        }
    }
}

fn render(all: &MemberCertificates, clock: &Clock) -> String {
    let mut rows = vec![["member", "expires", "signed by", "trusted CAs"].map(ToString::to_string).to_vec()];
    let short = |print: &str| print.chars().take(FINGERPRINT_LEN).collect::<String>();
    rows.extend(all.iter().map(|(name, said)| match said {
        Ok(HostCertificate { until_ms, by, trusted_cas, .. }) => {
            let trusted = |b: &TrustedCa| format!("{} until {}", short(&b.print), clock.date(b.until_ms));
            vec![name.clone(), clock.date(*until_ms), short(by), trusted_cas.iter().map(trusted).join(", ")]
        }
        Err(why) => vec![name.clone(), "unknown".into(), String::new(), why.clone()],
    }));
    let half_way = |said: &Result<HostCertificate, String>| said.as_ref().is_ok_and(|c| c.replaces_secrets);
    let half_way = all.iter().filter(|(_, said)| half_way(said)).map(|(name, _)| name).join(", ");
    let mut text = output::table(&rows);
    if !half_way.is_empty() {
        text += &format!(
            "\n\nPassword rotation is incomplete: the old passwords are still valid on {half_way}. Run 'tanist certs rotate --secrets' to finish it."
        );
    }
    text
}

async fn proxy(client: &Client, name: &NodeId, to: &PathBuf, json: bool) -> Result<ExitCode> {
    let dir = std::path::absolute(to).context("TAN0049: invalid path in --to")?;
    let config = dir.join("proxy.toml");
    let given = client.call(endpoints::proxy_certificate(name)).await?;
    if config.exists() {
        if is_issued(&dir, name, &given) {
            let said = format!(
                "'{}' already has a certificate for {name}. For a new one, specify another directory.",
                dir.display()
            );
            return output::finish(json, &serde_json::json!({ "config": config, "changed": false }), &said);
        }
        bail!(
            "TAN0049: file '{}' already exists. Nothing was changed; specify another directory with --to",
            config.display()
        );
    }
    let unwritten = || format!("TAN0049: could not write to directory '{}' (see --to)", dir.display());
    std::fs::create_dir_all(&dir).with_context(unwritten)?;
    let issued = IssuedCertificate { certificate: given.certificate.clone(), key: given.key.clone() };
    issued.save_as(&dir, "proxy")?;
    std::fs::write(dir.join("ca.crt"), &given.authorities).with_context(unwritten)?;
    std::fs::write(&config, text(&dir, &given)).with_context(unwritten)?;
    let (from, file) = (dir.display(), config.display());
    let next = format!(
        "Copy '{from}' to the same path on the proxy's host, then start the proxy there:\n\ntanist proxy --config {file}"
    );
    output::finish(json, &serde_json::json!({ "config": config, "changed": true }), &next)
}

/// Whether `dir` has an unexpired certificate for the proxy `name`, and the cluster's current CAs.
fn is_issued(dir: &std::path::Path, name: &NodeId, given: &ProxyCertificate) -> bool {
    let [ca, cert, key] = ["ca.crt", "proxy.crt", "proxy.key"].map(|file| dir.join(file));
    let is_named = |found: Identity| matches!(found.bearer(), Principal::Proxy(proxy) if proxy.as_str() == name.as_str());
    std::fs::read_to_string(&ca).is_ok_and(|trusted| trusted == given.authorities)
        && Identity::load(&ca, &cert, &key).is_ok_and(is_named)
        && peers::identity::ends_ms(&cert).is_ok_and(|ends_ms| ends_ms > output::now_ms())
}

fn text(dir: &std::path::Path, given: &ProxyCertificate) -> String {
    let (keys, sections) = api::settings::proxy::recommended_config();
    let recommended = || format!("\n{sections}");
    let rest = given.rds_ca.as_ref().map_or_else(recommended, |ca| {
        format!(
            "\n# The RDS CA bundle, and the users for which the proxy uses IAM authentication.\n[rds]\nca = {ca:?}\niam_users = []\n\n\
             # Create this file with mode 0600 and one line \"name\" \"password\" for each user.\n[auth]\nkind = \"file\"\nfile = {:?}\n\n\
             # RDS takes minutes to fail over or to promote.\n[hold]\ntimeout_s = 300\n",
            dir.join("userlist.txt")
        )
    });
    format!(
        "# Standalone proxy. Applications on this host connect to 127.0.0.1.\n\
         listen = [\"127.0.0.1:6432\"]\nlisten_read = [\"127.0.0.1:6433\"]\n{keys}\n\
         [cluster]\nagents = {:?}\nca = {:?}\ncert = {:?}\nkey = {:?}\nserver_tls = {}\n{rest}",
        given.agents,
        dir.join("ca.crt"),
        dir.join("proxy.crt"),
        dir.join("proxy.key"),
        given.server_tls || given.rds_ca.is_some(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_expiry_and_unreachable_members() {
        let one = HostCertificate {
            until_ms: 1_797_602_602_412,
            by: "ab".repeat(32),
            ..HostCertificate::default()
        };
        let all =
            MemberCertificates::from([("n1".into(), Ok(one)), ("n2".into(), Err("unreachable".into()))]);
        let said = render(&all, &Clock::utc(1_797_000_000_000));
        assert!(said.contains("n1      2026-12-18  abababababab"), "{said}");
        assert!(
            said.contains("n2      unknown                   unreachable") && !said.contains("--secrets"),
            "{said}"
        );
        let between = HostCertificate { replaces_secrets: true, ..HostCertificate::default() };
        let said =
            render(&MemberCertificates::from([("n3".into(), Ok(between))]), &Clock::utc(1_797_000_000_000));
        assert!(said.contains("on n3") && said.contains("--secrets"), "{said}");
    }
}
