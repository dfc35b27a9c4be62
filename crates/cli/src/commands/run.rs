//! `run`: the guard, which is the parent of PostgreSQL and of the agent.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use guard::GuardConfig;
use guard::unit::Unit;
use guard::vip::VipConfig;
use host_config::HostConfig;

use crate::client::CONFIG;
use crate::globals::Globals;
use crate::{local_host, logging};

#[derive(clap::Args)]
pub struct Args {
    /// Host configuration file (TOML). The default file need not exist if $TANIST_SEEDS is set.
    #[arg(long, value_name = "FILE", default_value = CONFIG)]
    pub config: PathBuf,
    /// Check that this version can run with the configuration, then exit.
    #[arg(long)]
    check: bool,
}

/// The guard's process must have no async runtime, and no other thread than the log writer.
pub fn run(args: &Args, _: &Globals) -> Result<ExitCode> {
    let config = HostConfig::load(&args.config)?;
    // After a re-exec PostgreSQL is already running, and exiting with an error would stop it.
    if !guard::is_reexecuted() {
        host_setup::mounts::check(&config, &args.config)?;
    }
    if args.check {
        host_setup::preflight::check(&config)?;
        warn_of_unusable_urls(&config);
        return Ok(ExitCode::SUCCESS);
    }
    logging::configure("guard", &config.log);
    local_host::prepare(&config)?;
    if !guard::is_reexecuted() {
        host_setup::host::declared::check(&config)?;
    }
    host_setup::mounts::record(&config, &args.config);
    let program = own_program()?.display().to_string();
    // A declared host may have no file, or mount it through a symlink whose target changes, so do not resolve
    // the path.
    let file =
        if config.is_declared() { std::path::absolute(&args.config) } else { args.config.canonicalize() };
    let file = file?.display().to_string();
    let socket = agent::guard_socket(&config);
    std::fs::create_dir_all(&config.data_dir)?;
    if let Some(dir) = socket.parent() {
        std::fs::create_dir_all(dir)?;
    }
    if config.durability == cluster::Durability::QuorumRelaxed {
        guard::log::write(
            "durability quorum-relaxed: commits may be acknowledged without replication while the standbys are unavailable",
        );
    }
    let command = |words: &[&str]| -> Vec<String> {
        let own = |word: &&str| (*word).to_string();
        std::iter::once(program.clone()).chain(words.iter().map(own)).chain([file.clone()]).collect()
    };
    let beside = config.proxy.as_ref().is_some_and(|p| p.enabled);
    let proxy = if beside { command(&["proxy", "--host", "--config"]) } else { Vec::new() };
    let agent = command(&["agent", "--config"]);
    let upgrade_check = command(&["run", "--check", "--config"]);
    let pgdata = agent::pgdata(&config);
    let virtual_ips = config.virtual_ip.as_ref().map(|v| VipConfig {
        interface: v.interface.clone(),
        addresses: v.addresses.iter().map(|net| net.0).collect(),
    });
    let unit = unit(&config);
    let (server_log, socket_link) = (local_host::server_log(&config), local_host::socket_link(&config));
    let HostConfig { data_dir: dir, allow_drills, .. } = config;
    guard::run(GuardConfig {
        dir,
        socket,
        pgdata,
        agent,
        proxy,
        upgrade_check,
        allow_drills,
        virtual_ips,
        unit,
        server_log,
        socket_link,
    })?;
    Ok(ExitCode::SUCCESS)
}

pub fn unit(config: &HostConfig) -> Option<Unit> {
    let name = config.postgres.as_ref()?.unit.clone()?;
    Some(Unit { name, socket: agent::guard_socket(config).with_file_name("unit.sock") })
}

/// The path from which to start the agent. `argv[0]` is preferred, so that an upgrade that retargets a
/// symbolic link takes effect without restarting the guard.
fn own_program() -> Result<PathBuf> {
    let name = std::env::args_os().next().map(PathBuf::from);
    let given = name.filter(|p| p.is_absolute() && p.is_file());
    Ok(given.map_or_else(std::env::current_exe, Ok)?)
}

/// These are not errors, because the agent runs without them and reads the files again for each message.
fn warn_of_unusable_urls(config: &HostConfig) {
    let Some(section) = &config.notifications else { return };
    for file in section.webhook_url_file.iter().chain(&section.ping_url_file) {
        if let Err(why) = api::client::Webhook::read(file) {
            eprintln!("warning: TAN0793: notifications cannot be sent: {why}");
        }
    }
}
