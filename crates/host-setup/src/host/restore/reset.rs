//! Removes what ties a restored database to its source: scheduled jobs, paths and archiving.
//!
//! Replication slots need no step, because pgBackRest does not back them up.

use std::path::Path;
use std::time::Duration;

use backup::Recovery;
use cluster::Settings;
use os::{RunAs, durable};
use postgres::Result;
use postgres::config::copied::CopiedSettings;
use postgres::config::parameters;
use postgres::layout::{MAIN_CONF, TRIGGER_FILE, UPSTREAM_CONF};
use postgres::sql::SqlConnection;

/// The time limit for a reset query. It is long, because the commit competes with the first checkpoint after
/// recovery.
const RESET_LIMIT: Duration = Duration::from_secs(600);

/// The parameters that stop pg_partman and TimescaleDB from running jobs, but still allow the jobs to be
/// edited.
const NO_JOBS: [(&str, &str); 2] =
    [("pg_partman_bgw.dbname", ""), ("timescaledb.max_background_workers", "0")];

async fn column(sql: &SqlConnection, what: &'static str, query: &str) -> Result<Vec<String>> {
    sql.column_within(what, query, RESET_LIMIT).await
}

/// Deactivates pg_cron's jobs with SQL, because no parameter disables them in every pg_cron version. Returns
/// notices for the operator.
pub(super) async fn deactivate_cron_jobs(
    server: &Recovery,
    sql: &SqlConnection,
) -> backup::Result<Vec<String>> {
    const DATABASES: &str = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
    const INSTALLED: &str = "SELECT 1 FROM pg_extension WHERE extname = 'pg_cron'";
    // Skip the trigger on `cron.job`. It needs the pg_cron library, which this server may not have loaded.
    const DEACTIVATE: &str = "SET session_replication_role = replica; \
        WITH jobs AS (UPDATE cron.job SET active = false WHERE active RETURNING jobid) \
        SELECT format('These pg_cron jobs in database %I are now inactive: %s. Check their nodename and nodeport \
        before you activate them.', current_database(), string_agg(jobid::text, ', ')) FROM jobs HAVING count(*) > 0";
    let mut notices = Vec::new();
    for database in column(sql, "list the databases", DATABASES).await? {
        let sql = server.connect(&database).await?;
        if !column(&sql, "list the extensions", INSTALLED).await?.is_empty() {
            notices.extend(column(&sql, "deactivate the jobs of pg_cron", DEACTIVATE).await?);
        }
    }
    Ok(notices)
}

/// Removes the source's paths, archiving and replication settings from the stopped server's configuration,
/// except in files that the agent regenerates. Returns notices for the operator. Safe to call again.
pub(super) fn files(pgdata: &Path, owner: RunAs, disable_jobs: bool) -> Result<Vec<String>> {
    let mut notices = Vec::new();
    for file in ["postgresql.conf", "postgresql.auto.conf"] {
        let mut kept = String::new();
        for line in durable::text_if_exists(&pgdata.join(file))?.lines() {
            let name = line
                .trim_start()
                .split([' ', '\t', '=', '\''])
                .next()
                .unwrap_or_default()
                .to_ascii_lowercase();
            if disable_jobs && NO_JOBS.iter().any(|(own, _)| *own == name) {
                continue;
            }
            // This also drops include directives, which `is_owned` matches. An included file may be missing
            // on this host or may enable archiving.
            if !parameters::is_owned(&name) && !parameters::is_member_only(&name) {
                kept.extend([line, "\n"]);
            } else if name.starts_with("archive")
                || (name.starts_with("include") && !line.contains(MAIN_CONF))
            {
                notices.push(format!("Removed {name} from {file}."));
            }
        }
        durable::replace(&pgdata.join(file), kept.as_bytes(), owner)?;
    }
    for file in [UPSTREAM_CONF, TRIGGER_FILE] {
        durable::remove(&pgdata.join(file))?;
    }
    if !pgdata.join(MAIN_CONF).exists() {
        notices.push(
            "The backup is not of a Tanist member, so its pg_hba.conf is not carried over, and every role with a \
             password can log in. Add rules with 'tanist settings hba'."
                .into(),
        );
    }
    notices.extend(describe(&settings(pgdata, false)?, disable_jobs));
    Ok(notices)
}

/// Notices about the restored settings. Settings are not in the WAL, so changes between the backup and the
/// target are lost.
fn describe(settings: &Settings, disable_jobs: bool) -> Vec<String> {
    let rules = ["the rules of pg_hba.conf and pg_ident.conf"];
    let sizes = [("memory_mb", settings.memory_mb), ("wal_volume_mb", settings.wal_volume_mb)];
    let sizes = sizes.into_iter().filter_map(|(name, mb)| (mb > 0).then_some(name));
    let names: Vec<&str> = settings.parameters.keys().map(String::as_str).chain(sizes).chain(rules).collect();
    let mut notices = vec![format!(
        "These settings are as of the backup, not the target: {}. All others, such as durability and the proxy \
         settings, have their defaults.",
        names.join(", ")
    )];
    if let Some(libraries) = settings.parameters.get("shared_preload_libraries").filter(|all| !all.is_empty())
    {
        let jobs = if disable_jobs {
            ""
        } else {
            " Any jobs that they schedule will run; --disable-jobs prevents that."
        };
        notices.push(format!("Every data member needs these libraries: {libraries}.{jobs}"));
        if libraries.contains("pg_cron") && !disable_jobs {
            notices.push(
                "Unless cron.use_background_workers is on, each pg_cron job connects to its nodename and nodeport, \
                 which may still lead to the source cluster."
                    .into(),
            );
        }
    }
    if disable_jobs {
        let names = NO_JOBS.map(|(name, _)| name).join(", ");
        notices.push(format!(
            "The jobs of pg_partman and TimescaleDB are disabled. To enable them, change these settings and restart: {names}."
        ));
    }
    notices
}

/// The source's PostgreSQL parameters and authentication rules at the time of the backup. The returned
/// settings have backups disabled.
pub(super) fn settings(pgdata: &Path, disable_jobs: bool) -> Result<Settings> {
    let CopiedSettings { mut parameters, hba, ident, sizing, .. } =
        CopiedSettings::read(pgdata)?.unwrap_or_default();
    if disable_jobs {
        parameters.extend(NO_JOBS.map(|(name, value)| (name.into(), value.into())));
    }
    let cluster::policy::Sizing { memory_mb, wal_volume_mb } = sizing;
    Ok(Settings { parameters, hba, ident, memory_mb, wal_volume_mb, ..Settings::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_removes_archive_settings_and_source_paths_from_the_config_files() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["postgresql.conf", "postgresql.auto.conf"].map(|file| dir.path().join(file));
        let text = "work_mem = '8MB'\n Archive_Command='push hush'\narchive_mode on\ninclude_dir 'd'\ndata_directory = '/live'\n";
        for path in &paths {
            std::fs::write(path, text).unwrap();
        }
        let notices = files(dir.path(), RunAs::current(), false).unwrap().concat();
        assert!(notices.contains("archive_command") && !notices.contains("hush"), "{notices}");
        assert_eq!(paths.map(|path| std::fs::read_to_string(path).unwrap()), ["work_mem = '8MB'\n"; 2]);
    }
}
