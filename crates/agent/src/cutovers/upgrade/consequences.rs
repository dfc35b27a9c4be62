//! Judges what a major upgrade would do to a cluster's databases and to those that replicate them.

use std::collections::BTreeMap;

use api::upgrade::{ExtensionUpdate, UpgradeBody};
use cluster::CodedError;
use cluster::epoch::UpgradePlan;
use cluster::postgres_version::{NEWEST_MAJOR, VersionFeatures};
use postgres::consumers::CONFIRMATION_LIMIT;
use postgres::upgrade_check::Survey;

use crate::base::snapshot::Snapshot;
use crate::cutovers::names::list;

pub(super) fn check_versions(from: u32, to: u32) -> Result<(), CodedError> {
    let why = if to < from {
        format!(
            "the cluster runs PostgreSQL {from}, and cannot be downgraded to {to}. Specify a higher version"
        )
    } else if to > NEWEST_MAJOR {
        format!(
            "PostgreSQL {to} is not supported. Specify a version up to {NEWEST_MAJOR}, or upgrade Tanist first"
        )
    } else {
        return Ok(());
    };
    Err(CodedError::new("TAN1120", why))
}

pub(super) fn refusals(survey: &Survey, from: u32, request: &UpgradeBody) -> Vec<CodedError> {
    let is_kept = VersionFeatures::nearest(from).upgrade_keeps_replication;
    let all = [
        list(&survey.idle_logical_slots).filter(|_| is_kept).map(|names| {
            format!("TAN1126: the logical replication slots {names} are inactive. Start their consumers, or drop them")
        }),
        list(&survey.logical_slots).filter(|_| !is_kept && !request.drop_slots).map(|names| {
            format!("TAN1126: the logical replication slots {names} would be lost. Drop them, or use --drop-slots")
        }),
        list(&survey.subscriptions).filter(|_| !is_kept).map(|names| {
            format!(
                "TAN1123: the subscriptions {names} would lose their position. Drop them, and create them again \
                 after the upgrade"
            )
        }),
        list(&survey.link_roles).filter(|_| !request.detach_standby_clusters).map(|names| {
            format!(
                "TAN1135: the standby clusters that log in as {names} cannot follow an upgrade. Use \
                 --detach-standby-clusters, and create them again afterward"
            )
        }),
        list(&survey.prepared_transactions).map(|names| {
            format!("TAN1127: the prepared transactions {names} would make pg_upgrade fail. Commit them or roll them back")
        }),
    ];
    all.into_iter().flatten().map(CodedError::of).collect()
}

pub(super) fn slow_consumers(slots: &[String]) -> Option<CodedError> {
    let why = format!(
        "the consumers of the logical slots {} did not confirm a commit within {CONFIRMATION_LIMIT:?}, and the \
         shutdown would wait for them. Let them catch up and confirm every second, or drop the slots",
        list(slots)?
    );
    Some(CodedError::new("TAN1126", why))
}

pub(super) fn warnings(survey: &Survey, plan: &UpgradePlan, snapshot: &Snapshot) -> Vec<String> {
    let [old, new] = [plan.from, plan.to].map(VersionFeatures::nearest);
    let members = snapshot.state.members.iter().filter(|(_, member)| member.is_data_member());
    let behind = members.filter(|(node, member)| {
        let server = snapshot.forecast_input().alive(node).and_then(|report| report.server.as_ref());
        let streams = server.is_some_and(|server| server.streaming.is_some() && !server.replay_paused);
        !(snapshot.state.is_led_by(node) || streams && member.is_data_voter() && member.tags.delay_s == 0)
    });
    let reindexed =
        survey.databases.iter().filter(|database| !database.uses_libc).map(|database| &database.name);
    let all = [
        list(behind.map(|(node, _)| node))
            .map(|names| format!("{names} will be re-cloned, unless caught up when the primary stops")),
        list(
            survey
                .logical_slots
                .iter()
                .filter(|_| !old.upgrade_keeps_replication)
                .chain(&survey.other_physical_slots),
        )
        .map(|names| format!("the replication slots {names} will be lost")),
        list(&survey.logical_slots).filter(|_| old.upgrade_keeps_replication).map(|names| {
            format!(
                "until the standbys have synchronized the logical slots {names} again, a failover loses them"
            )
        }),
        list(&survey.link_roles)
            .map(|names| format!("the standby clusters that log in as {names} will stop following")),
        (survey.archives && !snapshot.state.settings.backup.is_enabled()).then(|| {
            "your WAL archive will receive the WAL of a new database system: change its location or run \
             'pgbackrest stanza-upgrade' afterward, and take a base backup"
                .to_string()
        }),
        (!new.upgrade_keeps_statistics).then(|| {
            format!(
                "PostgreSQL {} starts without statistics, so queries may be slow until they are collected",
                plan.to
            )
        }),
        list(reindexed).filter(|_| old.text_search_uses_provider != new.text_search_uses_provider).map(
            |names| format!("rebuild the text search and pg_trgm indexes in the databases {names} afterward"),
        ),
    ];
    let sets_locks = snapshot.state.settings.parameters.contains_key("max_locks_per_transaction");
    all.into_iter().flatten().chain(setting_warnings(survey, old, new, sets_locks)).collect()
}

fn setting_warnings(
    survey: &Survey,
    old: &VersionFeatures,
    new: &VersionFeatures,
    sets_locks: bool,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let major = new.major;
    if survey.commit_timestamps {
        warnings.push("the commit timestamps of earlier transactions will be lost".to_string());
    }
    let factor = new.locks_per_transaction / old.locks_per_transaction;
    if factor > 1 && (sets_locks || survey.locks_per_transaction != old.locks_per_transaction) {
        let needed = survey.locks_per_transaction.saturating_mul(factor);
        warnings.push(format!(
            "PostgreSQL {major} needs max_locks_per_transaction = {needed} to hold as many locks as now"
        ));
    }
    if old.jit_by_default && !new.jit_by_default && !survey.sets_jit {
        warnings
            .push(format!("PostgreSQL {major} disables JIT compilation by default: set jit = on to keep it"));
    }
    warnings
}

/// The installed extensions whose version differs from that in `default_versions`.
pub(super) fn extension_updates(
    survey: &Survey,
    default_versions: &BTreeMap<String, String>,
) -> Vec<ExtensionUpdate> {
    let all = survey
        .databases
        .iter()
        .flat_map(|database| database.extensions.iter().map(move |it| (&database.name, it)));
    all.filter_map(|(database, (name, installed))| {
        let available = default_versions.get(name).filter(|available| *available != installed)?.clone();
        Some(ExtensionUpdate {
            database: database.clone(),
            name: name.clone(),
            installed: installed.clone(),
            available,
        })
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use itertools::Itertools as _;

    use super::*;

    #[test]
    fn changed_defaults_cause_warnings_only_where_they_matter() {
        let said = |survey: &Survey, to, sets_locks| {
            setting_warnings(survey, VersionFeatures::nearest(17), VersionFeatures::nearest(to), sets_locks)
                .join("; ")
        };
        let plain = Survey { locks_per_transaction: 64, sets_jit: true, ..Survey::default() };
        assert_eq!(said(&plain, 19, false), "");
        assert!(said(&plain, 19, true).contains("= 128"));
        let tuned = Survey { locks_per_transaction: 256, commit_timestamps: true, ..Survey::default() };
        assert_eq!(said(&tuned, 18, true), "the commit timestamps of earlier transactions will be lost");
        assert!(said(&tuned, 19, false).contains("= 512") && said(&tuned, 19, false).contains("jit = on"));
    }

    #[test]
    fn each_flag_lifts_only_its_own_refusal() {
        let one = || vec!["x".to_string()];
        let survey = Survey {
            logical_slots: one(),
            idle_logical_slots: one(),
            subscriptions: one(),
            link_roles: one(),
            prepared_transactions: one(),
            ..Survey::default()
        };
        let codes = |from, drop_slots, detach_standby_clusters| {
            let request = UpgradeBody { drop_slots, detach_standby_clusters, ..UpgradeBody::default() };
            refusals(&survey, from, &request).iter().filter_map(CodedError::code).join(" ")
        };
        assert_eq!(codes(16, true, false), "TAN1123 TAN1135 TAN1127");
        assert_eq!(codes(16, false, true), "TAN1126 TAN1123 TAN1127");
        assert_eq!(codes(17, true, true), "TAN1126 TAN1127");
        assert_eq!(refusals(&Survey::default(), 16, &UpgradeBody::default()), []);
    }
}
