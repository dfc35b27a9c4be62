//! Conflicts, cancellation and the listing of cluster-wide operations.

mod common;

use cluster::command::Change;
use cluster::operation::OperationKind::{self, CaRotation, PasswordRotation, Switchover};
use cluster::operation::{OPERATION_LEVEL, OperationChange, Outcome, RotationStep, Update};
use common::{ask, code, must, three};

fn start(kind: OperationKind) -> Change {
    Change::Operation(kind, OperationChange::Start { fingerprint: "ab".into(), needs_confirmation: false })
}

#[test]
fn rotation_blocks_conflicting_rotations_and_can_be_canceled_only_before_activation() {
    assert_eq!(code(ask(&three(), "n1", start(CaRotation))), "TAN0130");
    let state =
        must(&must(&three(), "n1", Change::Raise { level: OPERATION_LEVEL }), "n1", start(CaRotation));
    for kind in [CaRotation, PasswordRotation] {
        assert_eq!(code(ask(&state, "n2", start(kind))), "TAN0132");
    }
    let cancel = || Change::Operation(CaRotation, OperationChange::Cancel);
    let activate = || {
        Change::Operation(
            CaRotation,
            OperationChange::Update {
                step_revision: state.revision,
                update: Update::Advance(RotationStep::Activate),
            },
        )
    };
    assert_eq!(code(ask(&must(&state, "n2", cancel()), "n1", activate())), "TAN0122");
    assert_eq!(code(ask(&must(&state, "n1", activate()), "n2", cancel())), "TAN0133");
}

#[test]
fn a_switchover_is_listed_while_it_runs_and_after_it_is_canceled() {
    assert_eq!(three().progress(Switchover), None);
    let state = must(&three(), "n1", Change::Switchover { to: None, at_ms: None, grace_ms: None });
    assert!(state.progress(Switchover).is_some_and(|it| it.step.is_some() && it.outcome.is_none()));
    let progress =
        must(&state, "n1", Change::CancelSwitchover { why: "lag".into() }).progress(Switchover).unwrap();
    assert_eq!(
        (progress.step, progress.outcome, progress.error),
        (None, Some(Outcome::Canceled), Some("lag".into()))
    );
}
