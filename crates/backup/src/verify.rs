//! The restore test: creates a restore point (the marker) on the primary, restores to it, and checks the
//! result.

use std::path::Path;
use std::time::{Duration, Instant};

use cluster::backup::Marker;
use cluster::{Lsn, Timeline};
use failover::backup::RestorePlan;
use os::{RunAs, durable};
use postgres::blocking::off_loop;
use postgres::command::watchdog::{STALL_LIMIT, Watchdog};
use postgres::command::watched::{self, progress};
use postgres::sql::{self, SqlConnection};
use postgres::{NodeDir, Programs, quote};
use tokio::time::sleep;
use wal::control_file::ControlFile;

use crate::error::{Error, Result};
use crate::pgbackrest::{Pgbackrest, Report};
use crate::process::{self, TRANSFER_LIMIT};
use crate::recovery::{ANSWER_LIMIT, Purpose, Recovery, remove_tree, while_advancing};
use crate::restore::{monitor_free_space, require_room, reserve_bytes};

const POLL: Duration = Duration::from_millis(250);

/// Commits a transaction on the local primary, creates the restore point `name`, and waits until both are
/// archived. `name` must be new, because recovery stops at the first restore point of a name.
pub async fn write_marker(node: &NodeDir, port: u16, name: &str) -> Result<Marker> {
    let sql = SqlConnection::connect(node, port).await?;
    let xid = value(&sql, "SELECT txid_current()").await?;
    let lsn: Lsn = value(&sql, &format!("SELECT pg_create_restore_point({})", quote::literal(name))).await?;
    // Look up the segment of the record's last byte, because PostgreSQL versions disagree on the segment of
    // an LSN at a segment boundary.
    let last_byte = Lsn(lsn.0.saturating_sub(1));
    let segment: String =
        value(&sql, &format!("SELECT pg_walfile_name('{last_byte}'), pg_switch_wal()")).await?;
    let timeline = segment.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok()).map(Timeline);
    let (pg_wal, began) = (node.pgdata().join("pg_wal"), Instant::now());
    // A checkpoint removes both files once the segment is archived.
    while !pg_wal.join(format!("archive_status/{segment}.done")).exists() && pg_wal.join(&segment).exists() {
        if began.elapsed() > TRANSFER_LIMIT || sql.is_closed() {
            return Err(Error::NotArchived(segment));
        }
        sleep(POLL).await;
    }
    Ok(Marker { xid, name: name.into(), lsn, timeline: timeline.unwrap_or_default() })
}

/// Ends the server of an interrupted test, and removes `scratch` with all that it contains.
pub async fn remove_scratch(scratch: &Path, run_as: RunAs) -> Result<()> {
    server_in(scratch, &Programs::none(), run_as).discard().await?;
    let scratch = scratch.to_owned();
    off_loop(move || Ok(remove_tree(&scratch))).await?
}

impl Pgbackrest {
    /// Restores `plan`, and checks that transaction `xid` is committed and that all tables and pages are intact.
    /// Returns how long the restore took, without the checks.
    /// `scratch` is deleted before and afterward, so it must be a path of Tanist's own. A caller that drops
    /// the future calls [`remove_scratch`].
    ///
    /// # Errors
    /// `NoRoom`, `TestFailed`, and those of a restore.
    pub async fn restore_test(
        &self,
        plan: &RestorePlan,
        xid: u64,
        scratch: &Path,
        programs: &Programs,
        report: Report<'_>,
    ) -> Result<Duration> {
        remove_scratch(scratch, self.run_as).await?;
        let reserve = reserve_bytes(plan.backup.database_bytes);
        require_room(&[scratch], plan.backup.database_bytes.saturating_add(reserve))?;
        let mut server = server_in(scratch, programs, self.run_as);
        let test = Box::pin(async {
            durable::make_dir(scratch, 0o700, self.run_as)?;
            let began = Instant::now();
            let mut tablespaces = self.tablespaces(&plan.backup.label).await?;
            for space in &mut tablespaces {
                space.destination = scratch.join(space.oid.to_string());
            }
            self.check_restore(plan, &scratch.join("pgdata"), &tablespaces, programs).await?;
            self.restore(plan, &scratch.join("pgdata"), &tablespaces, report).await?;
            server.prepare(self, plan, Purpose::Test).await?;
            server.reach_target(report).await?;
            let restore_time = began.elapsed();
            report(progress("check", None, "checking tables and indexes"));
            let pid = server.postmaster().ok_or_else(|| Error::Recovery("the server exited".into()))?;
            let node = NodeDir::with_sockets(scratch, server.sockets())?;
            let checks = async {
                while_advancing(pid, check(&server, &node, xid, programs, self.run_as)).await?;
                report(progress("check", None, "checking page checksums"));
                server.stop().await?;
                check_pages(&scratch.join("pgdata"), programs, self.run_as).await
            };
            checks.await.map(|()| restore_time).map_err(|e| {
                if let Error::Postgres(cause) = e { Error::TestFailed(cause.to_string()) } else { e }
            })
        });
        let result = tokio::select! {
            result = test => result,
            Err(why) = monitor_free_space(scratch, reserve) => Err(why),
        };
        let removed = server.discard().await.and(remove_scratch(scratch, self.run_as).await);
        result.and_then(|restore_time| removed.map(|()| restore_time))
    }
}

fn server_in(scratch: &Path, programs: &Programs, run_as: RunAs) -> Recovery {
    Recovery::new(scratch.join("server"), scratch.join("pgdata"), programs, run_as)
}

async fn check(
    server: &Recovery,
    node: &NodeDir,
    xid: u64,
    programs: &Programs,
    run_as: RunAs,
) -> Result<()> {
    let sql = server.connect(sql::DATABASE).await?;
    if value::<String>(&sql, &format!("SELECT txid_status({xid})")).await? != "committed" {
        return Err(Error::TestFailed(format!("the marker transaction {xid} is not committed")));
    }
    let amcheck = programs.path("pg_amcheck");
    let extension = column(&sql, "SELECT name FROM pg_available_extensions WHERE name = 'amcheck'").await?;
    if extension.is_empty() || !amcheck.is_file() {
        return read_tables(server, &sql).await;
    }
    let user: String = value(&sql, "SELECT session_user").await?;
    let mut command = process::background(&amcheck, 0, run_as);
    command.args(["--all", "--heapallindexed", "--install-missing", "--on-error-stop", "--no-password"]);
    command.env("PGHOST", node.sockets()).env("PGPORT", Recovery::PORT.to_string());
    command.env("PGUSER", user).env("PGOPTIONS", sql::options(node));
    // Disable this stall check: the server does the work, and the caller monitors its progress.
    let watchdog = Watchdog::new(STALL_LIMIT);
    watchdog.set_waiting(true);
    Ok(watched::run("pg_amcheck", command, &watchdog, |_| false).await?)
}

/// Verifies page checksums, which covers what `pg_amcheck` does not read, such as indexes other than B-trees.
/// The server must be shut down.
async fn check_pages(pgdata: &Path, programs: &Programs, run_as: RunAs) -> Result<()> {
    if ControlFile::read(pgdata).map_err(postgres::Error::from)?.checksum_version == 0 {
        return Ok(());
    }
    let name = programs.differences.checksum_program;
    let mut command = process::background(&programs.path(name), 0, run_as);
    command.arg("-D").arg(pgdata);
    Ok(watched::run(name, command, &Watchdog::counting_reads(STALL_LIMIT), |line| !line.starts_with(name))
        .await?)
}

/// Reads every value of every table, where `pg_amcheck` is not available.
async fn read_tables(server: &Recovery, sql: &SqlConnection) -> Result<()> {
    const DATABASES: &str = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
    const TABLES: &str = "SELECT oid::regclass FROM pg_class \
        WHERE relkind IN ('r', 'm') AND relpersistence = 'p' AND relispopulated";
    for database in column(sql, DATABASES).await? {
        let sql = server.connect(&database).await?;
        for table in column(&sql, TABLES).await? {
            sql.run("read a table", &format!("SELECT sum(octet_length(ROW(t.*)::text)) FROM ONLY {table} t"))
                .await?;
        }
    }
    Ok(())
}

async fn column(sql: &SqlConnection, query: &str) -> Result<Vec<String>> {
    Ok(sql.column_within("run a query of the restore test", query, ANSWER_LIMIT).await?)
}

async fn value<T: std::str::FromStr>(sql: &SqlConnection, query: &str) -> Result<T> {
    let value = column(sql, query).await?.first().and_then(|text| text.parse().ok());
    Ok(value.ok_or_else(|| postgres::Error::BadAnswer(format!("unexpected result of {query}")))?)
}
