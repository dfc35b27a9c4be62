//! Builds the data directory of a new cluster in the staging directory, and validates its settings there.
//!
//! The application's role and database are created in single-user mode before the directory is installed,
//! so no crash leaves a cluster without them. That backend reads a SCRAM verifier from a pipe, never the
//! password, and does not write to the server log.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::policy::LIMITS;
use cluster::redact::{is_secret_parameter, is_secret_rule};
use os::durable;
use tokio::time::timeout;

use super::initial_sql::{self, InitialSql};
use super::volumes::Volumes;
use crate::command::{command, run};
use crate::config::ServerConfig;
use crate::config::hba::{AuthFileKind, LINES_MAX};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::remove_tree;
use crate::programs::Programs;
use crate::quote::{identifier, literal, setting_line};
use crate::roles::SUPERUSER;
use crate::secrets::SUPERUSER_FILE;
use crate::settings::trial_start::try_to_start;
use crate::sql::DATABASE;

const PASSWORD_BYTES_MAX: u64 = 1024;
const SINGLE_USER_LIMIT: Duration = Duration::from_secs(120);
/// Without `exit_on_error`, a failed statement does not change the exit status.
const SINGLE_USER_OPTIONS: [&str; 6] = [
    "--single",
    "--exit_on_error=on",
    "--log_min_error_statement=panic",
    "--log_checkpoints=off",
    "--log_line_prefix=",
    "--lc_messages=C",
];
/// Parameters without which the servers that initdb runs may crash, as in a container that may not use the host's
/// huge pages.
const INITDB_PARAMETERS: [&str; 2] = ["huge_pages", "shared_memory_type"];
const SAMPLE_CONF: &str = "postgresql.conf.sample";
const SESSION_LIBRARIES: [&str; 2] = ["session_preload_libraries", "local_preload_libraries"];
const INVALID_RULES: &str = "COPY (SELECT 'invalid', line_number, coalesce(error, 'invalid rule') \
    FROM pg_hba_file_rules WHERE error IS NOT NULL OR type IS NULL ORDER BY 2) TO STDOUT\n";

/// How the database of a new cluster is created. Names must not contain line breaks.
#[derive(Clone, Debug)]
pub struct InitdbOptions {
    pub locale: String,
    pub encoding: String,
    /// The value of `initdb --wal-segsize`.
    pub wal_segment_mb: u32,
    /// A database to create, owned by `role` if there is one.
    pub database: Option<String>,
    /// A login role to create, and the file with its password.
    pub role: Option<(String, PathBuf)>,
    /// Scripts to run in `database`.
    pub sql: InitialSql,
}

/// Fills the empty staging directory. The checks that need no data directory come first.
pub(super) async fn build(
    pg: &Instance,
    volumes: &Volumes,
    options: &InitdbOptions,
    config: &ServerConfig,
) -> Result<()> {
    let (sql, scripts) = (statements(options)?, options.sql.read()?);
    for file in options.sql.skipped() {
        tracing::warn!(
            ?file,
            "skipping an entry of first_start.sql_files that is not a *.sql file; load it once the cluster runs"
        );
    }
    check_settings(pg, config).await?;
    let pgdata = pg.site.dir.pgdata_new();
    let mut args = vec![
        "--auth=scram-sha-256".to_string(),
        "--data-checksums".to_string(),
        format!("--encoding={}", options.encoding),
        format!("--locale={}", options.locale),
        format!("--username={SUPERUSER}"),
        format!("--wal-segsize={}", options.wal_segment_mb),
        format!("--pwfile={}", pg.site.dir.secrets().join(SUPERUSER_FILE).display()),
        format!("--pgdata={}", pgdata.display()),
    ];
    args.extend(pg.differences().initdb_quiet.then(|| "--no-instructions".into()));
    args.extend(volumes.waldir_option());
    run_initdb(pg, &pg.site.programs, config, args).await?;
    if sql.is_empty() && scripts.is_empty() && config.parameters.is_empty() && config.hba.is_empty() {
        return Ok(());
    }
    let all = config.in_force(&pg.site.dir, pg.differences());
    if let Some(why) = try_to_start(pg, pgdata.clone(), &all, None).await? {
        return Err(Error::FirstStart(format!("PostgreSQL does not start with these parameters: {why}")));
    }
    // Write only the configured `pg_hba.conf` rules, so that an error's line number identifies the rule. The
    // file is rewritten when the data directory is installed.
    let rules = config.hba.join("\n") + "\n";
    durable::replace(&pgdata.join(AuthFileKind::Hba.name()), rules.as_bytes(), pg.site.run_as)?;
    let output = run_single_user(pg, config, &(sql + INVALID_RULES)).await?;
    invalid_rule(&output, &config.hba).map_or(Ok(()), Err)?;
    initial_sql::run(pg, config, options.database.as_deref().unwrap_or(DATABASE), &scripts).await
}

/// Converts the errors that a wrong option or setting can cause into `FirstStart`, so that they share one
/// code and hint.
pub(super) fn explain(error: Error) -> Error {
    match error {
        Error::BadParameter { name, why } => Error::FirstStart(format!("parameter '{name}': {why}")),
        Error::ProgramFailed { program, why } => {
            Error::FirstStart(format!("{program} failed: {}", why.trim_end_matches('.')))
        }
        other => other,
    }
}

/// Runs initdb with the declared `INITDB_PARAMETERS`. They are added to a copy of its input files, because `--set`
/// requires PostgreSQL 16.
pub(crate) async fn run_initdb(
    pg: &Instance,
    programs: &Programs,
    config: &ServerConfig,
    mut args: Vec<String>,
) -> Result<()> {
    let initdb = |args: &[String]| command(&programs.path("initdb"), args, pg.site.run_as, pg.site.dir.dir());
    let declared = INITDB_PARAMETERS.iter().filter_map(|name| config.parameters.get_key_value(*name));
    let lines: String = declared.map(|(name, value)| setting_line(name, value)).collect();
    let input = pg.site.dir.dir().join("initdb-input");
    remove_tree(&input)?;
    if !lines.is_empty() {
        let shown = run("initdb", initdb(&[&args[..], &["--show".into()]].concat())).await?;
        let shown = String::from_utf8_lossy(&shown.stderr);
        let share = shown.lines().find_map(|line| line.strip_prefix("share_path=")).map(Path::new);
        let share = share.ok_or_else(|| Error::FirstStart("initdb --show printed no share_path".into()))?;
        durable::make_dir(&input, 0o700, pg.site.run_as)?;
        let files = std::fs::read_dir(share).map_err(Error::file("read", share))?.flatten();
        for file in files.filter(|file| file.file_name() != SAMPLE_CONF) {
            let link = || std::os::unix::fs::symlink(file.path(), input.join(file.file_name()));
            pg.site.run_as.with_file_permissions(link).map_err(Error::file("write", &input))?;
        }
        let sample = std::fs::read_to_string(share.join(SAMPLE_CONF)).map_err(Error::file("read", share))?;
        // initdb probes for `shared_buffers` without this file, and chooses 400 kB if the probes crash.
        let sample = sample + &lines + &setting_line("shared_buffers", "128MB");
        durable::replace(&input.join(SAMPLE_CONF), sample.as_bytes(), pg.site.run_as)?;
        args.extend(["-L".into(), input.display().to_string()]);
    }
    let ran = run("initdb", initdb(&args)).await;
    ran.and(remove_tree(&input))
}

async fn check_settings(pg: &Instance, config: &ServerConfig) -> Result<()> {
    if config.hba.len() > LINES_MAX {
        return Err(Error::FirstStart(format!("hba has more than {LINES_MAX} rules")));
    }
    for (index, line) in config.hba.iter().enumerate() {
        AuthFileKind::Hba.fits(line).map_err(|why| rule_error(index + 1, why))?;
    }
    config.check()?;
    for (name, value) in &config.parameters {
        // An extension's parameter is unknown until its library is loaded.
        if name.contains('.') {
            continue;
        }
        // Keep possible secrets off the command line. The server's trial start validates those values
        // instead.
        let value = if is_secret_parameter(name) { "" } else { value.as_str() };
        pg.site.programs.normalized_value(name, value, pg.site.run_as).await?;
    }
    Ok(())
}

/// The SQL that creates the application's role and database, one statement per line for single-user mode.
fn statements(options: &InitdbOptions) -> Result<String> {
    let (mut lines, mut owner) = (Vec::new(), identifier(SUPERUSER));
    if let Some((role, file)) = &options.role {
        owner = identifier(role);
        lines.push(format!("CREATE ROLE {owner} LOGIN PASSWORD {}\n", literal(&verifier(file)?)));
    }
    if let Some(database) = &options.database {
        lines.push(format!("CREATE DATABASE {} OWNER {owner}\n", identifier(database)));
    }
    Ok(lines.concat())
}

fn verifier(file: &Path) -> Result<String> {
    let invalid = |why: &str| Error::FirstStart(format!("password_file '{}': {why}", file.display()));
    let text = text_file::read_at_most(file, PASSWORD_BYTES_MAX).map_err(|e| invalid(&e.to_string()))?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() || password.contains(char::is_control) {
        return Err(invalid("expected a password on one line, without control characters"));
    }
    Ok(postgres_protocol::password::scram_sha_256(password.as_bytes()))
}

/// Runs `sql` in single-user mode and returns the output. The shutdown checkpoint makes the changes durable.
async fn run_single_user(pg: &Instance, config: &ServerConfig, sql: &str) -> Result<String> {
    let mut args = SINGLE_USER_OPTIONS.map(String::from).to_vec();
    // Pass limits such as `max_connections` now, because the control file records them and the first start
    // cannot use lower values. Pass the session preload libraries too, because a trial start does not load
    // them.
    let declared =
        LIMITS.iter().chain(&SESSION_LIBRARIES).filter_map(|name| config.parameters.get_key_value(*name));
    args.extend(declared.map(|(name, value)| format!("--{name}={value}")));
    // A `hostssl` rule is valid only with TLS.
    args.push(format!("--ssl={}", config.tls.is_some()));
    args.extend(["-D".to_string(), pg.site.dir.pgdata_new().display().to_string(), DATABASE.to_string()]);
    let failed = |why: String| Error::ProgramFailed { program: "postgres", why };
    // The statements are shorter than a pipe's smallest buffer, so the write does not block.
    let input =
        std::io::pipe().and_then(|(reader, mut writer)| writer.write_all(sql.as_bytes()).map(|()| reader));
    let mut command = pg.program("postgres", &args);
    command.stdin(input.map_err(|e| failed(e.to_string()))?);
    let ended = timeout(SINGLE_USER_LIMIT, run("postgres", command)).await;
    let output = ended.map_err(|_| failed(format!("timed out after {SINGLE_USER_LIMIT:?}")))??;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The first row of `INVALID_RULES` in `output`.
fn invalid_rule(output: &str, rules: &[String]) -> Option<Error> {
    let (number, why) = output.split_once("invalid\t")?.1.lines().next()?.split_once('\t')?;
    let number: usize = number.parse().unwrap_or_default();
    // PostgreSQL quotes the word that it cannot read, which may be part of a password.
    let is_secret = rules.get(number.wrapping_sub(1)).is_none_or(|rule| is_secret_rule(rule));
    let why = why.split_once([':', '"']).filter(|_| is_secret).map_or(why, |(start, _)| start.trim_end());
    Some(rule_error(number, why))
}

fn rule_error(number: usize, why: &str) -> Error {
    Error::FirstStart(format!("hba rule {number}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secrets::Password;

    #[test]
    fn password_file_must_contain_exactly_one_nonempty_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["#hush", "#hush\n", "#hush\r\n"] {
            std::fs::write(file.path(), text).unwrap();
            assert!(Password::new("#hush").unwrap().made(&verifier(file.path()).unwrap()));
        }
        for text in ["", "\n", "hush\nhush", "hush".repeat(300).as_str()] {
            std::fs::write(file.path(), text).unwrap();
            let why = verifier(file.path()).unwrap_err().to_string();
            assert!(why.starts_with("TAN0075") && !why.contains("hush"), "{why}");
        }
    }
}
