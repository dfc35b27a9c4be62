//! I13 Resolve: resolving an in-doubt commit by its transaction ID gives the true outcome
//! (docs/internals/protocol.md, sections 5 and 6).
//!
//! The commit is lost if its timeline is not in the surviving history, or if its ID is at least the first ID
//! of the next surviving term. Otherwise `pg_xact_status` decides.

use std::collections::BTreeSet;

use route::routes::{CommitResolution, LocalStatus, commit_resolution, routes};

use crate::base::wal::{Record, Wal};
use crate::state::client::WriteOutcome;
use crate::state::history::ObservedEvent;
use crate::world::World;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::Ended = event else { return None };
    let at = *world.host_indexes.get(&world.truth.leadership.leader.as_ref()?.node)?;
    let wal = &world.hosts[at].server.wal;
    let by_xid: Vec<u32> = wal.records.iter().filter_map(Record::begins).collect();
    let committed: BTreeSet<u32> = wal.records.iter().filter_map(Record::commits).collect();
    let by_xid: Vec<bool> = by_xid.into_iter().map(|w| committed.contains(&w)).collect();
    world.writes.iter().enumerate().find_map(|(n, w)| {
        let asked = w.outcome == WriteOutcome::Ambiguous && w.on.is_some();
        let verdict = if asked { verdict(world, wal, w.ran_in, w.xid, &by_xid)? } else { return None };
        let kept = wal.records.get(w.place.0 - 1).is_some_and(|r| r.id == w.place.1);
        (verdict != kept).then(|| {
            let word = |yes| if yes { "committed" } else { "lost" };
            format!(
                "w{n} with transaction id {} would be called {}, and is {}",
                w.xid,
                word(verdict),
                word(kept)
            )
        })
    })
}

/// Whether the write would be resolved as committed, or `None` if the outcome is unknown (08007).
fn verdict(world: &World, wal: &Wal, ran_in: cluster::Term, xid: u64, by_xid: &[bool]) -> Option<bool> {
    let is_before_adoption = world.truth.elections.iter().any(|e| e.adopts_parent && ran_in < e.term);
    if is_before_adoption || world.truth.epoch().is_some_and(|epoch| ran_in < epoch.term) {
        // The elections do not account for the history since, so check the answer that a proxy would give.
        let told = routes(&world.truth, &Default::default(), &world.hosts[0].name, LocalStatus::default());
        return match commit_resolution(&told.openings, ran_in.0, xid) {
            CommitResolution::NotCommitted => Some(false),
            CommitResolution::AskXactStatus => wal.status(xid),
            CommitResolution::Unknown => None,
        };
    }
    let lineage = &wal.lineage;
    let own = world.truth.elections.iter().find(|e| e.term == ran_in)?;
    if !lineage.contains(own.tli) {
        return Some(false);
    }
    let mut later = world.truth.elections.iter().filter(|e| e.term > ran_in && lineage.contains(e.tli));
    let status = usize::try_from(xid - 3).ok().and_then(|i| by_xid.get(i)).copied().unwrap_or(false);
    match later.next() {
        None => Some(status),
        Some(h) => {
            let first = h.opened.as_ref()?.next_xid;
            if first == 0 { None } else { Some(xid < first && status) }
        }
    }
}
