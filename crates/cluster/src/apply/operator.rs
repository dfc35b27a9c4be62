//! Applies operator requests for a switchover, a pause or new settings.

use alloc::format;
use alloc::string::ToString;

use super::eligibility::check_eligible;
use super::operation_record::check_conflicts;
use super::operations::has_zones;
use super::{backup, plans};
use crate::command::Command;
use crate::history::reason::Reason;
use crate::member::{Kind, Member, MemberState};
use crate::operation::OperationKind;
use crate::plan::Task;
use crate::policy::{Durability, Settings};
use crate::protocol::election::Phase;
use crate::refused::{CommandRefusal, Result};
use crate::state::{ClusterState, OLD_SETTINGS_MAX, OldSettings, Switchover};
use crate::types::{MemberId, NodeId};

pub(super) fn switchover(
    s: &mut ClusterState,
    c: &Command,
    to: Option<&NodeId>,
    at_ms: Option<u64>,
    grace_ms: Option<u64>,
) -> Result<()> {
    if s.leadership.phase != Phase::Open {
        return Err(CommandRefusal::WrongPhase { term: s.leadership.term, phase: s.leadership.phase });
    }
    check_conflicts(s, OperationKind::Switchover)?;
    match to {
        Some(node) => check_successor(s, node)?,
        None => check_any_successor(s)?,
    }
    s.leadership.target = Some(Switchover { to: to.cloned(), at_ms, asked_ms: c.at_ms, grace_ms });
    s.note(c, Reason::SwitchoverAsked { to: to.cloned(), at_ms });
    Ok(())
}

/// Checks that a switchover target is a synchronous standby. If there are none, any caught-up data member
/// will do, because the switchover itself verifies that the target has all WAL.
fn check_successor(s: &ClusterState, node: &NodeId) -> Result<()> {
    check_eligible(s, node, true)?;
    if s.is_led_by(node) {
        // A rolling restart can restart the primary by a switchover to itself.
        if s.next_restart() == Some(node) {
            return Ok(());
        }
        return Err(CommandRefusal::unfit(node, "it is already the primary"));
    }
    let named = |m: &MemberId| s.newest_rule().is_none_or(|r| r.rule.is_leader_only() || r.rule.names(m));
    match s.member_id(node) {
        Some(id) if named(&id) => Ok(()),
        Some(_) | None => Err(CommandRefusal::unfit(node, "it is not currently a synchronous standby")),
    }
}

fn check_any_successor(s: &ClusterState) -> Result<()> {
    let fit = |n: &NodeId| check_successor(s, n).is_ok() && check_eligible(s, n, false).is_ok();
    if s.members.keys().any(fit) {
        return Ok(());
    }
    let behind = |m: &Member| m.kind == Kind::Data && m.has_membership() && m.state != MemberState::Voter;
    let lone = !s.members.values().any(behind);
    let why = if lone {
        "no other data member is eligible for promotion"
    } else {
        "no other data member has caught up"
    };
    Err(CommandRefusal::NoCandidate(why.into()))
}

/// Records the target that the primary chose for a switchover that was requested without one.
pub(super) fn aim(s: &mut ClusterState, c: &Command, to: &NodeId) -> Result<()> {
    if s.leadership.leader.as_ref().is_none_or(|l| l.node != c.by) || s.leadership.phase != Phase::Open {
        return Err(CommandRefusal::NotLeader(s.leadership.term));
    }
    check_successor(s, to)?;
    match &mut s.leadership.target {
        Some(target) if target.to.is_none() => target.to = Some(to.clone()),
        Some(_) => return Err(CommandRefusal::SwitchoverPlanned),
        None => return Err(CommandRefusal::NoSwitchover),
    }
    s.note(c, Reason::SwitchoverAsked { to: Some(to.clone()), at_ms: None });
    Ok(())
}

pub(super) fn cancel(s: &mut ClusterState, c: &Command, why: &str) -> Result<()> {
    if s.leadership.target.take().is_none() {
        return Err(CommandRefusal::NoSwitchover);
    }
    s.note(c, Reason::SwitchoverCancelled(why.to_string()));
    Ok(())
}

pub(super) fn pause(s: &mut ClusterState, c: &Command, paused: bool) -> Result<()> {
    if s.leadership.paused == paused {
        let why =
            if paused { "automatic failover is already paused" } else { "automatic failover is not paused" };
        return Err(CommandRefusal::NothingToDo(why.into()));
    }
    s.leadership.paused = paused;
    if !paused {
        plans::cancel_scheduled_end(s, &Task::Pause, &Task::Resume);
    }
    s.note(c, if paused { Reason::Paused } else { Reason::Resumed });
    Ok(())
}

pub(super) fn settings(
    s: &mut ClusterState,
    c: &Command,
    settings: &Settings,
    from: Option<u64>,
) -> Result<()> {
    if from.is_some_and(|from| from != s.settings_since) {
        return Err(CommandRefusal::StaleSettings);
    }
    settings.check().map_err(|why| CommandRefusal::BadSettings(why.to_string()))?;
    // An isolated primary computes its lease from the timing settings that it last saw.
    let leased = s.rules.iter().any(|r| r.mode == Durability::Async);
    if leased && settings.timing.async_wait_ms < s.settings.timing.async_wait_ms {
        let why = "timing.async_wait_ms cannot be reduced in async mode, because the primary may hold a \
                   longer lease; set durability=quorum first and wait for it to take effect, or set \
                   failure_detection_ms alone";
        return Err(CommandRefusal::BadSettings(why.to_string()));
    }
    // Read leases issued under the previous timing may also still be running.
    let (new, old) = (&settings.timing, &s.settings.timing);
    if new.grant_ms < old.grant_ms || new.grant_wait_ms < old.grant_wait_ms {
        let why = "timing.grant_ms and timing.grant_wait_ms cannot be reduced, because read leases \
                   issued under the longer values may still be valid";
        return Err(CommandRefusal::BadSettings(why.to_string()));
    }
    // Requiring more acknowledgments than there are standbys would make every standby indispensable.
    let acknowledge =
        |m: &&Member| m.kind.keeps_wal() && m.has_membership() && !m.leaving && m.tags.acknowledges();
    let most = s.members.values().filter(acknowledge).count().saturating_sub(1);
    if settings.acks > s.settings.acks && settings.acks as usize > most {
        let why = format!("acks ({}) exceeds the number of eligible standbys ({most})", settings.acks);
        return Err(CommandRefusal::BadSettings(why));
    }
    if s.settings == *settings {
        return Err(CommandRefusal::NothingToDo("these settings are already stored".into()));
    }
    let what = s.settings.differences(settings);
    while s.old_settings.len() >= OLD_SETTINGS_MAX {
        s.old_settings.pop_front();
    }
    let old = core::mem::replace(&mut s.settings, settings.clone());
    backup::follow_settings(s, c, &old.backup);
    let (since, until_ms, by) = (s.settings_since, c.at_ms, c.by.clone());
    s.old_settings.push_back(OldSettings { since, until_ms, by, settings: old });
    s.settings_since = s.revision;
    let before = s.old_settings.back().is_some_and(|o| o.settings.across_zones);
    if !before && !has_zones(s) {
        let why = "across_zones requires a standby outside the primary's zone; \
                   assign zones with 'tanist member set NODE --zone ZONE'";
        return Err(CommandRefusal::BadSettings(why.to_string()));
    }
    s.note(c, Reason::SettingsChanged { what });
    Ok(())
}
