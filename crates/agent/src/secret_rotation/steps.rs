//! Derives the progress of a password rotation from what the members know.

use std::collections::BTreeMap;

use cluster::NodeId;
use failover::operation::Adoption;

use super::state::{SecretsState, SetDigest};

pub type MemberStates = BTreeMap<NodeId, SecretsState>;

pub fn adoption(all: &MemberStates, set: &SetDigest) -> BTreeMap<NodeId, Adoption> {
    let of = |state: &SecretsState| match state.uses == *set {
        true if state.takes_older() => Adoption::InUse,
        true => Adoption::Exclusive,
        false if state.is_ready_for(set) => Adoption::Accepted,
        false => Adoption::Absent,
    };
    all.iter().map(|(node, state)| (node.clone(), of(state))).collect()
}

/// The digest of the new secrets in an unfinished rotation. If two sets were generated concurrently, one that
/// is already in use wins, because every member has received it. Otherwise the smaller digest wins.
pub fn unfinished(all: &MemberStates) -> Option<SetDigest> {
    let used = all.values().find(|s| s.takes_older()).map(|s| s.uses.clone());
    used.or_else(|| all.values().filter_map(SecretsState::next).min().cloned())
}

#[cfg(test)]
mod tests {
    use cluster::operation::{OperationKind, Rotation, RotationStep};
    use failover::operation::{Next, next};

    use super::*;
    use crate::secret_rotation::state::{KnownSecrets, SecretSet};

    /// The calls that a coordinator has yet to make, based on the states that it last read.
    type TestOperator = Vec<(NodeId, TestCall)>;

    #[derive(Clone)]
    enum TestCall {
        Offer(SecretSet, SecretsState),
        Use(SetDigest),
        Forget(SetDigest),
    }

    struct TestRng(u64);

    impl TestRng {
        fn roll(&mut self, below: usize) -> usize {
            self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(self.0 >> 33).unwrap() % below
        }
    }

    type TestMembers = BTreeMap<NodeId, KnownSecrets>;

    fn look(members: &TestMembers, me: &NodeId) -> Vec<(NodeId, TestCall)> {
        let all: MemberStates = members.iter().map(|(n, k)| (n.clone(), k.to_state())).collect();
        let each = |by: Vec<NodeId>, call: TestCall| by.into_iter().map(|n| (n, call.clone())).collect();
        let Some(print) = unfinished(&all) else {
            return vec![(me.clone(), TestCall::Offer(SecretSet::generate(None).unwrap(), all[me].clone()))];
        };
        // Start at the last step, `Retire`, because `next` goes back to any earlier step that is incomplete.
        let rotation = Rotation {
            kind: OperationKind::PasswordRotation,
            step: RotationStep::Retire,
            needs_confirmation: false,
        };
        match next(rotation, me, &adoption(&all, &print)) {
            Next::Perform(RotationStep::Distribute, to) => {
                let (holder, _) = all.iter().find(|(_, state)| state.is_ready_for(&print)).unwrap();
                let KnownSecrets { used, other } = &members[holder];
                let set = if used.fingerprint() == print { used } else { &other.as_ref().unwrap().set };
                to.into_iter().map(|n| (n.clone(), TestCall::Offer(set.clone(), all[&n].clone()))).collect()
            }
            Next::Perform(RotationStep::Activate, by) => each(by, TestCall::Use(print)),
            Next::Perform(RotationStep::Retire, by) => each(by, TestCall::Forget(print)),
            other => panic!("{other:?}"),
        }
    }

    fn hear(known: &mut KnownSecrets, call: TestCall) -> bool {
        let heard = match call {
            TestCall::Offer(set, seen) => known.offered(set, &seen),
            TestCall::Use(print) => known.using(&print),
            TestCall::Forget(print) => known.forgetting(&print),
        };
        heard.map(|new| *known = new).is_ok()
    }

    /// Two coordinators run concurrently, crash, and act on stale state. All members must always know every
    /// secret set in use, and a single remaining coordinator must complete the rotation.
    #[test]
    fn concurrent_and_interrupted_rotations_lock_no_member_out() {
        let name = |i: usize| NodeId::new(&format!("n{i}")).unwrap();
        let first = SecretSet::generate(None).unwrap();
        for seed in 0..60 {
            let mut rng = TestRng(seed);
            let known = KnownSecrets { used: first.clone(), other: None };
            let mut members: TestMembers = (0..3).map(|i| (name(i), known.clone())).collect();
            let mut operators = [TestOperator::default(), TestOperator::default()];
            for _ in 0..120 {
                let who = rng.roll(2);
                let operator = &mut operators[who];
                if operator.is_empty() || rng.roll(12) == 0 {
                    *operator = look(&members, &name(who));
                    continue;
                }
                let (to, call) = operator.remove(rng.roll(operator.len()));
                if !hear(members.get_mut(&to).unwrap(), call) {
                    operator.clear();
                }
                for used in members.values().map(|k| k.used.fingerprint()) {
                    let knows = |k: &KnownSecrets| {
                        k.used.fingerprint() == used
                            || k.other.as_ref().is_some_and(|o| o.set.fingerprint() == used)
                    };
                    assert!(members.values().all(knows), "seed {seed}: {members:?}");
                }
            }
            assert!(members.values().any(|k| k.used != first), "seed {seed}: no rotation happened");
            let is_settled = |members: &TestMembers| members.values().all(|k| k.other.is_none());
            for _ in 0..10 {
                if !is_settled(&members) {
                    for (to, call) in look(&members, &name(0)) {
                        hear(members.get_mut(&to).unwrap(), call);
                    }
                }
            }
            assert!(is_settled(&members), "seed {seed}: the rotation did not finish: {members:?}");
        }
    }
}
