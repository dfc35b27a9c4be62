//! Installs the systemd units that start Tanist at boot. They are the packaged units, with this host's paths.

use std::path::Path;
use std::process::Command;

use guard::unit::drop_in;
use host_config::HostConfig;

use super::HostError;

pub const UNIT: &str = "tanist";
/// The unit of a member.
pub const MEMBER: &str = include_str!("../../../../packaging/systemd/tanist.service");
/// The unit of a standalone proxy.
pub const PROXY: &str = include_str!("../../../../packaging/systemd/tanist-proxy.service");
/// The unit of `tanist steer`.
pub const STEER: &str = include_str!("../../../../packaging/systemd/tanist-steer.service");
/// The drop-in for a PostgreSQL that keeps running in its own unit.
pub const POSTGRES: &str = include_str!("../../../../packaging/systemd/postgres.conf");
/// The directories to search for an existing unit. New units are written to the first.
const DIRECTORIES: [&str; 3] =
    ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system"];

/// Whether systemd runs here; see `sd_booted(3)`.
#[must_use]
pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Installs the member's unit unless one exists. Returns false if systemd is not running or the unit cannot
/// be written.
#[must_use]
pub fn install(config: &Path) -> bool {
    if !is_booted() {
        return false;
    }
    let file = |folder: &str| Path::new(folder).join(format!("{UNIT}.service"));
    if DIRECTORIES.iter().any(|f| file(f).exists()) {
        return true;
    }
    text(MEMBER, Some(config)).is_ok_and(|text| std::fs::write(file(DIRECTORIES[0]), text).is_ok())
}

/// Substitutes this program's path, and `config` if given, into a packaged unit. Fails if a path has
/// characters that systemd would interpret.
pub fn text(packaged: &str, config: Option<&Path>) -> Result<String, HostError> {
    let program = std::env::current_exe().map_err(|e| HostError::Unit(e.to_string()))?;
    let mut text = packaged.to_string();
    if let Some(config) = config {
        if let Ok(host) = HostConfig::load(config) {
            text = text.replace("=/var/lib/tanist", &format!("={}", plain(&host.data_dir)?));
        }
        let usual = packaged.lines().find_map(|line| line.split_once("--config "));
        text = text.replace(usual.expect("each unit names a configuration").1, plain(config)?);
    }
    Ok(text.replace("=/usr/bin/tanist ", &format!("={} ", plain(&program)?)))
}

fn plain(path: &Path) -> Result<&str, HostError> {
    let special = |c: char| c.is_whitespace() || c.is_control() || "%$\"'\\".contains(c);
    let why = || format!("path '{}' contains whitespace, a quote, %, $ or a backslash", path.display());
    path.to_str().filter(|p| !p.contains(special)).ok_or_else(|| HostError::Unit(why()))
}

/// Checks that PostgreSQL can run in the named systemd unit. Fails if the unit is running anything other than
/// the server for `pgdata`.
pub fn check(name: &str, pgdata: Option<&Path>) -> Result<(), HostError> {
    let no = |why: &str| HostError::Unit(format!("cannot run PostgreSQL in unit '{name}': {why}"));
    host_config::check_unit(name).map_err(no)?;
    if !is_booted() || postgres::RunAs::current().uid != 0 {
        return Err(no("systemd and root privileges are required"));
    }
    let show = |what| systemctl(&["show", "--value", "-p", what, name]).map_err(|why| no(&why));
    if show("LoadState")? != "loaded" {
        return Err(no("the unit does not exist or is masked"));
    }
    if show("Type")? == "oneshot" {
        return Err(no("the unit does not run a server; specify one such as postgresql@15-main"));
    }
    let main: i32 = show("MainPID")?.trim().parse().unwrap_or(0);
    if main != 0 && !pgdata.is_some_and(|pgdata| guard::tree::pids(pgdata).contains(&main)) {
        return Err(no("the unit is running another process, which would be stopped"));
    }
    text(POSTGRES, None).map(drop)
}

/// Installs the drop-in that puts unit `name` under the guard's control.
pub fn drive(name: &str, config: &Path) -> Result<(), String> {
    let (file, text) = (drop_in(name), text(POSTGRES, Some(config)).map_err(|e| e.to_string())?);
    let made = file.parent().map_or(Ok(()), std::fs::create_dir_all);
    made.and_then(|()| std::fs::write(&file, text)).map_err(|e| format!("{}: {e}", file.display()))?;
    // The guard starts the unit, so it must not start at boot. This command also reloads systemd.
    systemctl(&["disable", name]).map(drop)
}

/// Returns the command's output. systemd applies its own timeout.
pub(super) fn systemctl(args: &[&str]) -> Result<String, String> {
    let output = Command::new("systemctl").args(args).output().map_err(|e| format!("systemctl: {e}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_string());
    }
    Err(format!("systemctl {}: {}", args.join(" "), os::last_lines(&output)))
}
