//! Frees the shared memory of a killed server, including its `/dev/shm/PostgreSQL.*` files.
//!
//! These files do not name their owner, so none is deleted here. PostgreSQL frees them itself at its next start
//! in the same data directory, after verifying that they belong to that directory and are no longer in use.
//! The check mode that `initdb` uses performs this step and exits, without recovery.

use std::path::Path;
use std::process::Command;

use postgres::{Programs, RunAs};

/// Frees the shared memory of the server in `pgdata`; call it before deleting that directory. Failures are
/// ignored, so that they cannot prevent the deletion.
pub(super) fn release(pg_bin: &Path, pgdata: &Path) {
    let (Ok(programs), Ok(owner)) =
        (Programs::for_member(pgdata.parent().unwrap_or(pgdata), pg_bin), RunAs::for_server())
    else {
        return;
    };
    // This also waits for processes that were killed earlier but are still attached to the memory.
    if !guard::tree::kill_all(pgdata) {
        return;
    }
    guard::tree::remove_stale_pid_file(pgdata);
    let check_mode: &[&str] = if programs.differences.check_mode { &["--check"] } else { &["--boot", "-x0"] };
    let mut command = Command::new(programs.path("postgres"));
    // The server's own configuration may be invalid, or may allocate a lot of memory.
    command.args(check_mode).args(["-F", "-c", "config_file=/dev/null", "-c", "shared_buffers=1MB"]);
    owner.apply(command.arg("-D").arg(pgdata).current_dir("/"));
    let _ = command.output();
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use test_support::{Server, initdb, pg_bin, run_ok, temp_dir, wait_until};

    use super::*;

    fn server_with_segments() -> (Server, Vec<PathBuf>) {
        let dir = temp_dir();
        let pgdata = dir.path().join("pgdata");
        initdb(&pg_bin(), &pgdata, &[]);
        let server = Server::spawn(&pg_bin(), dir, &["dynamic_shared_memory_type=posix"]);
        wait_until("the server to start", || server.log().contains("ready to accept connections"));
        let lock = std::fs::read_to_string(pgdata.join("postmaster.pid")).unwrap();
        // In a container, only the server's own user may be allowed to read this file.
        let maps = run_ok(Command::new("cat").arg(format!("/proc/{}/maps", lock.lines().next().unwrap())));
        let paths = maps.split_whitespace().filter(|word| word.starts_with("/dev/shm/PostgreSQL."));
        let segments: Vec<PathBuf> = paths.map(PathBuf::from).collect();
        assert!(!segments.is_empty(), "{maps}");
        (server, segments)
    }

    #[test]
    fn release_frees_only_the_shared_memory_of_the_given_server() {
        let (killed, own) = server_with_segments();
        let (_running, others) = server_with_segments();
        let pgdata = killed.dir.path().join("pgdata");
        assert!(guard::tree::kill_all(&pgdata));
        assert!(own.iter().all(|segment| segment.exists()));
        release(&pg_bin(), &pgdata);
        assert!(!own.iter().any(|segment| segment.exists()), "{own:?}");
        assert!(others.iter().all(|segment| segment.exists()), "{others:?}");
    }
}
