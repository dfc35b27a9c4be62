//! Runs a stopped server in single-user mode, which writes a checkpoint without admitting any client.

use os::durable;

use crate::command::run;
use crate::config::parameters::ON_COMMAND_LINE;
use crate::config::upstream;
use crate::error::Result;
use crate::lifecycle::Lifecycle;

/// Single-user mode must not load extensions or wait for standbys.
const SINGLE_USER_SETTINGS: [(&str, &str); 3] =
    [("shared_preload_libraries", ""), ("synchronous_commit", "local"), ("synchronous_standby_names", "")];

impl Lifecycle {
    /// Recovers and shuts down the server, with `settings` in addition to its configuration.
    pub(crate) async fn run_single_user(&self, settings: &[(&str, &str)]) -> Result<()> {
        let (pg, features) = (&self.pg, self.pg.differences());
        self.scanner.forget_stopped_end();
        // Remove the standby file, because single-user mode does not support standby mode. Every later start
        // recreates it first.
        durable::remove(&pg.site.dir.conf(upstream::standby_file(features)))?;
        let mut args = vec!["--single".to_string(), "-D".into(), pg.site.dir.pgdata().display().to_string()];
        let all = ON_COMMAND_LINE.iter().chain(&SINGLE_USER_SETTINGS).chain(settings);
        args.extend(all.flat_map(|(name, value)| ["-c".to_string(), format!("{name}={value}")]));
        args.push("postgres".to_string());
        let ran = run("postgres", pg.program("postgres", &args)).await;
        upstream::make_standby(&pg.site.dir, features, pg.site.run_as)?;
        ran.map(drop)
    }
}
