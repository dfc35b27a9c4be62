//! Runs the operator's SQL in the staged data directory of a new cluster.
//!
//! The directory is installed only after every script has succeeded. After an error or a crash it is built again,
//! so the cluster has the effects of exactly one complete run. Single-user mode would not do: extensions need their
//! preloaded libraries, and scripts expect `psql`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use os::durable;
use tokio::time::timeout;

use crate::command::script;
use crate::command::temporary_server::{Isolation, Lifetime, TemporaryServer};
use crate::config::ServerConfig;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::remove_tree;
use crate::quote::setting_line;
use crate::roles::SUPERUSER;

const FILE_BYTES_MAX: u64 = 64 << 20;
/// The limit for all scripts together.
const LIMIT: Duration = Duration::from_secs(3600);

/// The scripts for a new database.
#[derive(Clone, Debug, Default)]
pub struct InitialSql {
    /// Runs before the files.
    pub text: Option<String>,
    /// Files, and directories of `*.sql` files.
    pub files: Vec<PathBuf>,
}

impl InitialSql {
    /// The name and the text of each script, in order.
    pub fn read(&self) -> Result<Vec<(String, String)>> {
        let mut scripts: Vec<_> = self.text.iter().map(|text| ("sql".to_string(), text.clone())).collect();
        let name = |path: &Path| format!("sql_files '{}'", path.display());
        let unreadable = |path: &Path, why| Error::FirstStart(format!("{}: {why}", name(path)));
        for path in &self.files {
            for file in expand(path).map_err(|why| unreadable(path, why))?.scripts {
                let text = read_script(&file).map_err(|why| unreadable(&file, why))?;
                scripts.push((name(&file), text));
            }
        }
        Ok(scripts)
    }

    /// The entries of the directories that [`Self::read`] passes over, except hidden ones.
    #[must_use]
    pub fn skipped(&self) -> Vec<PathBuf> {
        self.files.iter().flat_map(|path| expand(path)).flat_map(|listing| listing.skipped).collect()
    }
}

struct Listing {
    scripts: Vec<PathBuf>,
    skipped: Vec<PathBuf>,
}

/// Runs `scripts` in `database` on a temporary server, which it then shuts down cleanly.
pub(super) async fn run(
    pg: &Instance,
    config: &ServerConfig,
    database: &str,
    scripts: &[(String, String)],
) -> Result<()> {
    if scripts.is_empty() {
        return Ok(());
    }
    let work = pg.site.dir.pgdata_new().join("tanist.scripts");
    let mut server = start(pg, config, &work)?;
    let session = async {
        if !server.wait_until_ready().await {
            return Err(server_failure(&server.start_failure()));
        }
        let ran = run_scripts(pg, config.port, database, scripts, &work).await;
        let is_clean = server.shut_down(Signal::SIGINT).await;
        if is_clean { ran } else { ran.and(Err(server_failure("it did not shut down cleanly"))) }
    };
    let ran = timeout(LIMIT, session).await;
    let ran = ran.map_err(|_| Error::FirstStart(format!("the SQL did not finish in {LIMIT:?}")))?;
    ran.and(remove_tree(&socket_dir(pg))).and_then(|()| remove_tree(&work))
}

/// A private directory, in which neither clients nor the agent find the temporary server.
fn socket_dir(pg: &Instance) -> PathBuf {
    pg.site.dir.sockets().join("initial")
}

fn expand(path: &Path) -> std::io::Result<Listing> {
    if !path.is_dir() {
        return Ok(Listing { scripts: vec![path.to_owned()], skipped: Vec::new() });
    }
    let mut names =
        fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<std::io::Result<Vec<_>>>()?;
    names.retain(|name| !name.as_encoded_bytes().starts_with(b"."));
    names.sort();
    let (scripts, skipped): (Vec<_>, _) =
        names.iter().map(|name| path.join(name)).partition(|file| file.extension() == Some("sql".as_ref()));
    if scripts.is_empty() {
        return Err(std::io::Error::other("the directory has no *.sql file"));
    }
    Ok(Listing { scripts, skipped })
}

fn read_script(file: &Path) -> std::io::Result<String> {
    // A pipe could be read only once, and might never end.
    if !file.metadata()?.is_file() {
        return Err(std::io::Error::other("it is not a regular file"));
    }
    let text = text_file::read_at_most(file, FILE_BYTES_MAX)?;
    // psql would silently skip the rest of the line.
    if text.contains('\0') { Err(std::io::Error::other("it contains a zero byte")) } else { Ok(text) }
}

fn start(pg: &Instance, config: &ServerConfig, work: &Path) -> Result<TemporaryServer> {
    let (pgdata, sockets, owner) = (pg.site.dir.pgdata_new(), socket_dir(pg), pg.site.run_as);
    let [settings, rules, log] = ["postgresql.conf", "pg_hba.conf", "log"].map(|name| work.join(name));
    let declared = config.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let mut text = "include '../postgresql.conf'\n".to_string();
    text.extend(declared.map(|(name, value)| setting_line(name, value)));
    // pg_cron stores the port with each job.
    text += &setting_line("port", &config.port.to_string());
    for (name, path) in [("unix_socket_directories", &sockets), ("hba_file", &rules)] {
        text += &setting_line(name, &path.to_string_lossy());
    }
    durable::make_dir(work, 0o700, owner)?;
    durable::replace(&settings, text.as_bytes(), owner)?;
    durable::replace(&rules, b"local all all trust\n", owner)?;
    remove_tree(&sockets)?;
    durable::make_dir(&sockets, 0o700, owner)?;
    let postgres = pg.program("postgres", &[format!("--config_file={}", settings.display())]);
    let mut server = TemporaryServer::new(&pgdata, log, owner);
    server.start(postgres, Isolation::Private, Lifetime::Owned)?;
    Ok(server)
}

async fn run_scripts(
    pg: &Instance,
    port: u16,
    database: &str,
    scripts: &[(String, String)],
    work: &Path,
) -> Result<()> {
    let copy = work.join("script");
    for (name, text) in scripts {
        tracing::info!("running first_start.{name}");
        durable::replace(&copy, text.as_bytes(), pg.site.run_as)?;
        let mut psql = pg.program("psql", &[]);
        psql.env("PGHOST", socket_dir(pg)).env("PGPORT", port.to_string());
        psql.envs([("PGUSER", SUPERUSER), ("PGDATABASE", database)]);
        script::run(psql, &copy).await.map_err(|why| Error::FirstStart(format!("{name}: {why}")))?;
    }
    Ok(())
}

fn server_failure(why: &str) -> Error {
    Error::FirstStart(format!("the temporary server for the SQL failed: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_visible_file_of_a_directory_is_read_or_reported() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["1.sql", "2.sql.gz", "3.sh", "..data"] {
            fs::write(dir.path().join(name), "SELECT").unwrap();
        }
        let sql = InitialSql { text: None, files: vec![dir.path().to_owned()] };
        assert_eq!(sql.read().unwrap().len(), 1);
        assert_eq!(sql.skipped(), ["2.sql.gz", "3.sh"].map(|name| dir.path().join(name)));
    }
}
