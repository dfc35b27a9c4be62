//! Faults between any two lines of an action or a change: `when promote:6 n2 kill n2`.
//!
//! A point is a step of an action that is about to be done, or a kind of command
//! that was just agreed. What is armed there is done once, at the first that comes.

use super::World;
use crate::base::network::HostIndex;
use crate::base::syntax::ScenarioLine;

/// A moment in the life of an action or of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InjectionPoint {
    /// The kind of action or of command.
    pub what: &'static str,
    /// Which step is about to be done; 0 for a command.
    pub step: u8,
}

/// A fault that waits for a point.
#[derive(Clone, Debug)]
pub struct ArmedFault {
    /// For which, as text.
    pub point: String,
    /// On whose host; nobody's in particular if `None`.
    pub on: Option<HostIndex>,
    /// What is done then; the word `it` stands for the host at which it happened.
    pub line: ScenarioLine,
    /// Injects the fault that `line` describes.
    pub inject: fn(&mut World, &ScenarioLine) -> Result<(), String>,
}

/// Something has come to a point.
pub(crate) fn reach(world: &mut World, point: InjectionPoint, at: HostIndex) {
    let text =
        if point.step == 0 { point.what.to_string() } else { format!("{}:{}", point.what, point.step) };
    let due = |a: &ArmedFault| a.point == text && a.on.is_none_or(|on| on == at);
    while let Some(found) = world.armed.iter().position(due) {
        let armed = world.armed.remove(found);
        let name = world.hosts[at].name.to_string();
        let mut line = armed.line;
        for word in line.words.iter_mut().filter(|w| *w == "it") {
            word.clone_from(&name);
        }
        world.mark(&format!("point: {text}"));
        // What can't be done now is not done.
        let _ = (armed.inject)(world, &line);
    }
}
