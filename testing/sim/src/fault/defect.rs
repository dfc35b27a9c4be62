//! Makes a host a poor primary until further notice: `defect n2 logins`, `promotion`, `collation` or `none`.

use super::{Fault, host_at};
use crate::base::server::Defect;
use crate::base::syntax::ScenarioLine;
use crate::world::World;

pub(super) const FAULT: Fault = Fault {
    name: "defect",
    verbs: &["defect"],
    draw: |_, _| None,
    act: |world, line| Some(set(world, line)),
};

fn set(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let at = host_at(world, line, 1)?;
    world.hosts[at].server.defect = match line.word(2) {
        "logins" => Some(Defect::Logins),
        "promotion" => Some(Defect::Promotion),
        "collation" => Some(Defect::Collation),
        "none" => None,
        other => return Err(format!("unknown defect '{other}'")),
    };
    world.observed.may_need_operator = true;
    Ok(())
}
