//! Restricts the parameters of single members to current data members.

use alloc::format;

use crate::command::{Kind, MemberState};
use crate::policy::Settings;
use crate::refused::CommandRefusal;
use crate::state::ClusterState;

/// Returns the settings to store. A removal completes in the background, so a client may have read `asked` just
/// before. The parameters of a removed member are therefore ignored, unless they are the only change.
pub(super) fn admit(s: &ClusterState, asked: &Settings) -> Result<Settings, CommandRefusal> {
    let (mut settings, mut removed) = (asked.clone(), None);
    for node in asked.member_parameters.keys() {
        let member = s.members.get(node).ok_or_else(|| CommandRefusal::NoSuchNode(node.clone()))?;
        if member.state == MemberState::Removed {
            settings.member_parameters.remove(node);
            removed = Some(node);
        } else if member.kind != Kind::Data {
            return Err(CommandRefusal::BadSettings(format!(
                "{node} is a witness and has no PostgreSQL parameters"
            )));
        }
    }
    match removed {
        Some(node) if settings == s.settings => Err(CommandRefusal::NoSuchNode(node.clone())),
        _ => Ok(settings),
    }
}

/// Drops the parameters of removed members. Earlier revisions lose them too, so that they can still be restored,
/// and do not affect a new member with the same name.
pub(super) fn drop_removed(s: &mut ClusterState) {
    for settings in s.old_settings.iter_mut().map(|old| &mut old.settings).chain([&mut s.settings]) {
        settings
            .member_parameters
            .retain(|node, _| s.members.get(node).is_some_and(|m| m.state != MemberState::Removed));
    }
}
