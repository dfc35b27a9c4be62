//! Finds rewinds that an earlier release performed without checking for wrong hint bits.

use cluster::election_state::RebuildMethod;
use cluster::{ClusterState, NodeId, Reason};
use documents::diagnostics::UncheckedRewind;

/// From this compatibility level on, every member checks before it is rewound.
const CHECKED_LEVEL: u32 = 6;

/// The first such rewind of `node` as a standby that no re-clone has repaired, as far as the history reaches.
#[must_use]
pub fn unchecked_rewind(state: &ClusterState, node: &NodeId) -> Option<UncheckedRewind> {
    let is_raise = |reason: &Reason| matches!(reason, Reason::Raised { level } if *level >= CHECKED_LEVEL);
    let mut is_checked =
        state.level >= CHECKED_LEVEL && !state.history.iter().any(|event| is_raise(&event.reason));
    // A primary logs its hint bits, so a rewind undoes them.
    let mut was_primary = false;
    let mut found: Option<UncheckedRewind> = None;
    for event in &state.history {
        match &event.reason {
            reason if is_raise(reason) => is_checked = true,
            Reason::TermBegan { old_leader: Some(old), .. } => was_primary = old == node,
            Reason::EpochBegan(_) => was_primary = false,
            Reason::Opened { leader, .. } if leader == node => {
                if let Some(rewind) = &mut found {
                    rewind.was_promoted = true;
                }
            }
            Reason::MemberStateChanged { member, rebuilt: Some(method), .. } if member.node == *node => {
                if *method == RebuildMethod::Clone {
                    // A primary may have passed its wrong rows on to the source of this clone.
                    found.take_if(|rewind| !rewind.was_promoted);
                } else if !is_checked && !was_primary && found.is_none() {
                    found = Some(UncheckedRewind { revision: event.revision, was_promoted: false });
                }
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use cluster::command::Trigger;
    use cluster::state::HistoryEvent;
    use cluster::{Lsn, MemberId, Term, Timeline};

    use super::*;

    fn node() -> NodeId {
        NodeId::new("n2").unwrap()
    }

    fn rebuilt(method: RebuildMethod) -> Reason {
        let member = MemberId::new(node(), 1);
        Reason::MemberStateChanged { member, state: "voter".into(), rebuilt: Some(method) }
    }

    /// Returns `was_promoted` if a rewind is reported.
    fn found(level: u32, reasons: &[&Reason]) -> Option<bool> {
        let mut state = ClusterState { level, ..ClusterState::default() };
        for reason in reasons {
            let reason = (*reason).clone();
            state.history.push_back(HistoryEvent {
                requester: None,
                at_ms: 0,
                revision: 1,
                term: Term(1),
                by: node(),
                reason,
            });
        }
        unchecked_rewind(&state, &node()).map(|rewind| rewind.was_promoted)
    }

    #[test]
    fn rewind_of_a_standby_below_level_6_is_reported_until_a_reclone() {
        let rewound = &rebuilt(RebuildMethod::Rewind);
        let raised = &Reason::Raised { level: 6 };
        let promoted = &Reason::Opened { leader: node(), timeline: Timeline(4), switch_lsn: Lsn(1) };
        let deposed = &Reason::TermBegan {
            trigger: Trigger::Missed { by: [].into(), silent_ms: 500 },
            old_leader: Some(node()),
        };
        assert_eq!(found(5, &[rewound]), Some(false));
        assert_eq!(found(6, &[rewound, raised]), Some(false));
        assert_eq!(found(6, &[rewound, raised, promoted]), Some(true));
        assert_eq!(found(6, &[rewound, raised, &rebuilt(RebuildMethod::Clone)]), None);
        assert_eq!(found(5, &[rewound, promoted, &rebuilt(RebuildMethod::Clone)]), Some(true));
        assert_eq!(found(6, &[raised, rewound]), None);
        assert_eq!(found(6, &[rewound]), None);
        assert_eq!(found(5, &[deposed, rewound]), None);
    }
}
