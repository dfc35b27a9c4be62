//! Finds what a running server has inherited from its service: variables, resource limits and confinement.

use std::fs;
use std::path::Path;

use host_config::PostgresSection;
use host_config::environment::{self, Variables};
use os::{RunAs, durable};

/// Variables that describe a login or a service, or that PostgreSQL sets itself. A trailing `_` makes a prefix.
const INCIDENTAL: &str = "DBUS_ DISPLAY HOSTNAME INVOCATION_ID JOURNAL_STREAM LANG LANGUAGE LC_ LISTEN_ LS_COLORS MAIL \
    MEMORY_PRESSURE_ MOTD_SHOWN NOTIFY_SOCKET OLDPWD PATRONI_ PGDATA PGLOCALEDIR PG_GRANDPARENT_PID PG_OOM_ PWD SHELL \
    SHLVL SSH_ SUDO_ SYSTEMD_ TANIST_ TERM WATCHDOG_ XDG_ _";

/// A row of /proc/PID/limits, its setting in systemd, and the value that Tanist's service usually has.
const LIMITS: [(&str, &str, u64); 4] = [
    ("Max stack size", "LimitSTACK", 8 << 20),
    ("Max core file size", "LimitCORE", 0),
    ("Max open files", "LimitNOFILE", 65_536),
    ("Max locked memory", "LimitMEMLOCK", 8 << 20),
];

#[derive(Clone, Default, derive_more::Debug)]
pub(super) struct Inherited {
    /// The text of the environment file.
    #[debug(skip)]
    environment: String,
    pub notices: Vec<String>,
}

impl Inherited {
    pub fn of(pid: i32) -> std::io::Result<Self> {
        let text = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
        Ok(Self::parse(&fs::read(format!("/proc/{pid}/environ"))?, &text("limits"), &text("attr/current")))
    }

    /// Stores the variables in `dir`, where only the agent's user can read them.
    pub fn configure(&self, dir: &Path, server: &mut PostgresSection) -> os::Result<()> {
        if !self.environment.is_empty() {
            let file = dir.join("postgres.env");
            durable::replace(&file, self.environment.as_bytes(), RunAs::current())?;
            server.environment_file = Some(file);
        }
        Ok(())
    }

    fn parse(environ: &[u8], limits: &str, label: &str) -> Self {
        let environ = String::from_utf8_lossy(environ);
        let all = environ.split('\0').filter_map(|entry| entry.split_once('='));
        let own: Variables = all
            .filter(|(name, _)| !is_incidental(name))
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        let (environment, omitted) = environment::render(&own);
        let kept: Vec<String> = own.into_keys().filter(|name| !omitted.contains(name)).collect();
        let mut notices = Vec::new();
        if !kept.is_empty() {
            notices.push(format!(
                "These environment variables are kept in postgres.environment_file: {}.",
                kept.join(", ")
            ));
        }
        if !omitted.is_empty() {
            notices.push(format!(
                "These environment variables are not kept, so set them in any command that needs them: {}.",
                omitted.join(", ").escape_debug()
            ));
        }
        let raised = raised_limits(limits).join(", ");
        if !raised.is_empty() {
            notices.push(format!("To keep the server's resource limits, first add these with 'systemctl edit tanist': {raised}."));
        }
        let label = label.trim_matches(['\0', '\n']);
        if !["", "kernel"].contains(&label) && !label.contains("unconfined") {
            notices.push(format!(
                "The server is confined as {label}, which may not apply when Tanist starts it."
            ));
        }
        Self { environment, notices }
    }
}

fn is_incidental(name: &str) -> bool {
    INCIDENTAL.split(' ').any(|word| name == word || (word.ends_with('_') && name.starts_with(word)))
}

fn raised_limits(limits: &str) -> Vec<String> {
    let mut raised = Vec::new();
    for (row, setting, usual) in LIMITS {
        match limits.lines().find_map(|line| line.strip_prefix(row)?.split_whitespace().next()) {
            Some("unlimited") => raised.push(format!("{setting}=infinity")),
            Some(soft) if soft.parse().is_ok_and(|soft: u64| soft > usual) => {
                raised.push(format!("{setting}={soft}"))
            }
            Some(_) | None => {}
        }
    }
    raised
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_state_is_kept_or_reported() {
        let environ = b"PWD=/\0LC_ALL=C\0KEY=hush\0PGPASSWORD=hush\0LONG=a\nhush\0";
        let limits = "Max stack size  16777216  unlimited\nMax core file size  unlimited  unlimited\nMax open files  1024  9";
        let found = Inherited::parse(environ, limits, "system_u:system_r:postgresql_t:s0\0");
        assert_eq!(found.environment, "KEY = 'hush'\n");
        let said = format!("{found:?}");
        for part in
            [": KEY.", ": LONG, PGPASSWORD.", ": LimitSTACK=16777216, LimitCORE=infinity.", "postgresql_t"]
        {
            assert!(said.contains(part) && !said.contains("hush"), "{said}");
        }
        assert!(Inherited::parse(b"PWD=/\0", "", "unconfined\n").notices.is_empty());
    }
}
