//! Times `pg_upgrade` on a copy of the schema.
//!
//! The copy comes from a dump in binary upgrade mode. It therefore has the installed version of each extension and an
//! entry for each large object, and no extension script runs. It has no rows, subscriptions or background workers.

use std::path::Path;
use std::time::{Duration, Instant};

use cluster::CodedError;
use cluster::epoch::UpgradePlan;

use super::client::Client;
use super::contents::Survey;
use super::scratch::Scratch;
use crate::cutover::{PgUpgrade, PrivateServer, initdb_like};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::programs::Programs;
use crate::roles::SUPERUSER;
use crate::sql::DATABASE;

const COPY_LIMIT: Duration = Duration::from_secs(6 * 3600);
/// Without `--no-tablespaces`, the copy would write to the directories of the running server.
const DUMP_OPTIONS: [&str; 7] = [
    "--schema-only",
    "--binary-upgrade",
    "--no-tablespaces",
    "--no-subscriptions",
    "--no-role-passwords",
    "--no-sync",
    "--lock-wait-timeout=60000",
];
/// `pg_dumpall` omits the settings of the databases that `initdb` creates, but `pg_upgrade` carries them over.
const OMITTED_SETTINGS: &str = "SELECT format(
        'INSERT INTO pg_catalog.pg_db_role_setting SELECT oid, %s, %L FROM pg_catalog.pg_database WHERE datname = %L;',
        setrole, setconfig, datname)
    FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase WHERE datname IN ('postgres', 'template1')";
/// The assumed rate at which the new catalogs are flushed and sent to a standby.
const BYTES_PER_MS: u64 = 60_000;
/// The assumed rate at which `pg_upgrade` converts multixacts, of which the copy has none.
const MULTIXACT_BYTES_PER_MS: u64 = 100_000;
/// The assumed time to carry over the statistics of a column, which the empty tables of the copy lack.
const COLUMN_TIME: Duration = Duration::from_micros(300);

/// Runs `pg_upgrade --check` on the local primary, and returns how long staging the new directories would take.
pub async fn rehearse(
    pg: &Instance,
    plan: &UpgradePlan,
    survey: &Survey,
    progress: &(dyn Fn(&str) + Sync),
) -> Result<Duration> {
    progress("running pg_upgrade --check");
    let old = &Programs::clone(&pg.site.programs);
    let new = &pg.site.programs.locate(plan.to, plan.pg_bin.as_deref()).await?;
    let scratch = Scratch::create(pg).await?;
    let (new_data, work) = (&scratch.workspace.pgdata(), &scratch.workspace.scratch());
    let (live, copy) = (&pg.site.dir.pgdata(), &work.join("schema"));
    let superuser = &initdb_like(pg, new, new_data, None).await?;
    // `pg_upgrade` connects as the bootstrap superuser. Under another name, that role cannot log in to the live
    // server without its password, so only the copy is checked.
    if superuser == SUPERUSER {
        PgUpgrade { old, old_data: live, new, new_data, superuser, work, live_check: true }.run(pg).await?;
    }

    progress("copying the schema");
    copy_schema(pg, old, copy, superuser).await.map_err(|why| Error::Cutover {
        code: "TAN1128",
        why: format!(
            "could not copy the schema for the rehearsal: {}. Correct the cause and repeat the command",
            CodedError::of(why).message()
        ),
    })?;

    progress("rehearsing the upgrade on the copy");
    let began = Instant::now();
    PgUpgrade { old, old_data: copy, new, new_data, superuser, work, live_check: false }.run(pg).await?;
    let columns: u32 = survey.databases.iter().map(|database| database.analyzed_columns).sum();
    let statistics =
        if new.differences.upgrade_keeps_statistics { COLUMN_TIME * columns } else { Duration::ZERO };
    let transfer = Duration::from_millis(survey.needs().bytes.values().sum::<u64>() / BYTES_PER_MS);
    let mut expected = began.elapsed() + statistics + transfer;
    if old.differences.wide_multixacts != new.differences.wide_multixacts {
        expected += Duration::from_millis(survey.multixact_bytes / MULTIXACT_BYTES_PER_MS);
    }
    Ok(expected)
}

async fn copy_schema(pg: &Instance, programs: &Programs, pgdata: &Path, superuser: &str) -> Result<()> {
    let file = format!("--file={}.sql", pgdata.display());
    // The dump creates every role except the current one, and `initdb` creates the bootstrap superuser.
    let role = format!("--role={superuser}");
    let dump = [&DUMP_OPTIONS[..], &[file.as_str(), role.as_str()]].concat();
    let settings = format!("{}-settings.sql", pgdata.display());
    let live = Client::of_member(pg).await?;
    live.run("pg_dumpall", DATABASE, &dump, COPY_LIMIT).await?;
    live.psql(DATABASE, &["-c", OMITTED_SETTINGS, "--output", &settings], COPY_LIMIT).await?;
    initdb_like(pg, programs, pgdata, None).await?;
    let server = PrivateServer::start(pg, programs, pgdata, &["-b"]).await?;
    let client = Client::of_private(pg, &server, programs, superuser);
    client.psql(DATABASE, &[file.as_str(), "--output=/dev/null"], COPY_LIMIT).await?;
    client.psql(DATABASE, &["--file", &settings], COPY_LIMIT).await?;
    server.stop().await
}
