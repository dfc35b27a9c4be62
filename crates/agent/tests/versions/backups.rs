//! Samples of the backup settings, runs and reports.

use cluster::backup::{
    BackupChange, BackupEvent, Backups, Claim, Details, Failure, Job, JobState, Marker, Run, Success,
};
use cluster::report::{ArchiveReport, LeaderReport};
use cluster::state::HistoryEvent;
use cluster::{ClusterState, Command, Lsn, MemberId, NodeId, Reason, Report, Term, Timeline};
use serde_json::{Value, json};

pub fn all() -> Vec<(&'static str, Value)> {
    let (node, term, job) = (|| NodeId::new("n1").unwrap(), Term(7), Job::Verify);
    let marker = Marker { xid: 800, name: "point".into(), lsn: Lsn(0x500), timeline: Timeline(4) };
    let claim = Claim { term, runner: node(), boot: u64::MAX, at_ms: 9, marker: Some(marker) };
    let details =
        Some(Details { damage: Some("words".into()), warnings: vec!["words".into()], restore_ms: Some(1) });
    let success = Success {
        run: 1,
        runner: node(),
        label: "20260301-020000F".into(),
        at_ms: 5,
        duration_ms: 2,
        details,
    };
    let failure = Failure { run: 2, runner: node(), at_ms: 7, why: "words".into() };
    let verify = JobState {
        run: Some(Run {
            id: 2,
            requested: true,
            full: true,
            attempt: 2,
            failures: 1,
            claim: Some(claim.clone()),
        }),
        queued: Some(Run::default()),
        last_success: Some(success.clone()),
        last_failure: Some(failure.clone()),
        failures: 1,
    };
    let events = [
        BackupEvent::Succeeded(job, success.clone()),
        BackupEvent::Failed(job, failure),
        BackupEvent::ChainBroken("words".into()),
    ];
    let entry = |event| HistoryEvent {
        requester: None,
        at_ms: 9,
        revision: 8,
        term,
        by: node(),
        reason: Reason::Backup(Box::new(event)),
    };
    let backups = Box::new(Backups { stanza: "shop-00000005".into(), verify, ..Backups::default() });
    let mut state = ClusterState { backups, history: events.map(entry).into(), ..ClusterState::default() };
    state.settings.backup.repository = "s3://bucket/shop?region=eu-west-1".into();

    let archiving = Some(Box::new(ArchiveReport {
        last_ms: Some(5),
        failing: true,
        pending_bytes: 1 << 24,
        missing_before: Some(Lsn(0x100)),
    }));
    let leading = Some(LeaderReport { archiving, ..LeaderReport::default() });
    let report = Report { leading, ..Report::first(MemberId::new(node(), 1)) };
    let changes = [
        BackupChange::Request { job: Job::Backup, full: true },
        BackupChange::Claim { job, run: 2, attempt: 2, claim },
        BackupChange::Finish { job, attempt: 2, success },
        BackupChange::Fail { job, run: 2, attempt: 1, why: "words".into() },
        BackupChange::Chain { term, after_run: 1, broken: Some("words".into()) },
    ];
    let commands = changes.map(|change| Command { at_ms: 9, by: node(), change: change.into() });
    let mut all = vec![("state", json!(state)), ("report", json!(report))];
    all.extend(commands.map(|command| ("command", json!(command))));
    all
}
