//! What one node is, at one moment.

use std::sync::Arc;

use cluster::command::{Kind, Member, MemberState};
use cluster::report::{Report, ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{Lsn, MemberId, NodeId};

use super::Desk;
use crate::base::clock;
use crate::base::snapshot::Picture;

pub(super) struct Here {
    pub picture: Arc<Picture>,
    pub report: Option<Report>,
    pub name: NodeId,
}

/// Whether commits wait for this standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waits {
    /// None does.
    Never,
    /// Each waits for some of several, of which it is one: it may lack the last ones.
    Among,
    /// Each waits for it.
    Always,
}

impl Here {
    pub fn of(desk: &Desk) -> Here {
        let picture = desk.shared.picture();
        let report = picture.reports.get(&desk.config.name).map(|(r, _)| r.clone());
        let report = report.map(|r| readable(desk.config.kind, r));
        Here { picture, report, name: desk.config.name.clone() }
    }

    pub fn server(&self) -> Option<&ServerReport> {
        self.report.as_ref().and_then(|r| r.server.as_ref())
    }

    fn state(&self) -> ServerState {
        self.server().map_or(ServerState::Down, |s| s.state)
    }

    pub fn member(&self) -> Option<&Member> {
        self.picture.state.members.get(&self.name)
    }

    /// Whether it takes connections.
    pub fn runs(&self) -> bool {
        self.is_live() && matches!(self.state(), ServerState::Primary | ServerState::Standby)
    }

    /// Leads, takes writes, and may believe it now.
    pub fn is_primary(&self) -> bool {
        let state = &self.picture.state;
        let named = state.is_led_by(&self.name);
        let writable = self.report.as_ref().and_then(|r| r.leading.as_ref()).is_some_and(|l| l.writable);
        // Past the deadline its server is gone, whether we have seen that yet or not.
        let may_run = clock::boot_ms(clock::now()) < self.picture.deadline_ms;
        let granted = self.picture.grants && may_run && self.is_live();
        named && writable && state.ctl.phase == Phase::Open && granted
    }

    /// Whether the agent's loop has turned of late.
    pub fn is_live(&self) -> bool {
        self.picture.is_live()
    }

    /// A standby that readers may be sent to, however old what it shows is: while a leader is
    /// chosen none of them streams, and they serve on.
    pub fn is_replica(&self) -> bool {
        let serves = |m: &Member| m.state == MemberState::Voter && !m.leaving && !m.reinit && !m.maintenance;
        self.is_live() && self.state() == ServerState::Standby && self.member().is_some_and(serves)
    }

    pub fn streams(&self) -> bool {
        self.server().is_some_and(|s| s.streaming.is_some())
    }

    /// Bytes of WAL that the leader has, or while there is none any other, and that it has not replayed, or
    /// (with `received`) not even received; `None` while that can't be told, which is never near enough.
    pub fn lag(&self, received: bool) -> Option<u64> {
        // What a dead leader had last may be nobody's any more.
        let fresh = self.picture.reports.values().filter(|(_, age)| *age < api::status::REPORT_AGE_MS_MAX);
        let fresh: Vec<&Report> = fresh.map(|(r, _)| r).collect();
        let leader = fresh.iter().filter_map(|r| r.leading.as_ref()).map(|l| l.end).max();
        let ends = leader.into_iter().chain(
            fresh.iter().filter(|_| leader.is_none()).filter_map(|r| r.server.as_ref()).map(|s| s.end),
        );
        let own = self.server().map(|s| if received { s.end } else { s.replay })?;
        ends.max().filter(|end| *end > Lsn::ZERO).map(|end| end.bytes_past(own))
    }

    pub fn waits(&self) -> Waits {
        self.waits_for(&self.name)
    }

    /// As the weakest rule in force says.
    pub fn waits_for(&self, node: &NodeId) -> Waits {
        let state = &self.picture.state;
        let id = state.members.get(node).map(|m| MemberId::new(node.clone(), m.incarnation));
        let rule = state.own_rules().map(|r| &r.rule).min_by_key(|r| r.acks());
        let waits = |r: &&cluster::Rule| r.acks() > 0 && id.as_ref().is_some_and(|id| r.names(id));
        match rule.filter(waits) {
            None => Waits::Never,
            Some(r) if r.acks() as usize == r.standbys().len() => Waits::Always,
            Some(_) => Waits::Among,
        }
    }
}

/// A witness that keeps WAL reports as a standby does, and nobody can read from it.
fn readable(kind: Kind, report: Report) -> Report {
    Report { server: report.server.filter(|_| kind == Kind::Data), ..report }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::{ClusterState, Term};

    fn here(name: &str, change: impl FnOnce(&mut Picture, &mut Report)) -> Here {
        let name = NodeId::new(name).unwrap();
        let now_ms = clock::boot_ms(clock::now());
        let mut picture =
            Picture { deadline_ms: now_ms + 60_000, grants: true, turned_ms: now_ms, ..Picture::default() };
        let mut report = Report::first(MemberId::new(name.clone(), 1));
        change(&mut picture, &mut report);
        Here { picture: Arc::new(picture), report: Some(report), name }
    }

    #[test]
    fn no_client_is_sent_to_a_leader_whose_deadline_has_passed() {
        let leader = |deadline: fn(u64) -> u64| {
            here("n1", |picture, report| {
                let mut state = ClusterState::default();
                (state.ctl.phase, state.ctl.leader) = (Phase::Open, Some(report.member.clone()));
                picture.state = Arc::new(state);
                picture.deadline_ms = deadline(picture.turned_ms);
                report.leading = Some(cluster::report::Leading { writable: true, ..Default::default() });
            })
        };
        assert!(leader(|now| now + 60_000).is_primary());
        assert!(!leader(|now| now).is_primary());
    }

    #[test]
    fn readers_are_sent_to_standbys_that_nobody_works_on_and_to_no_witness() {
        let standby = |kind, change: fn(&mut Member)| {
            here("n2", |picture, report| {
                let server = ServerReport { state: ServerState::Standby, ..ServerReport::default() };
                *report = readable(kind, Report { server: Some(server), ..report.clone() });
                let mut member = Member { state: MemberState::Voter, ..Member::default() };
                change(&mut member);
                let mut state = ClusterState::default();
                state.ctl.term = Term(1);
                state.members.insert(report.member.node.clone(), member);
                picture.state = Arc::new(state);
            })
        };
        assert!(standby(Kind::Data, |_| ()).is_replica());
        assert!(!standby(Kind::WalWitness, |_| ()).is_replica());
        assert!(!standby(Kind::Data, |m| m.maintenance = true).is_replica());
        assert!(!standby(Kind::Data, |m| m.state = MemberState::Catchup).is_replica());
    }
}
