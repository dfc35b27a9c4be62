//! Sends heartbeats with abbreviated timeline histories, and restores the histories of received ones.

use bytes::Bytes;
use cluster::report::{Abbreviation, HistoryPrefix};
use cluster::{Lineage, NodeId, Report};
use peers::{FrameKind, Peers};

use super::build;
use super::snapshot::Snapshot;

pub(crate) fn send(peers: &Peers, report: &mut Report, snapshot: &Snapshot) {
    report.known_history = known_prefix(snapshot);
    report.address = snapshot.state.member(&report.member).map(|member| member.addresses.peers.clone());
    // The members usually know the same, so that one message serves them all.
    let mut last: Option<(Option<HistoryPrefix>, Bytes)> = None;
    peers.send_to_each(FrameKind::Report, |node| {
        let prefix = prefix_known_by(snapshot, node);
        last.take_if(|(used, _)| *used != prefix);
        last.get_or_insert_with(|| (prefix, encode(report, prefix, snapshot))).1.clone()
    });
}

/// Returns false if the report must be dropped. That happens just after a restart of this agent.
pub(crate) fn expand(report: &mut Report, snapshot: &Snapshot) -> bool {
    match report.abbreviation.take() {
        Some(abbreviation) => abbreviation.expand(known_histories(snapshot), report.histories_mut()),
        None => true,
    }
}

fn encode(report: &Report, prefix: Option<HistoryPrefix>, snapshot: &Snapshot) -> Bytes {
    let Some(prefix) = prefix else { return build::write(report).into() };
    let mut short = report.clone();
    short.abbreviation =
        Abbreviation::apply(prefix, known_histories(snapshot), short.histories_mut()).map(Box::new);
    build::write(&short).into()
}

fn known_prefix(snapshot: &Snapshot) -> Option<HistoryPrefix> {
    let (of_primary, _) = snapshot.reports.get(&snapshot.state.leadership.leader.as_ref()?.node)?;
    HistoryPrefix::of(&of_primary.server.as_ref()?.lineage)
}

/// A silent member may have restarted, and then knows nothing.
fn prefix_known_by(snapshot: &Snapshot, node: &NodeId) -> Option<HistoryPrefix> {
    let (report, age_ms) = snapshot.reports.get(node)?;
    if *age_ms < snapshot.state.settings.timing.suspicion_ms / 2 { report.known_history } else { None }
}

fn known_histories(snapshot: &Snapshot) -> impl Iterator<Item = &Lineage> {
    snapshot.reports.values().filter_map(|(report, _)| Some(&report.server.as_ref()?.lineage))
}
