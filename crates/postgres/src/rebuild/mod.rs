//! Making a directory agree with a leader's: by `pg_rewind` in place, or by a
//! new copy beside it.

use std::fs;
use std::path::Path;

use cluster::Lsn;
use cluster::report::Progress;
use os::durable;
use wal::control_file::ControlFile;
use wal::segment;

use crate::command::command;
use crate::config::{Transport, upstream};
use crate::error::{Error, Result};
use crate::perform::life::remove_tree;
use crate::perform::replica::watchdog::{STALL_LIMIT, Watchdog};
use crate::perform::replica::{CopyOrder, watched};
use crate::perform::{Hands, split_address};
use crate::quote::conninfo;
use crate::roles::REWIND;
use crate::version::Differences;

/// Most bytes of diverged WAL that are kept aside for an audit.
pub const KEPT_BYTES_MAX: u64 = 256 << 20;
/// Most timelines of which diverged WAL is kept; the oldest goes first.
pub const KEPT_TIMELINES_MAX: usize = 4;
/// A host that vanished is given up after 40 s. The kernel of a peer that is merely stalled answers
/// the probes, and six of them in a row are not lost even on a bad link.
const KEEPALIVES: [(&str, &str); 3] =
    [("keepalives_idle", "10"), ("keepalives_interval", "5"), ("keepalives_count", "6")];

impl Hands {
    /// Rewinds our directory to the history of the leader at `address`, which
    /// has checkpointed since it was promoted. Gives the system identifier.
    ///
    /// With `standby.signal` there, `pg_rewind` can't run its own recovery
    /// (C-11): the server is started as a standby with no upstream and stopped
    /// in order first.
    ///
    /// # Errors
    /// `ProgramFailed`, `StartFailed`, `WrongSystem`; the directory must then be cloned.
    pub async fn rewind(&self, address: &str, keep_from: Lsn, tell: impl Fn(Progress)) -> Result<u64> {
        tell(progress("rewind", None, "stopping the server in order"));
        self.start_cut().await?;
        self.stop().await?;
        if let Err(why) = self.keep_aside(keep_from) {
            // It is for an audit only, and a full disk is no reason to stay away.
            tracing::warn!(%why, "WAL that nobody else has could not be kept aside whole");
        }
        let program = self.site.programs.rewind()?;
        tell(progress("rewind", None, "pg_rewind runs"));
        let pgdata = self.site.dir.pgdata();
        let source = self.source(address, REWIND, &self.site.secrets.shown().rewind.passfile_line(REWIND))?;
        let mut args =
            vec![format!("--target-pgdata={}", pgdata.display()), format!("--source-server={source}")];
        if self.site.programs.differences.rewind_recovers {
            args.push("--no-ensure-shutdown".to_string());
        }
        args.push("--progress".to_string());
        let command = command(&program, &args, self.site.run_as, self.site.dir.dir());
        let takes = |line: &str| watched::progress_in("rewind", line).map(&tell).is_some();
        watched::run("pg_rewind", command, &Watchdog::new(STALL_LIMIT), takes).await?;
        self.after_rebuild(&pgdata)
    }

    /// Re-clones the data directory. The server is stopped only after the storage checks have passed, and
    /// the old copy stays until the new one is complete, unless `order.may_discard` had to be used.
    ///
    /// # Errors
    /// `ProgramFailed`, `WrongSystem`, `BadCopy`, `Archive`, `TablespaceTaken`, `NoRoom`, `BadVolume`, `File`.
    pub async fn copy_from(&self, order: CopyOrder<'_>, tell: impl Fn(Progress)) -> Result<u64> {
        let plan = self.plan_copy(order, self.settled_volumes().await?).await?;
        self.stop().await?;
        self.prepare_copy(&plan).await?;
        self.make_copy(order, &plan, &tell).await?;
        upstream::make_standby(
            &self.site.dir.being_made(),
            self.site.programs.differences,
            self.site.run_as,
        )?;
        tell(progress("clone", Some(100), "replacing the old data directory"));
        self.install_copy(&plan).await?;
        self.after_rebuild(&self.site.dir.pgdata())
    }

    /// How a program of PostgreSQL's reaches a leader: no secret in it.
    pub(super) fn source(&self, address: &str, role: &str, credential: &str) -> Result<String> {
        if let Some(access) = self.access_to(address) {
            return self.conninfo_of(&access, address);
        }
        let (host, port) = split_address(address)?;
        let passfile = self.site.dir.secrets().join(format!("{role}.passfile"));
        durable::replace_if_other(&passfile, credential.as_bytes(), self.site.run_as)?;
        let differences = self.site.programs.differences;
        let source = source(&host, port, role, &passfile, differences, &self.site.transport);
        Ok(format!("{source} {}", session_options(differences)))
    }

    /// A rebuilt directory has the leader's files: ours again, its slots gone.
    fn after_rebuild(&self, pgdata: &Path) -> Result<u64> {
        self.forget_still();
        self.forget_scans();
        if let Ok(slots) = fs::read_dir(pgdata.join("pg_replslot")) {
            for slot in slots.flatten() {
                remove_tree(&slot.path())?;
            }
        }
        upstream::write(&self.site.dir, None, self.site.programs.differences, self.site.run_as)?;
        self.prepare_directory()?;
        Ok(ControlFile::read(pgdata)?.sysid)
    }

    /// Keeps WAL that nobody will have any more, for an audit.
    fn keep_aside(&self, from: Lsn) -> Result<()> {
        let pgdata = self.site.dir.pgdata();
        let control = ControlFile::read(&pgdata)?;
        let pg_wal = pgdata.join("pg_wal");
        let size = u64::from(control.segment_bytes);
        let all = segment::list(&pg_wal, control.segment_bytes)?;
        let lost = self.site.dir.dir().join("lost").join(format!("timeline-{}", control.timeline));
        let newest = all.iter().filter(|s| s.timeline == control.timeline && (s.number + 1) * size > from.0);
        let mut room = KEPT_BYTES_MAX / size;
        for s in newest {
            if room == 0 {
                tracing::warn!("more WAL diverged than is kept aside");
                break;
            }
            room -= 1;
            fs::create_dir_all(&lost).map_err(Error::file("create", &lost))?;
            let name = s.file_name(control.segment_bytes);
            fs::copy(pg_wal.join(&name), lost.join(&name))
                .map_err(Error::file("copy", pg_wal.join(&name)))?;
        }
        forget_oldest(&self.site.dir.dir().join("lost"))
    }
}

/// Lets go of what was kept longest.
fn forget_oldest(lost: &Path) -> Result<()> {
    let Ok(entries) = fs::read_dir(lost) else { return Ok(()) };
    let timeline = |p: &Path| p.file_name()?.to_str()?.strip_prefix("timeline-")?.parse::<u32>().ok();
    let mut kept: Vec<(u32, std::path::PathBuf)> =
        entries.flatten().filter_map(|e| Some((timeline(&e.path())?, e.path()))).collect();
    kept.sort();
    let surplus = kept.len().saturating_sub(KEPT_TIMELINES_MAX);
    kept.iter().take(surplus).try_for_each(|(_, path)| remove_tree(path))
}

pub(super) fn source(
    host: &str,
    port: u16,
    role: &str,
    passfile: &Path,
    differences: &Differences,
    transport: &Transport,
) -> String {
    let mut pairs = vec![
        ("host", host.to_string()),
        ("port", port.to_string()),
        ("user", role.to_string()),
        ("passfile", passfile.display().to_string()),
        ("connect_timeout", "5".to_string()),
    ];
    // A program that only reads notices by nothing else that the host has vanished.
    pairs.extend(KEEPALIVES.map(|(name, value)| (name, value.to_string())));
    // The program's own libpq reads this, and may be as old as the server.
    pairs.extend(differences.settings_of_12.then(|| ("gssencmode", "disable".to_string())));
    if role == REWIND {
        pairs.push(("dbname", "postgres".to_string()));
    }
    pairs.extend(transport.pairs());
    conninfo(&pairs)
}

/// Keeps the primary's own timeouts, however short, from ending a copy whose disk or network stalls.
fn session_options(differences: &Differences) -> String {
    let mut options = "-c statement_timeout=0".to_string();
    if differences.settings_of_12 {
        options += &format!(" -c tcp_user_timeout=0 -c wal_sender_timeout={}s", STALL_LIMIT.as_secs());
    }
    conninfo(&[("options", options)])
}

pub(super) fn progress(what: &str, percent: Option<u8>, detail: &str) -> Progress {
    Progress { what: what.to_string(), percent, detail: detail.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roles::REPLICATION;
    use crate::version::TABLE;

    #[test]
    fn a_source_that_vanishes_is_noticed_by_a_program_that_only_reads() {
        for row in &TABLE {
            for role in [REPLICATION, REWIND] {
                let text = source("n1", 5432, role, Path::new("/n2/secrets/p"), row, &Transport::Plain);
                let keepalives = "keepalives_idle='10' keepalives_interval='5' keepalives_count='6'";
                assert!(
                    text.starts_with("host='n1' port='5432' user='") && text.contains(keepalives),
                    "{text}"
                );
                assert!(!text.contains("tcp_user_timeout"), "{text}");
                assert_eq!(text.contains("dbname='postgres'"), role == REWIND, "{text}");
                assert!(!text.contains("password") && text.contains("sslmode='disable'"), "{text}");
            }
        }
    }
}
