//! Judges what a major upgrade would do to a cluster's databases and to those that replicate them.

use std::collections::BTreeMap;

use api::upgrade::{ExtensionUpdate, UpgradeBody};
use cluster::CodedError;
use cluster::epoch::UpgradePlan;
use postgres::consumers::CONFIRMATION_LIMIT;
use postgres::upgrade_check::Survey;
use postgres::upgrade_check::statistics::KEEPS_STATISTICS_SINCE;
use postgres::version::TABLE;

use crate::base::snapshot::Snapshot;
use crate::cutovers::names::list;

/// The first version from which `pg_upgrade` carries over logical slots and the state of subscriptions.
const KEEPS_REPLICATION_SINCE: u32 = 17;
/// The first version whose text search uses the collation provider of the database instead of libc.
const TEXT_SEARCH_CHANGED_IN: u32 = 18;

pub(super) fn check_versions(from: u32, to: u32) -> Result<(), CodedError> {
    let newest = TABLE[TABLE.len() - 1].major;
    let why = if to < from {
        format!(
            "the cluster runs PostgreSQL {from}, and cannot be downgraded to {to}. Specify a higher version"
        )
    } else if to > newest {
        format!("PostgreSQL {to} is not supported. Specify a version up to {newest}, or upgrade Tanist first")
    } else {
        return Ok(());
    };
    Err(CodedError::new("TAN1120", why))
}

pub(super) fn refusals(survey: &Survey, from: u32, request: &UpgradeBody) -> Vec<CodedError> {
    let is_kept = from >= KEEPS_REPLICATION_SINCE;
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
                .filter(|_| plan.from < KEEPS_REPLICATION_SINCE)
                .chain(&survey.other_physical_slots),
        )
        .map(|names| format!("the replication slots {names} will be lost")),
        list(&survey.logical_slots).filter(|_| plan.from >= KEEPS_REPLICATION_SINCE).map(|names| {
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
        (plan.to < KEEPS_STATISTICS_SINCE).then(|| {
            format!(
                "PostgreSQL {} starts without statistics, so queries may be slow until they are collected",
                plan.to
            )
        }),
        list(reindexed).filter(|_| (plan.from + 1..=plan.to).contains(&TEXT_SEARCH_CHANGED_IN)).map(
            |names| format!("rebuild the text search and pg_trgm indexes in the databases {names} afterward"),
        ),
    ];
    all.into_iter().flatten().collect()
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
