//! Backups and restores with real PostgreSQL and pgBackRest, in a directory repository.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use backup::{Error, Interrupted, Pgbackrest, Purpose, Recovery, Scope};
use cluster::backup::{BackupSettings, Marker, Repository};
use failover::backup::{Backup, BackupStep, PlanError, RestorePlan, Target};
use os::{RunAs, durable};
use postgres::command::command;
use postgres::quote::setting_line;
use postgres::{NodeDir, Programs};
use test_support::{initdb, pg_bin, temp_dir};

const PORT: u16 = 5432;

struct Source {
    dir: tempfile::TempDir,
    node: NodeDir,
    programs: Programs,
    repository: Repository,
    tool: Pgbackrest,
}

impl Source {
    fn create() -> Self {
        let dir = temp_dir();
        let (run_as, node) = (RunAs::for_server().unwrap(), NodeDir::new(dir.path()).unwrap());
        node.create(run_as).unwrap();
        let programs = Programs::find(&pg_bin()).unwrap();
        let repository = Repository::Directory(dir.path().join("repository").display().to_string());
        let tool = Pgbackrest::new(dir.path().join("it's 100%full"), "main-1", run_as);
        tool.configure(
            &BackupSettings { repository: repository.to_string(), ..BackupSettings::default() },
            &node.pgdata(),
        )
        .unwrap();
        let source = Self { dir, node, programs, repository, tool };
        initdb(&pg_bin(), &source.node.pgdata(), &["--wal-segsize=1", "--data-checksums"]);
        let settings = [
            "listen_addresses = ''\narchive_mode = on\nshared_preload_libraries = pg_stat_statements\n"
                .to_string(),
            setting_line("unix_socket_directories", source.node.sockets().to_str().unwrap()),
            setting_line("archive_command", &source.tool.archive_command()),
        ];
        fs::write(source.node.conf("postgresql.auto.conf"), settings.concat()).unwrap();
        source
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn make_dir(&self, name: &str, mode: u32) -> PathBuf {
        durable::make_dir(&self.path(name), mode, self.tool.run_as).unwrap();
        self.path(name)
    }

    fn run(&self, program: &str, args: &[&str]) -> String {
        let mut command = command(&self.programs.path(program), &[], self.tool.run_as, self.dir.path());
        let output = command.args(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().into()
    }

    fn sql_at(&self, sockets: &Path, query: &str) -> String {
        self.run(
            "psql",
            &[
                "-XAtq",
                "-Upostgres",
                "-h",
                sockets.to_str().unwrap(),
                "-c",
                "SET lock_timeout = '60s'",
                "-c",
                query,
            ],
        )
    }

    fn sql(&self, query: &str) -> String {
        self.sql_at(self.node.sockets(), query)
    }

    async fn marker(&self, name: &str) -> Marker {
        backup::write_marker(&self.node, PORT, name).await.unwrap()
    }

    async fn full_backup(&self, run: u64) -> Backup {
        let backup = self.tool.backup(&self.node, PORT, BackupStep::Full, run, Interrupted::Discard, &drop);
        sendable(backup).await.unwrap();
        self.tool.backups().await.unwrap().pop().unwrap()
    }

    async fn keep_one_full_backup(&self) {
        let catalog = self.tool.catalog(Scope::All).await.unwrap();
        let coverage = catalog.coverage(&catalog.lineage(None));
        let expiry = coverage.expiry(&BackupSettings { keep_full: 1, ..BackupSettings::default() }, None, 0);
        self.tool.expire(&coverage, &expiry).await.unwrap();
    }

    async fn plan(&self, target: &str) -> Result<RestorePlan, PlanError> {
        let mut catalog = self.tool.catalog(Scope::All).await.unwrap();
        let lineage = catalog.lineage(None);
        self.tool.find_commits(&mut catalog, &lineage, &self.programs).await.unwrap();
        catalog.plan(&lineage, &target.parse::<Target>()?, None)
    }

    /// The directory is deliberately too long for a socket path.
    fn server(&self) -> Recovery {
        Recovery::new(self.path(&"long".repeat(25)), self.path("restored"), &self.programs, self.tool.run_as)
    }

    /// Restores `plan` and returns the number of rows in table `t`.
    async fn restore(&self, plan: &RestorePlan, purpose: Purpose) -> Result<String, Error> {
        let mut server = self.server();
        server.discard().await?;
        let _ = fs::remove_dir_all(self.path("restored"));
        self.tool.check_restore(plan, &self.path("restored"), &[], &self.programs).await?;
        self.tool.restore(plan, &self.path("restored"), &[], &drop).await?;
        server.prepare(&self.tool, plan, purpose).await?;
        server.reach_target(&drop).await?;
        Ok(self.sql_at(&server.sockets(), "SELECT count(*) FROM t"))
    }

    async fn restore_test(&self, name: &str, xid_offset: u64) -> Result<(), Error> {
        let (xid, scratch) = (self.marker(name).await.xid + xid_offset, self.path("scratch"));
        let plan = self.plan(name).await.unwrap();
        let result = sendable(self.tool.restore_test(&plan, xid, &scratch, &self.programs, &drop)).await;
        assert!(!scratch.exists());
        result.map(drop)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        for pgdata in ["pgdata", "restored"] {
            let args = ["stop", "-mi", "-D", pgdata].map(String::from);
            let _ = command(&self.programs.path("pg_ctl"), &args, self.tool.run_as, self.dir.path()).output();
        }
    }
}

fn sendable<T: Send>(future: T) -> T {
    future
}

#[tokio::test]
async fn backups_restore_to_each_kind_of_target_and_bad_input_is_refused() {
    let source = Source::create();
    if let Err(why @ Error::UnsupportedMajor(_)) =
        source.tool.try_archiving(&source.node.pgdata(), &source.node.dir().join("trial")).await
    {
        test_support::skip("backups and restores", &why.to_string());
        return;
    }
    bad_repositories(&source).await;
    interrupted_stanza_creation_is_completed(&source).await;
    source.run("pg_ctl", &["start", "-Dpgdata", "-lserver.log"]);
    source.sql("CREATE TABLE t (id int PRIMARY KEY)");
    source.full_backup(7).await;
    targets(&source).await;
    restore_tests(&source).await;
    held_backup_with_an_invalid_page_is_restorable_and_does_not_stop_expiry(&source).await;
}

async fn bad_repositories(source: &Source) {
    let (Source { tool, repository, .. }, pgdata) = (source, source.node.pgdata());
    assert!(matches!(tool.check(repository, &pgdata).await, Err(Error::Repository(_))));
    source.make_dir("repository", 0o500);
    let denied = tool.check(repository, &pgdata).await.unwrap_err().to_string();
    assert!(
        denied.starts_with("TAN1013") && denied.contains(": user ") && !denied.contains("probe"),
        "{denied}"
    );
    let path = source.make_dir("repository", 0o700);
    let absent = Pgbackrest { program: source.path("absent"), ..tool.clone() };
    assert!(matches!(absent.check(repository, &pgdata).await, Err(Error::NotInstalled(_))));
    let control = source.node.conf("global/pg_control");
    let original = fs::read(&control).unwrap();
    // The version of the control file follows the system identifier.
    fs::write(&control, [&original[..8], &9900_u32.to_ne_bytes()[..], &original[12..]].concat()).unwrap();
    assert!(matches!(tool.check(repository, &pgdata).await, Err(Error::UnsupportedMajor(_))));
    fs::write(&control, original).unwrap();
    sendable(tool.check(repository, &pgdata)).await.unwrap();
    tool.write_probe(repository, "a").await.unwrap();
    tool.check_probe(repository, "a").await.unwrap();
    tool.remove_probe(repository, "a").await.unwrap();
    assert!(matches!(tool.check_probe(repository, "a").await, Err(Error::NotShared(_))));
    assert_eq!(fs::read_dir(path).unwrap().count(), 0);

    let keys = source.path("keys");
    fs::write(&keys, "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n").unwrap();
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o644)).unwrap();
    let bucket = BackupSettings {
        repository: "s3://backups/a?endpoint=localhost:1&uri_style=path".into(),
        credentials_file: keys.display().to_string(),
        ..BackupSettings::default()
    };
    assert!(matches!(tool.configure(&bucket, &pgdata), Err(Error::Credentials(..))));

    let mut other = Pgbackrest { stanza: "main-2".into(), ..tool.clone() };
    assert!(matches!(other.choose_stanza(None).await, Err(Error::Stanza(_))));
    assert!(matches!(tool.prepare(&pgdata, true).await, Err(Error::StanzaMissing(_))));
    sendable(tool.prepare(&pgdata, false)).await.unwrap();
    tool.prepare(&pgdata, true).await.unwrap();
    assert!(matches!(other.check(repository, &pgdata).await, Err(Error::OtherCluster(_))));
    other.choose_stanza(None).await.unwrap();
    assert_eq!(other.command_line(), tool.command_line());
}

async fn interrupted_stanza_creation_is_completed(source: &Source) {
    let pgdata = source.node.pgdata();
    let file =
        |part: &str, suffix: &str| source.path(&format!("repository/{part}/main-1/{part}.info{suffix}"));
    // This is the order in which pgBackRest writes them.
    let files = [file("archive", ""), file("archive", ".copy"), file("backup", ""), file("backup", ".copy")];
    for written in 0..3 {
        fs::rename(&files[written], format!("{}.pgbackrest.tmp", files[written].display())).unwrap();
        files[written + 1..].iter().for_each(|file| fs::remove_file(file).unwrap());
        source.tool.prepare(&pgdata, false).await.unwrap();
        assert!(files.iter().all(|file| file.exists()), "after {written} files");
    }

    files[2..].iter().for_each(|file| fs::remove_file(file).unwrap());
    let backup = source.make_dir("repository/backup/main-1/20270101-000000F", 0o700);
    assert!(source.tool.prepare(&pgdata, false).await.is_err() && !files[2].exists());
    fs::remove_dir(backup).unwrap();
    source.tool.prepare(&pgdata, false).await.unwrap();
}

async fn targets(source: &Source) {
    source.sql("INSERT INTO t VALUES (1)");
    let lsn = source.sql("SELECT pg_current_wal_lsn()");
    source.run("pg_ctl", &["restart", "-Dpgdata", "-lserver.log", "-o--max_prepared_transactions=2"]);
    source.sql("BEGIN; INSERT INTO t VALUES (2); PREPARE TRANSACTION 'p'");
    source.sql("COMMIT PREPARED 'p'");
    let time: Target = source.sql("SET timezone = 'UTC'; SELECT now()").parse().unwrap();
    // A restore to `time` replays this lock, but not the commit that releases it.
    source.sql("BEGIN; LOCK t; INSERT INTO t VALUES (3); COMMIT");
    source.marker("end").await;
    let latest = sendable(source.plan("latest")).await.unwrap();
    assert_eq!(latest.backup.run, Some(7));
    assert!(matches!(source.plan("2000-01-01 00:00Z").await, Err(PlanError::TooEarly(_))));
    assert!(matches!(source.plan("2200-01-01 00:00Z").await, Err(PlanError::TooLate(_))));
    for (target, rows) in [(latest.backup.label.as_str(), "0"), (lsn.as_str(), "1"), ("latest", "3")] {
        assert_eq!(
            source.restore(&source.plan(target).await.unwrap(), Purpose::Restore).await.unwrap(),
            rows
        );
    }
    let unknown = source.plan("unknown").await.unwrap();
    assert!(matches!(source.restore(&unknown, Purpose::Restore).await, Err(Error::TargetNotReached)));
    let mut lost = latest.clone();
    lost.window.to_lsn.0 += 2 << 20;
    assert!(matches!(source.restore(&lost, Purpose::Restore).await, Err(Error::TargetNotReached)));
    lost.backup.database_bytes = 1 << 60;
    assert!(matches!(source.restore(&lost, Purpose::Restore).await, Err(Error::NoRoom(..))));

    let plan = RestorePlan { target: time, ..latest };
    assert_eq!(source.restore(&plan, Purpose::Pause).await.unwrap(), "2");
    let mut server = source.server();
    let sockets = server.sockets();
    let settings =
        ["archive_mode", "transaction_read_only", "shared_preload_libraries", "max_worker_processes"];
    assert_eq!(
        settings.map(|name| source.sql_at(&sockets, &format!("SHOW {name}"))),
        ["off", "on", "pg_stat_statements", "0"]
    );
    assert!(server.reach_target(&drop).await.unwrap().last_commit.is_some());
    sendable(server.stop()).await.unwrap();
    assert!(!sockets.exists());
    let altered = fs::read_to_string(source.path("restored/postgresql.auto.conf")).unwrap();
    assert!(altered.contains("listen_addresses") && !altered.contains("restore_command"));
    let again = source.tool.check_restore(&plan, &source.path("restored"), &[], &source.programs).await;
    assert!(matches!(again, Err(Error::NotEmpty(_))));
}

/// Fills the current WAL segment so that the `CREATE TABLESPACE` record, with its long path, spans two
/// segments.
fn create_tablespace_across_segments(source: &Source) {
    const FILL: &str = "DO $$ BEGIN \
        WHILE (pg_current_wal_insert_lsn() - '0/0') % 1048576 NOT BETWEEN 1047976 AND 1048076 LOOP \
        PERFORM pg_logical_emit_message(false, '', ''); END LOOP; END $$";
    let part = "s".repeat(250);
    source.make_dir(&part, 0o700);
    let location = source.make_dir(&format!("{part}/{part}"), 0o700);
    let create = format!("CREATE TABLESPACE s LOCATION '{}'", location.display());
    // A failed CREATE TABLESPACE writes the catalog's full-page images early. They would otherwise precede
    // the WAL record under test.
    let args = ["-XUpostgres", "-h", source.node.sockets().to_str().unwrap()];
    let failing = format!("CREATE TABLESPACE s LOCATION '{}'", source.path("absent").display());
    source
        .run("psql", &[&args[..], &["-c", failing.as_str(), "-c", FILL, "-c", create.as_str()][..]].concat());
}

async fn restore_tests(source: &Source) {
    assert!(matches!(source.restore_test("wrong", 1000).await, Err(Error::TestFailed(_))));
    create_tablespace_across_segments(source);
    source.sql("ALTER TABLE t SET TABLESPACE s");
    assert!(matches!(source.restore_test("space", 0).await, Err(Error::ReplayedTablespace(_))));
    let latest = source.plan("latest").await.unwrap();
    source.run("pg_ctl", &["stop", "-Dpgdata"]);
    assert!(matches!(source.restore(&latest, Purpose::Restore).await, Err(Error::ReplayedTablespace(_))));
    source.server().discard().await.unwrap();
    source.run("pg_ctl", &["start", "-Dpgdata", "-lserver.log"]);

    // A library that is not installed must not prevent a restore.
    source.sql("ALTER SYSTEM SET shared_preload_libraries = absent");
    source.full_backup(8).await;
    let catalog = source.tool.catalog(Scope::All).await.unwrap();
    copy_replaces_a_corrupt_manifest_but_not_a_missing_one(source, &catalog.backups[0].label).await;
    source.keep_one_full_backup().await;
    assert_eq!(source.tool.backups().await.unwrap(), catalog.backups[1..]);
    let lost = source.marker("lost").await;
    source.restore_test("good", 0).await.unwrap();

    let name = catalog.segment_name(lost.timeline, lost.lsn.0 >> 20);
    let mut files = fs::read_dir(
        source
            .path(&format!("repository/archive/main-1/{}-1", source.programs.version.major()))
            .join(&name[..16]),
    )
    .unwrap()
    .flatten();
    fs::remove_file(files.find(|file| file.file_name().to_string_lossy().starts_with(&name)).unwrap().path())
        .unwrap();
    assert_eq!(source.plan("latest").await, Err(PlanError::MissingWal(name)));
}

/// `label` is not the newest backup, which pgBackRest would consider to be in progress without its manifest.
async fn copy_replaces_a_corrupt_manifest_but_not_a_missing_one(source: &Source, label: &str) {
    let manifest = source.path(&format!("repository/backup/main-1/{label}/backup.manifest"));
    let (pgdata, marker) = (source.node.pgdata(), source.marker("manifest").await);
    let original = fs::read(&manifest).unwrap();

    fs::write(&manifest, &original[..original.len() / 2]).unwrap();
    assert_eq!(source.tool.verify_files(&pgdata, &marker, &drop).await.unwrap(), [].into());

    fs::remove_file(&manifest).unwrap();
    assert_eq!(source.tool.verify_files(&pgdata, &marker, &drop).await.unwrap(), [label.to_string()].into());
    durable::replace(&manifest, &original, source.tool.run_as).unwrap();
}

async fn held_backup_with_an_invalid_page_is_restorable_and_does_not_stop_expiry(source: &Source) {
    // `Source::restore` does not relocate tablespaces.
    source.sql("ALTER TABLE t SET TABLESPACE pg_default");
    source.sql("DROP TABLESPACE s");
    source.sql("CREATE TABLE corrupt WITH (autovacuum_enabled = off) AS SELECT 1");
    let file = source.node.pgdata().join(source.sql("CHECKPOINT; SELECT pg_relation_filepath('corrupt')"));
    fs::File::options().write(true).open(file).unwrap().write_all_at(b"flipped", 4096).unwrap();
    let held = source.full_backup(9).await;
    assert!(held.has_invalid_pages);
    source.tool.set_hold(&held.label, true).await.unwrap();

    source.sql("DROP TABLE corrupt");
    let between = source.marker("between").await.lsn.to_string();
    let good = source.full_backup(10).await;
    assert_eq!(source.plan(&between).await, Err(PlanError::ChecksumErrors(held.label.clone())));
    source.keep_one_full_backup().await;
    let kept = source.tool.backups().await.unwrap();
    assert_eq!(kept.iter().map(|backup| &backup.label).collect::<Vec<_>>(), [&held.label, &good.label]);
    let expired = source.plan(&between).await;
    assert!(matches!(expired, Err(PlanError::TooEarly(_))), "{expired:?}");

    let plan = source.plan(&held.label).await.unwrap();
    assert_eq!(source.restore(&plan, Purpose::Test).await.unwrap(), source.sql("SELECT count(*) FROM t"));
}
