//! The note on a member in `status`: maintenance, tags and pending restarts.

use cluster::NodeId;
use cluster::command::{Member, Tags};
use cluster::report::ServerReport;
use documents::units::span;

/// The note shown for a member; empty for an ordinary one. `from` is the upstream of a cascading standby.
pub(crate) fn description(member: &Member, server: Option<&ServerReport>, from: Option<&NodeId>) -> String {
    let on = |set: bool, words: &str| set.then(|| words.to_string());
    let mut all = vec![
        on(member.maintenance, "under maintenance"),
        on(member.restart.is_some(), "restart queued"),
        server.and_then(version_mismatch_note),
        server.and_then(pending_restart_note),
        server.and_then(unsynced_slots),
    ];
    all.extend(kind(&member.tags, from));
    all.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Reports installed binaries whose version differs from the running server's.
fn version_mismatch_note(server: &ServerReport) -> Option<String> {
    let (runs, waits) = (server.version, server.installed);
    let name = |version: u32| format!("{}.{}", version / 10_000, version % 10_000);
    let differs = runs != 0 && waits != 0 && runs != waits;
    differs.then(|| format!("PostgreSQL {} running, {} installed", name(runs), name(waits)))
}

fn pending_restart_note(server: &ServerReport) -> Option<String> {
    let names = &server.pending_restart;
    (!names.is_empty()).then(|| format!("pending restart for {}", names.join(", ")))
}

fn unsynced_slots(server: &ServerReport) -> Option<String> {
    let names = &server.unsynced_slots;
    (!names.is_empty()).then(|| format!("logical slot {} not synchronized", names.join(", ")))
}

fn kind(tags: &Tags, from: Option<&NodeId>) -> [Option<String>; 7] {
    let on = |set: bool, words: &str| set.then(|| words.to_string());
    let upstream = match (from, &tags.upstream) {
        (Some(from), _) => Some(format!("streams from {from}")),
        (None, Some(to)) => Some(format!("configured to stream from {to}")),
        (None, None) => None,
    };
    [
        on(!tags.zone.is_empty(), &format!("zone {}", tags.zone)),
        on(tags.no_vote, "second site"),
        on(tags.delay_s > 0, &format!("delayed by {}", span(u64::from(tags.delay_s) * 1000))),
        upstream,
        on(tags.no_failover && !tags.no_vote, "never promoted automatically"),
        on(tags.no_sync && !tags.no_vote, "never synchronous"),
        on(tags.priority != 0, &format!("priority {}", tags.priority)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_lists_only_nondefault_tags() {
        let same = ServerReport { version: 150_017, installed: 150_017, ..ServerReport::default() };
        assert_eq!(description(&Member::default(), Some(&same), None), "");
        let tags = Tags { zone: "b".into(), delay_s: 3600, no_failover: true, ..Tags::default() };
        let delayed = Member { tags, ..Member::default() };
        assert_eq!(
            description(&delayed, None, Some(&NodeId::new("n2").unwrap())),
            "zone b, delayed by 60 min, streams from n2, never promoted automatically"
        );
    }

    #[test]
    fn note_lists_changes_pending_a_restart() {
        let pending_restart = vec!["max_connections".to_string()];
        let old =
            ServerReport { version: 150_017, installed: 150_019, pending_restart, ..Default::default() };
        let member = Member { maintenance: true, ..Member::default() };
        assert_eq!(
            description(&member, Some(&old), None),
            "under maintenance, PostgreSQL 15.17 running, 15.19 installed, pending restart for max_connections"
        );
    }
}
