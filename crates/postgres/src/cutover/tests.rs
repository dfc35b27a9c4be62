//! Stages and installs small imitations of data directories.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use cluster::epoch::ShutdownPoint;
use os::RunAs;

use super::workspace::{CATALOGS, COMPLETE, MANIFEST, OLD, Workspace};
use crate::error::Error;
use crate::layout::{NodeDir, WORKSPACES};

const TABLES: [(&str, &str); 2] =
    [("base/5/100", "base/5/200"), ("pg_tblspc/9/PG_15_1/5/101", "pg_tblspc/9/PG_18_1/5/201")];
const UNUSED_SEGMENT: &str = "\0\0\0\0";

fn write(path: PathBuf, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// A member on version 15 with a WAL volume and a tablespace. Each file holds the member's name.
fn member(top: &Path, name: &str) -> Workspace {
    let dir = NodeDir::with_sockets(top.join(name), "/run").unwrap();
    write(dir.conf("PG_VERSION"), "15\n");
    fs::create_dir(dir.conf("pg_tblspc")).unwrap();
    for (volume, link) in [("wal", "pg_wal"), ("space", "pg_tblspc/9")] {
        fs::create_dir(dir.dir().join(volume)).unwrap();
        symlink(dir.dir().join(volume), dir.conf(link)).unwrap();
    }
    let others = ["global/pg_control", "postgresql.conf", "pg_wal/00000002.history", "pg_wal/tanist.stamp"];
    others.into_iter().chain(TABLES.map(|(old, _)| old)).for_each(|file| write(dir.conf(file), name));
    let workspace = Workspace::new(&dir, RunAs::current(), 7);
    workspace.create().unwrap();
    workspace
}

fn mark_complete(workspace: &Workspace) {
    workspace.mark(COMPLETE, &serde_json::to_vec(&ShutdownPoint::default()).unwrap()).unwrap();
}

/// A standby that has received the manifest and the catalogs of an upgraded primary.
fn standby(top: &Path) -> Workspace {
    let (source, standby) = (member(top, "source"), member(top, "standby"));
    let new = source.pgdata();
    for file in ["PG_VERSION", "global/pg_control", "pg_wal/00000003.history", "pg_replslot/cdc/state"] {
        write(new.join(file), "18");
    }
    fs::create_dir(new.join("pg_tblspc")).unwrap();
    symlink(top.join("source/space"), new.join("pg_tblspc/9")).unwrap();
    for (from, to) in TABLES {
        fs::create_dir_all(new.join(to).parent().unwrap()).unwrap();
        fs::hard_link(source.dir.conf(from), new.join(to)).unwrap();
    }
    // Only the source has this segment, which no WAL record has touched.
    write(source.dir.conf("base/5/100.1"), UNUSED_SEGMENT);
    fs::hard_link(source.dir.conf("base/5/100.1"), new.join("base/5/200.1")).unwrap();
    source.pack().unwrap();
    mark_complete(&source);
    for file in [MANIFEST, CATALOGS].map(Path::new) {
        standby.write_chunk(file, 0, &source.read_chunk(file, 0).unwrap()).unwrap();
    }
    standby
}

#[test]
fn interrupted_installation_resumes_and_keeps_own_tables_and_configuration() {
    // A nonempty directory at a destination makes that step fail.
    let root = "pgsql_tmp.tanist/pgsql_tmp.7";
    let obstacles = [
        format!("space/{root}/old/PG_15_1"),
        format!("wal/{root}/old/00000002.history"),
        format!("{root}/old/base"),
        format!("{root}/old/global"),
        "space/PG_18_1".into(),
        format!("{root}/link"),
        "wal/00000003.history".into(),
    ];
    for obstacle in obstacles {
        let top = tempfile::tempdir().unwrap();
        let standby = standby(top.path());
        let (dir, read) = (standby.dir.dir(), |file| fs::read_to_string(standby.dir.conf(file)).unwrap());
        standby.unpack().unwrap();
        mark_complete(&standby);
        write(dir.join(&obstacle).join("file"), "");
        assert!(standby.install().is_err() && !standby.is_installed(), "{obstacle}");
        assert!(!standby.dir.conf("PG_VERSION").exists(), "{obstacle}");
        fs::remove_dir_all(dir.join(&obstacle)).unwrap();
        (0..2).for_each(|_| standby.install().unwrap());
        assert!(standby.is_installed() && standby.root.join(OLD).join(TABLES[0].0).exists());
        standby.discard().unwrap();
        assert_eq!(["PG_VERSION", "global/pg_control", "pg_wal/00000003.history"].map(read), ["18"; 3]);
        assert_eq!(
            [TABLES[0].1, TABLES[1].1, "postgresql.conf", "pg_wal/tanist.stamp"].map(read),
            ["standby"; 4]
        );
        assert_eq!(read("base/5/200.1"), UNUSED_SEGMENT);
        let gone = [TABLES[0].0, TABLES[1].0, "pg_wal/00000002.history", "pg_replslot/cdc"];
        assert!(gone.iter().all(|file| !standby.dir.conf(file).exists()), "{obstacle}");
        assert!(["", "wal", "space"].iter().all(|volume| !dir.join(volume).join(WORKSPACES).exists()));
    }
}

#[test]
fn interrupted_uninstallation_resumes_and_brings_back_the_old_files() {
    // Each pair interrupts the installation, if at all, and then its reversal.
    let root = "pgsql_tmp.tanist/pgsql_tmp.7";
    let obstacles = [
        (Some(format!("{root}/old/global")), "space/PG_15_1"),
        (Some("wal/00000003.history".into()), "space/PG_15_1"),
        (None, "space/PG_15_1"),
    ];
    for (first, second) in obstacles {
        let top = tempfile::tempdir().unwrap();
        let standby = standby(top.path());
        let (dir, read) = (standby.dir.dir(), |file| fs::read_to_string(standby.dir.conf(file)).unwrap());
        standby.unpack().unwrap();
        mark_complete(&standby);
        first.iter().for_each(|obstacle| write(dir.join(obstacle).join("file"), ""));
        assert_eq!(standby.install().is_ok(), first.is_none());
        first.iter().for_each(|obstacle| fs::remove_dir_all(dir.join(obstacle)).unwrap());
        write(dir.join(second).join("file"), "");
        assert!(standby.uninstall().is_err() && !standby.dir.conf("PG_VERSION").exists(), "{first:?}");
        fs::remove_dir_all(dir.join(second)).unwrap();
        (0..2).for_each(|_| standby.uninstall().unwrap());
        assert!(!standby.is_installed() && standby.completed().is_none());
        standby.discard().unwrap();
        let old = [
            TABLES[0].0,
            TABLES[1].0,
            "global/pg_control.old",
            "pg_wal/00000002.history",
            "pg_wal/tanist.stamp",
        ];
        assert_eq!((read("PG_VERSION").trim(), old.map(read)), ("15", ["standby"; 5].map(String::from)));
        let new = [TABLES[0].1, "global/pg_control", "pg_wal/00000003.history"];
        assert!(new.iter().all(|file| !standby.dir.conf(file).exists()), "{first:?}");
    }
}

#[test]
fn only_an_unlogged_table_may_be_missing_on_a_standby() {
    for (name, is_accepted) in [("base/5/100_init", true), ("base/5/1000_init", false)] {
        let top = tempfile::tempdir().unwrap();
        let standby = standby(top.path());
        fs::rename(standby.dir.conf(TABLES[0].0), standby.dir.conf(name)).unwrap();
        assert_eq!(standby.unpack().is_ok(), is_accepted, "{name}");
    }
}

#[test]
fn truncated_catalogs_and_paths_outside_the_workspace_are_refused() {
    let top = tempfile::tempdir().unwrap();
    let standby = standby(top.path());
    write(standby.root.join(CATALOGS), "18");
    assert!(matches!(standby.unpack(), Err(Error::Os(_))));
    for manifest in [r#"[["../x",{"File":1}]]"#, r#"[["x",{"Link":"../pgdata/PG_VERSION"}]]"#] {
        write(standby.root.join(MANIFEST), manifest);
        assert!(matches!(standby.unpack(), Err(Error::Cutover { code: "TAN1105", .. })), "{manifest}");
    }
    mark_complete(&standby);
    assert!(matches!(standby.read_chunk(&standby.dir.conf("PG_VERSION"), 0), Err(Error::Cutover { .. })));
}
