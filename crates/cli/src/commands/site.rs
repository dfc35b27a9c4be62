//! `site`: shows the two sites of a cluster and swaps their roles.
//!
//! A move has three steps. Each could be made manually, and leaves a working cluster. The second is checked
//! beforehand, and the first is undone if the second fails nevertheless.
//!
//! 1. The second site's members become voters and synchronous standbys.
//! 2. A switchover makes one of them the primary.
//! 3. The former first site's members become non-voters.
//!
//! The `no_vote` tag identifies the second site, but changes during the move. The target members are
//! therefore recorded in the `moving_to` tag until the move ends, so that an interrupted move can resume.

mod standby;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use api::requests::{CommandOutcome, SwitchoverBody, TagsBody};
use api::status::MemberStatus;
use api::status::{Activity, Role};
use api::{Client, ClientError, Status, endpoints};
use cluster::NodeId;

use crate::globals::Globals;
use crate::leader_change::{LeaderChange, wait_for_leader};
use crate::output::{self, print_done};

/// How long to wait for the second site's members to become synchronous standbys.
const ACKNOWLEDGE_LIMIT: Duration = Duration::from_secs(60);
/// The tag that lists the target members of a move in progress.
const MOVING_TO: &str = "moving_to";
/// The error code for a change that is already in effect.
const NOTHING_TO_DO: &str = "TAN0122";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show the members of each site and their lag (same as 'tanist site').
    Show,
    /// Switch over to the second site without data loss, swapping the roles of the sites.
    Move {
        /// Members of the new first site, separated by commas [default: those of an interrupted move,
        /// otherwise the second site].
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        to: Vec<String>,
        /// Show what would happen without changing anything.
        #[arg(long)]
        dry_run: bool,
    },
    /// Create a link file that lets a standby cluster replicate from this cluster.
    Link(standby::LinkArgs),
    /// Stop accepting writes and become a standby cluster of another cluster.
    Follow(standby::FollowArgs),
    /// Promote this standby cluster and report any data loss.
    Promote(standby::PromoteArgs),
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let status = client.current_status().await?;
    match &args.command {
        None | Some(Command::Show) => {
            if let Some(source) = &status.source {
                return standby::show(&status, source, globals.json);
            }
            let [first, second] = sites(&status);
            let names = |site: &[MemberStatus]| site.iter().map(|m| m.name.clone()).collect::<Vec<_>>();
            let document = serde_json::json!({ "first": names(&first), "second": names(&second), "links": status.links });
            output::finish(globals.json, &document, &render(&first, &second, &status.links))
        }
        Some(Command::Link(args)) => standby::link(client, &status, args, globals.json).await,
        Some(Command::Follow(args)) => standby::follow(client, args, globals.yes, globals.json).await,
        Some(Command::Promote(args)) => standby::promote(client, args, globals.yes, globals.json).await,
        Some(Command::Move { to, dry_run }) => swap_sites(client, &status, to, *dry_run, globals.json).await,
    }
}

/// Returns the members of the first site and of the second, non-voting site.
fn sites(status: &Status) -> [Vec<MemberStatus>; 2] {
    let (second, first) = status.members.iter().cloned().partition(|m| m.tags.contains_key("no_vote"));
    [first, second]
}

fn render(first: &[MemberStatus], second: &[MemberStatus], links: &[String]) -> String {
    let links = (!links.is_empty()).then(|| format!("Standby clusters log in as {}.", links.join(", ")));
    if second.is_empty() {
        return links.unwrap_or_else(|| "This cluster has one site. Add a second site with 'tanist member add NAME --no-vote', or a standby cluster with 'tanist site link'.".into());
    }
    let mut rows = vec![["site", "member", "role", "state", "lag"].map(ToString::to_string).to_vec()];
    for (site, members) in [("first", first), ("second", second)] {
        rows.extend(members.iter().map(|m| {
            let lag = match m.lag_bytes {
                _ if m.role == Role::Leader => String::new(),
                None => "unknown".into(),
                Some(bytes) => format!("{bytes} bytes, {} ms", m.replay_lag_ms.unwrap_or_default()),
            };
            vec![site.into(), m.name.clone(), output::summary::role(m), m.state.to_string(), lag]
        }));
    }
    output::table(&rows) + &links.map(|links| format!("\n\n{links}")).unwrap_or_default()
}

fn names(members: &[MemberStatus]) -> String {
    members.iter().map(|m| m.name.as_str()).collect::<Vec<_>>().join(", ")
}

/// Splits the members into `[others, targets]`. The targets are `to`, otherwise those of an interrupted move,
/// otherwise the second site.
fn split_by_target(status: &Status, to: &[String]) -> Result<[Vec<MemberStatus>; 2]> {
    let begun = status.members.iter().find_map(|m| m.tags.get(MOVING_TO)).filter(|_| to.is_empty());
    if let Some(names) = begun {
        let (second, first) =
            status.members.iter().cloned().partition(|m| names.split(',').any(|n| n == m.name));
        return Ok([first, second]);
    }
    if to.is_empty() {
        return Ok(sites(status));
    }
    if let Some(unknown) = to.iter().find(|name| status.members.iter().all(|m| m.name != **name)) {
        bail!(
            "TAN0050: member {unknown} does not exist. Nothing was changed; 'tanist status' lists the members"
        );
    }
    let (second, first) = status.members.iter().cloned().partition(|m| to.contains(&m.name));
    Ok([first, second])
}

async fn swap_sites(
    client: &Client,
    before: &Status,
    to: &[String],
    dry_run: bool,
    json: bool,
) -> Result<ExitCode> {
    let [first, second] = split_by_target(before, to)?;
    if let Some(member) = to.first()
        && is_first_site(before, to)
    {
        // Send an empty change through the state store, so that the next status is not stale.
        set(client, member, &TagsBody::default()).await?;
        let now = client.current_status().await?;
        if !is_first_site(&now, to) {
            bail!(
                "TAN0050: the sites changed concurrently. Nothing was changed; check 'tanist site' and try again"
            );
        }
        let said = format!("the first site is already {}", names(&second));
        return print_done(
            &CommandOutcome { said, term: now.term, dry_run, changed: false, warning: None },
            json,
        );
    }
    let settings = client.call(endpoints::show_settings()).await?.settings;
    if let Some(why) = ineligibility(&second, before.sync.acks as usize + 1, settings.across_zones) {
        bail!("TAN0050: {why}. Nothing was changed; 'tanist status' lists the members and their tags");
    }
    let candidates = possible_primaries(client, &second).await?;
    let what = format!("new first site: {}; new second site: {}", names(&second), names(&first));
    if dry_run {
        let said = format!("dry run; {what}");
        return print_done(
            &CommandOutcome { said, term: before.term, dry_run, changed: false, warning: None },
            json,
        );
    }
    let all = second.iter().map(|m| NodeId::new(&m.name)).collect::<Result<Vec<_>, _>>()?;
    let moving = |to| TagsBody { moving_to: Some(to), ..TagsBody::default() };
    let carrier = before.members.iter().find(|m| m.tags.contains_key(MOVING_TO)).or(second.first());
    let carrier = carrier.map_or("", |m| m.name.as_str());
    set(client, carrier, &moving(all)).await?;
    let done = match give_votes_and_switch_over(client, before, &second, &candidates).await {
        Ok(done) => done,
        Err(why)
            if is_unmoved(client, &second).await && restore_tags(client, before, &second).await.is_ok() =>
        {
            bail!(
                "TAN0050: the sites were not switched, and the members' tags are as before. The cause: {why}"
            )
        }
        Err(why) => bail!(
            "TAN0050: the move has stopped halfway, and both sites may vote. No data was lost; continue with \
             'tanist site move'. The cause: {why}"
        ),
    };
    for m in first.iter().filter(|m| !m.tags.contains_key("no_vote")) {
        remove_vote(client, &m.name).await?;
    }
    set(client, carrier, &moving(Vec::new())).await?;
    print_done(&CommandOutcome { said: format!("{}; {what}", done.said), changed: true, ..done }, json)
}

/// Whether a move to the members `to` is complete.
fn is_first_site(status: &Status, to: &[String]) -> bool {
    let is_placed = |m: &MemberStatus| {
        to.contains(&m.name) != m.tags.contains_key("no_vote") && !m.tags.contains_key(MOVING_TO)
    };
    status.leader.as_ref().is_some_and(|leader| to.contains(leader)) && status.members.iter().all(is_placed)
}

/// Why `site` cannot become the first site. `needed` counts the primary and its synchronous standbys.
fn ineligibility(site: &[MemberStatus], needed: usize, across_zones: bool) -> Option<String> {
    let streams = |m: &&MemberStatus| {
        m.role == Role::Leader || m.role == Role::Standby && m.state == Activity::Streaming
    };
    let willing =
        |m: &&MemberStatus| !m.maintenance && ["no_sync", "delay_s"].iter().all(|t| !m.tags.contains_key(*t));
    let able: Vec<&MemberStatus> = site.iter().filter(streams).filter(willing).collect();
    let zones: BTreeSet<&String> = able.iter().filter_map(|m| m.tags.get("zone")).collect();
    if able.len() < needed {
        let there = able.len();
        Some(format!(
            "the second site has {there} servers that are streaming and can be synchronous standbys, but needs {needed}"
        ))
    } else if able.iter().all(|m| m.tags.contains_key("no_failover")) {
        Some("every server of the second site is tagged no_failover".to_string())
    } else if across_zones && zones.len() < 2 {
        Some("across_zones is on, but the second site has fewer than two zones".to_string())
    } else {
        None
    }
}

/// The members of `second` to which a switchover would be accepted once they vote. Fails if there is none.
async fn possible_primaries(client: &Client, second: &[MemberStatus]) -> Result<Vec<MemberStatus>> {
    if let Some(primary) = second.iter().find(|m| m.role == Role::Leader) {
        return Ok(vec![primary.clone()]);
    }
    let (mut able, mut refusal) = (Vec::new(), None);
    for member in second.iter().filter(|m| m.role == Role::Standby) {
        let to = Some(NodeId::new(&member.name)?);
        let body = SwitchoverBody { to, dry_run: true, assume_vote: true, ..SwitchoverBody::default() };
        match client.call(endpoints::switchover(&body)).await {
            Ok(_) => able.push(member.clone()),
            // An earlier release cannot tell.
            Err(ClientError::Refused(why)) if why.what.contains("assume_vote") => able.push(member.clone()),
            Err(why) => refusal = refusal.or(Some(why)),
        }
    }
    match refusal {
        Some(why) if able.is_empty() => Err(why.into()),
        Some(_) | None => Ok(able),
    }
}

/// Waits for a primary with no switchover pending, and returns whether it is outside `second`.
async fn is_unmoved(client: &Client, second: &[MemberStatus]) -> bool {
    let began = Instant::now();
    while began.elapsed() < ACKNOWLEDGE_LIMIT {
        if let Ok(now) = client.current_status().await
            && now.has_open_primary()
            && now.switchover.is_none()
        {
            return second.iter().all(|member| now.leader.as_ref() != Some(&member.name));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

/// Undoes what this move has changed so far.
async fn restore_tags(client: &Client, before: &Status, second: &[MemberStatus]) -> Result<()> {
    for member in second.iter().filter(|m| m.tags.contains_key("no_vote")) {
        remove_vote(client, &member.name).await?;
        let upstream = member.tags.get("upstream").cloned();
        set(client, &member.name, &TagsBody { upstream, ..TagsBody::default() }).await?;
    }
    match second.first() {
        Some(carrier) if before.members.iter().all(|m| !m.tags.contains_key(MOVING_TO)) => {
            set(client, &carrier.name, &TagsBody { moving_to: Some(Vec::new()), ..TagsBody::default() }).await
        }
        Some(_) | None => Ok(()),
    }
}

/// Lets `second` vote, and switches over to one of the `candidates`, unless one is already the primary.
async fn give_votes_and_switch_over(
    client: &Client,
    before: &Status,
    second: &[MemberStatus],
    candidates: &[MemberStatus],
) -> Result<CommandOutcome> {
    // Clear `upstream`, because a cascading standby cannot be synchronous.
    let of_the_first =
        TagsBody { no_vote: Some(false), upstream: Some(String::new()), ..TagsBody::default() };
    for m in second.iter().filter(|m| m.tags.contains_key("no_vote")) {
        set(client, &m.name, &of_the_first).await?;
    }
    if let Some(m) = second.iter().find(|m| m.role == Role::Leader) {
        let said = format!("{} is already the primary", m.name);
        return Ok(CommandOutcome { said, term: before.term, dry_run: false, changed: false, warning: None });
    }
    let leader = NodeId::new(&wait_for_sync_standby(client, candidates).await?)?;
    let body = SwitchoverBody { to: Some(leader.clone()), ..SwitchoverBody::default() };
    client.call(endpoints::switchover(&body)).await?;
    wait_for_leader(client, before, LeaderChange::Switchover, Some(&leader)).await
}

async fn set(client: &Client, name: &str, tags: &TagsBody) -> Result<()> {
    match client.call(endpoints::set_tags(name, tags)).await {
        Err(ClientError::Refused(why)) if why.code == NOTHING_TO_DO => Ok(()),
        answer => Ok(answer.map(drop)?),
    }
}

/// Makes a member a non-voter. This is retried, because it is refused while commits still depend on the
/// member.
async fn remove_vote(client: &Client, name: &str) -> Result<()> {
    let began = Instant::now();
    loop {
        match set(client, name, &TagsBody { no_vote: Some(true), ..TagsBody::default() }).await {
            Err(_) if began.elapsed() < ACKNOWLEDGE_LIMIT => tokio::time::sleep(POLL_INTERVAL).await,
            done => return done,
        }
    }
}

/// Waits until a member of `second` is a synchronous standby, and returns its name.
async fn wait_for_sync_standby(client: &Client, second: &[MemberStatus]) -> Result<String> {
    let began = Instant::now();
    while began.elapsed() < ACKNOWLEDGE_LIMIT {
        let now = client.current_status().await?;
        let there = |m: &&MemberStatus| m.sync && second.iter().any(|s| s.name == m.name);
        if let Some(found) = now.members.iter().find(there) {
            return Ok(found.name.clone());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("no member of the second site became a synchronous standby within {ACKNOWLEDGE_LIMIT:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standby(name: &str, tags: &[(&str, &str)]) -> MemberStatus {
        let tags = tags.iter().map(|(tag, value)| (tag.to_string(), value.to_string())).collect();
        MemberStatus {
            name: name.into(),
            role: Role::Standby,
            state: Activity::Streaming,
            tags,
            ..Default::default()
        }
    }

    #[test]
    fn move_to_an_ineligible_site_is_refused() {
        let both = |tag| [standby("n4", &[tag]), standby("n5", &[tag])];
        assert_eq!(ineligibility(&both(("zone", "west")), 2, false), None);
        assert!(ineligibility(&both(("zone", "west")), 2, true).unwrap().contains("zone"));
        assert!(ineligibility(&both(("no_sync", "true")), 2, false).unwrap().contains("has 0 servers"));
        assert!(ineligibility(&both(("no_failover", "true")), 2, false).unwrap().contains("no_failover"));
    }

    #[test]
    fn interrupted_site_move_resumes_with_its_original_target_members() {
        let retired = standby("n1", &[("no_vote", "true")]);
        let members =
            vec![retired, standby("n2", &[]), standby("n4", &[(MOVING_TO, "n4,n5")]), standby("n5", &[])];
        let [first, second] = split_by_target(&Status { members, ..Status::default() }, &[]).unwrap();
        assert_eq!((names(&first), names(&second)), ("n1, n2".to_string(), "n4, n5".to_string()));
    }
}
