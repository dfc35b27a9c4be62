//! What a set of runs has reached: rules of `decide`, branches of `apply`, actions,
//! points and kinds of faults.

use cluster::CommandRefusal;

/// The branch of `apply` that gave a refusal: its kind, and its sentence where
/// several branches share a kind.
#[must_use]
pub fn branch(refused: &CommandRefusal) -> String {
    match refused {
        CommandRefusal::NoTrigger(why) => format!("NoTrigger: {why}"),
        CommandRefusal::CandidateUnfit { why, .. } => format!("CandidateUnfit: {why}"),
        CommandRefusal::BadRule { why, .. } => format!("BadRule: {why}"),
        CommandRefusal::NothingToDo(why) => format!("NothingToDo: {why}"),
        CommandRefusal::NoCandidate(why) => format!("NoCandidate: {why}"),
        CommandRefusal::BadSettings(why) => format!("BadSettings: {why}"),
        CommandRefusal::NotRecruited(missing) => format!("NotRecruited: {:?}", missing.what),
        CommandRefusal::WrongPhase { phase, .. } => format!("WrongPhase: {phase:?}"),
        other => {
            let text = format!("{other:?}");
            text.split(['(', ' ', '{']).next().unwrap_or("").to_string()
        }
    }
}
