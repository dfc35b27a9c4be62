//! Keeps a rewind or a re-clone from replacing this member's data with that of a damaged primary.
//!
//! Both make every file as short as the primary's. That is right if the missing pages belong to the discarded
//! history, or if the primary has dropped or truncated the relation. Anything else may be its loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::election_state::RebuildMethod;
use cluster::report::{Damage, ServerReport};
use cluster::{Lsn, NodeId, Term};
use os::sync::Mutex;
use peers::Peers;
use postgres::blocking::off_loop;
use postgres::copy::DataFiles;
use postgres::{Error, LocalServer, Result};
use serde::de::DeserializeOwned;
use verify::files::{FileId, Listing};

use crate::base::snapshot::Snapshot;
use crate::rpc::{PeerCall, SLOW_CALL_LIMIT, VerifyCall, call_agent_within};

/// The action is retried more often than the check, which may read much WAL.
const REFUSAL_LASTS: Duration = Duration::from_secs(15);
static LAST_REFUSAL: Mutex<Option<(Term, Instant, String)>> = Mutex::new(None);

/// Fails if the local data must be kept.
pub(crate) async fn run(
    (local, peers): (&LocalServer, &Peers),
    snapshot: &Snapshot,
    (me, primary): (&NodeId, &NodeId),
    how: RebuildMethod,
) -> Result<()> {
    let state = &snapshot.state;
    let pgdata = local.site().dir.pgdata();
    // There is nothing to keep in a directory without a readable control file.
    let Ok(files) = off_loop(move || DataFiles::open(&pgdata)).await else { return Ok(()) };
    if files.sysid() != state.sysid || state.members.get(me).is_some_and(|member| member.reinit) {
        return Ok(());
    }
    // Unreadable WAL is no reason to give up the data files.
    let unscanned = || ServerReport { sysid: files.sysid(), ..ServerReport::default() };
    let own = local.prober.identify_data().await.unwrap_or_else(|_| unscanned());
    let report = snapshot.reports.get(primary).map(|(report, _)| report);
    let (Some(theirs), Some(member)) =
        (report.and_then(|report| report.server.as_ref()), state.members.get(primary))
    else {
        return Err(Error::Canceled("the primary has not reported on its data".into()));
    };
    if state.is_superseded(&own) || report.is_some_and(|report| report.level < verify::LEVEL) {
        return Ok(());
    }
    let refusal = |why| Error::PrimaryMayBeDamaged { me: me.to_string(), primary: primary.to_string(), why };
    // A rewind copies `pg_xact`, but of the relations only the pages that have changed.
    let is_copied = |damage: &Damage| how == RebuildMethod::Clone || damage.file.starts_with("pg_xact/");
    let accepted = &state.settings.accepted_problems;
    if theirs.copy.as_ref().is_some_and(|copy| copy.open_damage(primary, accepted).any(is_copied)) {
        return Err(refusal("is damaged".into()));
    }
    let term = state.leadership.term;
    if let Some((_, _, why)) =
        LAST_REFUSAL.lock().clone().filter(|(of, at, _)| *of == term && at.elapsed() < REFUSAL_LASTS)
    {
        return Err(refusal(why));
    }
    let check = Check {
        files: Arc::new(files),
        peers,
        address: &member.addresses.peers,
        fork: local.pg.lineage().common_end(Lsn(u64::MAX), &theirs.lineage).unwrap_or(Lsn::ZERO),
    };
    tracing::info!(fork = %check.fork, redo = %check.files.redo, "comparing the sizes of the data files with {primary}");
    let Some(relation) = check.find_loss().await? else { return Ok(()) };
    let why = format!("lacks pages of {relation} that its WAL does not account for");
    *LAST_REFUSAL.lock() = Some((term, Instant::now(), why.clone()));
    Err(refusal(why))
}

struct Check<'a> {
    files: Arc<DataFiles>,
    peers: &'a Peers,
    address: &'a str,
    fork: Lsn,
}

impl Check<'_> {
    async fn find_loss(&self) -> Result<Option<String>> {
        let files = self.files.clone();
        // A local file that cannot be read is no reason to keep the copy.
        let directories = off_loop(move || files.directories()).await.unwrap_or_default();
        for directory in directories.iter().filter(|directory| !directory.is_commit_status()) {
            let mut next = Some(FileId::default());
            while let Some(from) = next {
                let theirs: Listing =
                    self.ask(VerifyCall::List { directory: directory.clone(), from }).await?;
                let (files, own, fork) = (self.files.clone(), directory.clone(), self.fork);
                let short;
                (short, next) = off_loop(move || Ok(files.shorter_in(&own, (from, theirs), fork))).await?;
                if short.is_empty() {
                    continue;
                }
                let since = self.files.redo.min(self.fork);
                if let lost @ Some(_) =
                    self.ask(VerifyCall::Explain { directory: directory.clone(), short, since }).await?
                {
                    return Ok(lost);
                }
            }
        }
        Ok(None)
    }

    async fn ask<T: DeserializeOwned>(&self, call: VerifyCall) -> Result<T> {
        let answer =
            call_agent_within(self.peers, self.address, &PeerCall::Verify(call), SLOW_CALL_LIMIT).await;
        answer.map_err(|why| {
            Error::Canceled(format!("could not compare the data files with the primary's ({why})"))
        })
    }
}
