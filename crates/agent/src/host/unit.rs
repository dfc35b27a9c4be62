//! A unit for systemd, where it runs: so that the host's next start is Tanist's as well.

use std::path::Path;

/// Its name, for `systemctl`.
pub const UNIT: &str = "tanist";
/// Folders in which an operator's or a package's unit may be, the first is ours to write to.
const FOLDERS: [&str; 3] =
    ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system"];

/// Sees to a unit that starts the host with the configuration at `config`, and says whether there
/// is one: not where systemd does not run (its own sign for that is a folder, see `sd_booted(3)`),
/// or where we may not write it. One that is there, as of a package, is left as it is.
#[must_use]
pub fn install(config: &Path) -> bool {
    if !Path::new("/run/systemd/system").is_dir() {
        return false;
    }
    let file = |folder: &str| Path::new(folder).join(format!("{UNIT}.service"));
    if FOLDERS.iter().any(|f| file(f).exists()) {
        return true;
    }
    let (own, Ok(program)) = (file(FOLDERS[0]), std::env::current_exe()) else { return false };
    std::fs::write(own, text(&program, config)).is_ok()
}

/// PostgreSQL stays when the agent is restarted, and ends with the unit: only the guard is told.
fn text(program: &Path, config: &Path) -> String {
    let (program, config) = (program.display(), config.display());
    format!(
        "[Unit]\nDescription=Tanist keeps PostgreSQL up\nWants=network-online.target\nAfter=network-online.target\n\n\
         [Service]\nExecStart={program} run --config {config}\nExecReload={program} --version\nExecReload=/bin/kill -USR2 $MAINPID\nKillMode=mixed\nTimeoutStopSec=5min\n\
         Restart=always\nRestartSec=1\nLimitNOFILE=65536\nTasksMax=infinity\n\n\
         [Install]\nWantedBy=multi-user.target\n"
    )
}
