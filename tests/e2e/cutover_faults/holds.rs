//! Holds a cutover at a chosen point from the outside: with a slow program, a slow session or a slow file.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use cluster::operation::{CutoverStep, OperationKind};
use fault_matrix::fault::process::{FreezeFault, freeze};
use playground::layout::PlannedNode;
use tokio_postgres::Client;

use crate::backups::commands::{limited, stdout};
use crate::harness::{TestCluster, binary, options};
use crate::operations::release;
use crate::proxy::client;

pub const NEW_MAJOR: &str = "18";

/// Scripts in place of the new version's programs. The rehearsal passes, because it uses workspace 0.
const SERVER_WRAPPERS: [(&str, &str); 4] = [
    ("initdb", r#"case "$*" in *pgsql_tmp.[1-9]*) gate Prepare ;; esac"#),
    ("pg_dumpall", r#"case "$*" in *--binary-upgrade*) gate Dump ;; esac"#),
    ("pg_upgrade", r#""$real" "$@" && gate Stage; exit"#),
    ("postgres", "gate Install"),
];
const PGBACKREST: &str =
    r#"case " $* " in *" restore "*) gate Prepare ;; *" archive-push pg_wal/"*) gate Finish ;; esac"#;
/// Gives a member, which starts as `tanist run --config FILE`, the hook and the wrapper of pgBackRest.
const TANIST: &str = r#"PATH=$dir:$PATH
[ "$1" != run ] || sed -i -e '/^pre_promote/d' -e "/^\[hooks\]/a pre_promote = ['$dir/hook']" "$3""#;
const GATE: &str =
    r#"gate() { while [ -e "$dir/$1" ]; do mkdir "$dir/$1/reached" 2>/dev/null; sleep 0.2; done; }"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Point {
    Prepare,
    /// The primary is shutting down.
    Stop,
    /// `pg_upgrade` runs a writable server on the old directory.
    Dump,
    /// The source's new directory exists, and `pg_upgrade` has disabled the old one.
    Stage,
    /// The epoch has begun, but the source still has its old directory.
    Install,
    /// The source is about to be promoted.
    Start,
    Finish,
}

impl Point {
    pub fn all(kind: OperationKind) -> impl Iterator<Item = Self> {
        let all =
            [Self::Prepare, Self::Stop, Self::Dump, Self::Stage, Self::Install, Self::Start, Self::Finish];
        all.into_iter().filter(move |point| *point != Self::Dump || kind == OperationKind::MajorUpgrade)
    }

    pub fn step(self) -> CutoverStep {
        match self {
            Self::Prepare => CutoverStep::Prepare,
            Self::Stop => CutoverStep::Stop,
            Self::Dump | Self::Stage => CutoverStep::Stage,
            Self::Install | Self::Start => CutoverStep::Start,
            Self::Finish => CutoverStep::Finish,
        }
    }
}

/// Dropping it lets the operation continue.
pub enum Hold {
    Program(PathBuf),
    Shutdown { pid_file: PathBuf, _stopped: FreezeFault, _session: Client },
    Read { path: PathBuf, contents: Vec<u8>, pipe: Option<File> },
}

impl Hold {
    /// Makes the wrapper for `point` wait.
    pub fn program(wrappers: &Path, point: Point) -> Self {
        let gate = wrappers.join(format!("{point:?}"));
        fs::create_dir(&gate).unwrap();
        fs::set_permissions(&gate, Permissions::from_mode(0o777)).unwrap();
        Self::Program(gate)
    }

    /// Stops a backend, for which a shutdown then waits.
    pub async fn shutdown(cluster: &TestCluster, node: &PlannedNode) -> Self {
        let session = client(&cluster.stage.url_of(node)).await;
        let pid: i32 = session.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
        let pid_file = cluster.stage.plan.node_dir(node).join("pgdata/postmaster.pid");
        Self::Shutdown { pid_file, _stopped: freeze(&[pid]), _session: session }
    }

    /// Delays the next read of a file, by putting a named pipe in its place until it is opened.
    pub fn read(path: PathBuf) -> Self {
        let (contents, pipe) = (fs::read(&path).unwrap(), path.with_extension("pipe"));
        fs::hard_link(&path, path.with_extension("original")).unwrap();
        stdout(limited("mkfifo").arg("--mode=644").arg(&pipe));
        fs::rename(pipe, &path).unwrap();
        Self::Read { path, contents, pipe: None }
    }

    pub fn is_reached(&mut self) -> bool {
        match self {
            Self::Program(gate) => gate.join("reached").exists(),
            Self::Shutdown { pid_file, .. } => {
                fs::read_to_string(pid_file).is_ok_and(|text| text.contains("stopping"))
            }
            Self::Read { pipe: Some(_), .. } => true,
            Self::Read { path, pipe, .. } => {
                // This fails while the pipe has no reader.
                *pipe = File::options().write(true).custom_flags(nix::libc::O_NONBLOCK).open(&*path).ok();
                if pipe.is_some() {
                    fs::rename(path.with_extension("original"), &*path).unwrap();
                }
                pipe.is_some()
            }
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        match self {
            Self::Program(gate) => {
                // Unlike a removal, a rename cannot race with the wrapper.
                let opened = gate.with_extension("opened");
                let _ = fs::rename(&*gate, &opened).and_then(|()| fs::remove_dir_all(&opened));
            }
            // The reader may have been killed.
            Self::Read { contents, pipe: Some(pipe), .. } => drop(pipe.write_all(contents)),
            Self::Read { .. } | Self::Shutdown { .. } => {}
        }
    }
}

/// Creates a table whose `ANALYZE` runs a wrapper.
pub fn slow_statistics(wrappers: &Path) -> String {
    format!(
        "CREATE OR REPLACE FUNCTION gate() RETURNS void LANGUAGE sql
           AS $$COPY (SELECT WHERE false) TO PROGRAM '{}/analyze'$$;
         CREATE OR REPLACE FUNCTION gated(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
           AS 'BEGIN PERFORM public.gate(); RETURN $1; END';
         CREATE TABLE IF NOT EXISTS held AS SELECT 1 AS one;
         CREATE INDEX IF NOT EXISTS held_one ON held (gated(one))",
        wrappers.display()
    )
}

/// Returns a directory with a `tanist` whose members can be held, and with the new version's programs in `bin`.
pub fn write_wrappers(name: &str) -> PathBuf {
    let dir = options(name).dir;
    fs::create_dir_all(dir.join("bin")).unwrap();
    let wrap = |script: PathBuf, real: &Path, body: &str| {
        let (dir, real) = (dir.display(), real.display());
        fs::write(
            &script,
            format!("#!/bin/sh\ndir='{dir}' real='{real}'\n{GATE}\n{body}\nexec \"$real\" \"$@\"\n"),
        )
        .unwrap();
        fs::set_permissions(script, Permissions::from_mode(0o755)).unwrap();
    };
    for program in fs::read_dir(release(NEW_MAJOR)).unwrap().flatten() {
        let own = dir.join("bin").join(program.file_name());
        match SERVER_WRAPPERS.iter().find(|(name, _)| program.file_name() == *name) {
            Some((_, body)) => wrap(own, &program.path(), body),
            None => symlink(program.path(), own).unwrap(),
        }
    }
    let pgbackrest = stdout(limited("sh").args(["-c", "command -v pgbackrest"]));
    wrap(dir.join("pgbackrest"), Path::new(&pgbackrest), PGBACKREST);
    wrap(dir.join("hook"), Path::new("true"), "gate Start");
    wrap(dir.join("analyze"), Path::new("true"), "gate Finish");
    wrap(dir.join("tanist"), &binary(), TANIST);
    dir
}
