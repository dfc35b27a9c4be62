//! Plans a restore in place, and says what it would discard.

use std::time::Duration;

use api::backups::RestoreBody;
use backup::{Pgbackrest, Scope};
use cluster::epoch::{Epoch, RestorePlan};
use cluster::{ClusterState, Lineage, Timeline};
use failover::backup::{
    Catalog, PlanError, SearchScope, Target, Timestamp, UNDO_HOURS, abandoned_by, last_restore,
};
use postgres::cutover::Workspace;
use postgres::roles::LINKS;
use postgres::sql::{ANSWER_LIMIT, SqlConnection};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::epoch::check_tablespaces;
use super::service::{BackupError, BackupResult, BackupService, primary_lineage};
use crate::base::clock;

/// A longer search for a restore point is left to the operation, because the request would time out.
const SEARCH_LIMIT: Duration = Duration::from_secs(20);
const PAUSES: &str = "The restore pauses at the target, and none of this happens until it is resumed.";
const SEARCH_DEFERRED: &str = "The restore first searches the archived WAL, and changes nothing unless it \
    finds the restore point exactly once. A later --backup shortens the search.";

#[derive(Serialize, Deserialize)]
pub struct RestoreProposal {
    pub plan: RestorePlan,
    /// The size of the restored backup.
    pub bytes: u64,
    /// What the operator must know before confirming, in sentences.
    pub notices: Vec<String>,
}

/// Parses a restore target, in which a time zone may have a name such as `Europe/Berlin`.
pub fn parse_target(target: &str) -> Result<Target, PlanError> {
    let zoned =
        target.trim().rsplit_once(' ').filter(|(_, zone)| zone.contains('/')).and_then(|(time, zone)| {
            Some(jiff::tz::TimeZone::get(zone).ok()?.to_ambiguous_timestamp(time.parse().ok()?))
        });
    let Some(zoned) = zoned else { return target.parse() };
    let ambiguous =
        |_| PlanError::AmbiguousTimeZone(target.into(), "an offset, because the clocks changed at that time");
    zoned.unambiguous().map_err(ambiguous)?.to_string().parse()
}

/// Archives the current WAL first, so that the restore depends only on the repository.
pub(super) async fn propose(
    service: &BackupService,
    pgbackrest: Pgbackrest,
    body: &RestoreBody,
) -> BackupResult<RestoreProposal> {
    let (state, timeline) = (service.store.state(), body.timeline.map(Timeline));
    let target = body.to.as_deref().map_or(Ok(Target::Latest), parse_target)?;
    let abandoned = match body.to {
        Some(_) => abandoned_by(&state, &target, timeline, clock::unix_ms())?,
        None => Some(last_restore(&state.epochs)?),
    };
    let marker = service.archive_now().await?;
    let current = primary_lineage(&service.shared.snapshot()).filter(|own| own.timeline == marker.timeline);
    let current = current.ok_or(BackupError::Incomplete("the primary has changed"))?;
    let mut catalog = pgbackrest.catalog(Scope::All).await?;
    let mut settled = catalog.clone();
    settled.ignore_pending(&current, marker.lsn);
    let coverage = settled.coverage(&current);
    let history = chosen_history(&catalog, &current, timeline, abandoned)?;
    catalog.adopt_history(&history, &state.epochs);
    // The current history has just received a commit, which follows any valid target time.
    if matches!(target, Target::Time(_)) && (history != coverage.lineage || !coverage.gaps.is_empty()) {
        pgbackrest.find_commits(&mut catalog, &history, &service.local.site().programs).await?;
    }
    let mut found = match catalog.plan(&history, &target, body.backup.as_deref()) {
        Err(PlanError::TooLate(_)) if abandoned.is_some() && matches!(target, Target::Time(_)) => {
            catalog.plan(&history, &Target::Latest, body.backup.as_deref())?
        }
        Err(PlanError::NoSuchBackup(label)) if pgbackrest.has_backup(&label).await? => {
            return Err(BackupError::EarlierVersion(label));
        }
        planned => planned?,
    };
    if let Some(why) = coverage.broken_chain().or(state.backups.broken_chain.clone()) {
        return Err(BackupError::NoUndo(why));
    }
    let newest = coverage.complete().next_back().unwrap_or(&found.backup);
    check_tablespaces(&service.local, &pgbackrest, &newest.label).await?;
    let mut notices = consequences(&state, &found.target, abandoned, marker.timeline);
    let mut needs_search = false;
    if let Target::Name(name) = &target {
        if history == coverage.lineage {
            catalog.ignore_pending(&history, marker.lsn);
        }
        let scope = SearchScope::of(body.backup.as_deref(), body.timeline);
        let search = pgbackrest.plan_restore_point(&catalog, &history, name, scope, &drop);
        if let Ok(searched) = timeout(SEARCH_LIMIT, search).await {
            found.backup = searched?.backup;
        } else {
            needs_search = scope == SearchScope::Everything;
            notices.push(SEARCH_DEFERRED.into());
        }
    }
    notices.extend(affected_objects(service).await?);
    if body.pause {
        notices.push(PAUSES.into());
    }
    let plan = RestorePlan {
        target: as_argument(&found.target),
        history,
        backup: found.backup.label,
        keeps_superuser_password: service.local.roles.superuser().await?.ours,
        pause: body.pause,
        needs_search,
    };
    Ok(RestoreProposal { plan, bytes: found.backup.database_bytes, notices })
}

fn chosen_history(
    catalog: &Catalog,
    current: &Lineage,
    timeline: Option<Timeline>,
    abandoned: Option<&Epoch>,
) -> BackupResult<Lineage> {
    let history = match (abandoned, timeline) {
        (Some(epoch), _) => epoch.previous.lineage.clone(),
        (None, Some(id)) if id != current.timeline => catalog.lineage(Some(id)),
        (None, _) => current.clone(),
    };
    if history.ancestors.is_empty() || history.timeline > current.timeline {
        return Err(PlanError::NoSuchTimeline(history.timeline).into());
    }
    Ok(history)
}

/// Why a database of `bytes` does not fit beside this member's data, if it does not.
pub(super) fn lack_of_room(service: &BackupService, bytes: u64) -> Option<String> {
    let site = service.local.site();
    let why = backup::require_room_beside(&site.dir.pgdata(), bytes).err()?;
    let has_old = Workspace::all(&site.dir, site.run_as).iter().any(Workspace::is_installed);
    let hint = "; 'tanist restore --remove-old' deletes replaced files, which an undo does not need";
    Some(format!("{why}{}", if has_old { hint } else { "" }))
}

fn as_argument(target: &Target) -> String {
    if let Target::Name(name) = target { format!("name:{name}") } else { target.to_string() }
}

fn consequences(
    state: &ClusterState,
    target: &Target,
    abandoned: Option<&Epoch>,
    current: Timeline,
) -> Vec<String> {
    let restore = abandoned.map(|epoch| format!("since the restore at {}", Timestamp::from_ms(epoch.at_ms)));
    let when = match (target, restore) {
        (Target::Latest, Some(restore)) => restore,
        (_, Some(restore)) => format!("after the target or {restore}"),
        (_, None) => "after the target".into(),
    };
    let mut notices = vec![
        format!(
            "All transactions committed {when} are discarded in every database of cluster '{}', including those \
             committed while the restore runs.",
            state.cluster
        ),
        "Clients are disconnected, and unlogged tables are emptied.".into(),
        "Sequences repeat the values that they have issued since the target.".into(),
        "Roles and privileges are restored too: old passwords and dropped roles return.".into(),
        format!(
            "The discarded history is archived as timeline {current}, and the restore goes ahead only if its WAL passes \
             verification. 'tanist restore --undo' then returns to it for at least {UNDO_HOURS} hours."
        ),
    ];
    if let (Target::Time(_), Some(epoch)) = (target, abandoned) {
        notices.push(format!(
            "Timeline {} includes commits that an earlier restore discarded. For the state without them, add \
             --timeline {current}.",
            epoch.previous.lineage.timeline
        ));
    }
    notices
}

/// Names the objects that need the operator's attention.
async fn affected_objects(service: &BackupService) -> BackupResult<Vec<String>> {
    let sql = SqlConnection::connect(&service.local.site().dir, service.local.pg.config().port).await?;
    let query = format!(
        "SELECT format(notice, string_agg(name, ', ' ORDER BY name)) FROM ( \
           SELECT 'These logical slots are dropped: %s. Their subscribers keep the discarded changes, and must be \
             initialized again.', slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' UNION ALL \
           SELECT 'These subscriptions are disabled: %s. Their publishers do not send the discarded changes again.', \
             subname::text FROM pg_subscription UNION ALL \
           SELECT 'These roles of standby clusters are dropped: %s. Those clusters keep the discarded changes, and \
             must be created again.', rolname::text FROM pg_roles WHERE starts_with(rolname, '{LINKS}_') \
         ) AS objects (notice, name) GROUP BY notice ORDER BY notice"
    );
    Ok(sql.column_within("list its slots and subscriptions", &query, ANSWER_LIMIT).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_target_accepts_a_time_zone_name_unless_the_time_is_ambiguous() {
        let expected = Timestamp::parse("2026-07-01T12:30:00.5Z").unwrap();
        assert_eq!(parse_target("2026-07-01 14:30:00.5 Europe/Berlin"), Ok(Target::Time(expected)));
        assert!(parse_target("2026-10-25 02:30 Europe/Berlin").is_err());
    }
}
