//! `site link`, `site follow` and `site promote`: the commands for standby clusters.
//!
//! Each command contacts only one cluster. The link file carries the connection details to the other.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use agent::standby::UNCONFIRMED;
use anyhow::{Result, anyhow, bail};
use api::requests::CommandOutcome;
use api::standby::{FollowBody, LOSS_NOT_ACCEPTED, LinkBody, NOT_YET, PromoteBody};
use api::status::Activity;
use api::status::Role;
use api::status::SourceStatus;
use api::{Client, ClientError, Status, endpoints};

use super::POLL_INTERVAL;
use crate::link_file::{read_link, unusable};
use crate::output::terminal::confirm;
use crate::output::{self, print_done, summary};

/// How long a promotion waits for a member or for WAL that is still arriving.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);
/// How long the servers of a source cluster without a primary get to confirm its demotion.
const CONFIRM_LIMIT: Duration = Duration::from_secs(15);
/// How long to wait for a demotion or promotion to complete.
const OUTCOME_LIMIT: Duration = Duration::from_secs(90);

#[derive(clap::Args)]
pub struct LinkArgs {
    /// Name of the standby cluster.
    name: String,
    /// Link file to create; it contains a password that allows copying the whole database.
    #[arg(long, value_name = "FILE")]
    output: PathBuf,
    /// Proxy addresses that the standby cluster connects to, separated by commas [default: every member's
    /// host, with this host's proxy port].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    proxy: Vec<String>,
    /// CA certificate for verifying the proxies (PEM) [default: the cluster's CA].
    #[arg(long, value_name = "FILE")]
    proxy_ca: Option<PathBuf>,
    /// Replace the existing link of this name; the old link no longer allows new connections.
    #[arg(long)]
    renew: bool,
}

#[derive(clap::Args)]
pub struct FollowArgs {
    /// Link file created by 'tanist site link' on the source cluster.
    link: PathBuf,
    /// Rewind this cluster, discarding commits that the source cluster does not have.
    #[arg(long)]
    rewind: bool,
    /// Proceed even if the source cluster is unreachable or far behind, or this cluster is being promoted. With
    /// --rewind, also return from a test promotion.
    #[arg(long)]
    force: bool,
    /// Show what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
}

#[derive(clap::Args)]
pub struct PromoteArgs {
    /// Promote even if the source cluster still accepts writes or has WAL that could still be fetched.
    #[arg(long)]
    force: bool,
    /// Show the expected data loss without promoting.
    #[arg(long)]
    dry_run: bool,
}

pub async fn link(client: &Client, status: &Status, args: &LinkArgs, json: bool) -> Result<ExitCode> {
    let more =
        args.proxy_ca.as_ref().map(|ca| text_file::read(ca).map_err(|e| unusable(ca, e))).transpose()?;
    let path = &args.output;
    let body = LinkBody {
        name: args.name.clone(),
        proxies: args.proxy.clone(),
        renew: args.renew,
        existing_password: None,
    };
    if !args.renew && path.is_file() {
        let existing = read_link(path)?;
        if existing.source.cluster != status.cluster {
            return Err(unusable(path, "it contains a link to another cluster"));
        }
        let body = LinkBody { existing_password: Some(existing.password), ..body };
        let current = client.call(endpoints::link_site(&body)).await;
        let mut current =
            current.map_err(|e| unusable(path, format!("it exists and could not be verified ({e})")))?;
        current.source.authority.extend(more);
        if current.source != existing.source {
            return Err(unusable(path, "it contains a different link; use --renew with a new file"));
        }
        let said = format!("{} already contains the link for '{}'", path.display(), args.name);
        return print_done(
            &CommandOutcome { said, term: status.term, dry_run: false, changed: false, warning: None },
            json,
        );
    }
    // Create the file first, so that a working password is not replaced by one that cannot be saved.
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(|e| unusable(path, e))?;
    let made = client.call(endpoints::link_site(&body)).await;
    let mut link = made.inspect_err(|_| drop(std::fs::remove_file(path)))?;
    link.source.authority.extend(more);
    let written = file.write_all(&serde_json::to_vec_pretty(&link)?).and_then(|()| file.sync_all());
    written.map_err(|e| {
        anyhow!("TAN0092: the link was created, but its file could not be written: {e}. Create a new link with --renew")
    })?;
    let said = format!(
        "created link file {}, which lets '{}' replicate from '{}'; keep it secret. On the standby site, run 'tanist init --follow FILE' for a new cluster or 'tanist site follow FILE' for an existing one",
        path.display(),
        args.name,
        status.cluster
    );
    print_done(
        &CommandOutcome { said, term: status.term, dry_run: false, changed: true, warning: None },
        json,
    )
}

pub async fn follow(client: &Client, args: &FollowArgs, yes: bool, json: bool) -> Result<ExitCode> {
    let mut body =
        FollowBody { link: read_link(&args.link)?, rewind: args.rewind, force: args.force, dry_run: true };
    if args.dry_run || !yes {
        let preview = client.call(endpoints::follow_site(&body)).await?;
        if args.dry_run {
            return print_done(&preview, json);
        }
        confirm(&preview.said)?;
    }
    body.dry_run = false;
    let done = client.call(endpoints::follow_site(&body).idempotent()).await?;
    // Wait for a running standby: only then can the other cluster verify that this one stopped accepting
    // writes.
    let answers = |s: &Status| {
        s.members
            .iter()
            .any(|m| matches!(m.state, Activity::Streaming | Activity::Waiting | Activity::Cloning))
    };
    let now =
        wait_until(client, "demotion", |s| s.term >= done.term && s.source.is_some() && answers(s)).await?;
    print_done(&CommandOutcome { term: now.term, ..done }, json)
}

pub async fn promote(client: &Client, args: &PromoteArgs, yes: bool, json: bool) -> Result<ExitCode> {
    let mut body = PromoteBody { accept_loss: false, force: args.force, dry_run: args.dry_run };
    let began = Instant::now();
    let done = loop {
        match client.call(endpoints::promote_site(&body).idempotent()).await {
            Err(ClientError::Refused(p))
                if (NOT_YET.contains(&p.code.as_str()) && began.elapsed() < CATCH_UP_LIMIT)
                    || (p.what.contains(UNCONFIRMED) && began.elapsed() < CONFIRM_LIMIT) =>
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(ClientError::Refused(p)) if p.code == LOSS_NOT_ACCEPTED && !body.accept_loss => {
                if !yes {
                    confirm(&format!("If this cluster is promoted now, {}", p.what))
                        .map_err(|_| ClientError::Refused(p))?;
                }
                body.accept_loss = true;
            }
            answer => break answer?,
        }
    };
    if done.dry_run {
        return print_done(&done, json);
    }
    let follows = |s: &Status| s.source.as_ref().is_some_and(|source| !source.promoting);
    let now =
        wait_until(client, "promotion", |s| s.term >= done.term && (s.has_open_primary() || follows(s)))
            .await?;
    if follows(&now) {
        bail!(
            "TAN0698: the promotion was canceled, either by 'tanist site follow' or because the source cluster no longer reports that it is demoted. Check 'tanist status' on both clusters before trying again"
        );
    }
    let (leader, loss) = (now.leader.unwrap_or_default(), now.promoted.unwrap_or_default());
    let said = format!("{leader} is the primary and accepts writes; {loss}");
    let warning = done.warning.clone();
    print_done(&CommandOutcome { said, term: now.term, ..done }.with_warning(warning), json)
}

async fn wait_until(client: &Client, what: &str, holds: impl Fn(&Status) -> bool) -> Result<Status> {
    let began = Instant::now();
    while began.elapsed() < OUTCOME_LIMIT {
        if let Some(status) = client.current_status().await.ok().filter(&holds) {
            return Ok(status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!(
        "TAN0093: the {what} was accepted but did not complete within {OUTCOME_LIMIT:?}. It is still in progress; check 'tanist status'"
    )
}

/// `tanist site` in a standby cluster.
pub fn show(status: &Status, source: &SourceStatus, json: bool) -> Result<ExitCode> {
    let mut rows = vec![["member", "state", "timeline", "WAL end", "lag"].map(String::from).to_vec()];
    rows.extend(status.members.iter().filter(|m| m.role == Role::Standby).map(|m| {
        let lacks = m.lag_bytes.map_or("unknown".into(), |bytes| format!("{bytes} bytes"));
        vec![m.name.clone(), m.state.to_string(), m.timeline.to_string(), m.lsn.clone(), lacks]
    }));
    let text = format!("{}: {}\n\n{}", status.cluster, summary::follows(source), output::table(&rows));
    output::finish(json, &serde_json::json!({ "source": source, "members": status.members }), &text)
}
