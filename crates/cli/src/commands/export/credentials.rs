//! `export credentials`: lets a job with only a declaration use the other commands.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use host_config::HostConfig;
use host_setup::host::declared::api_access;

use crate::client::CONFIG;
use crate::output;

#[derive(clap::Args)]
pub struct Args {
    /// Directory for the files 'token' and 'ca.crt'.
    dir: PathBuf,
}

pub async fn run(args: &Args, json: bool) -> Result<ExitCode> {
    api_access::fetch(&HostConfig::load(CONFIG.as_ref())?, &args.dir).await?;
    let [token, ca] = ["token", "ca.crt"].map(|name| args.dir.join(name).display().to_string());
    let text = format!("TANIST_TOKEN_FILE={token}\nTANIST_API_CA_FILE={ca}");
    output::finish(json, &serde_json::json!({ "token_file": token, "ca_file": ca }), &text)
}
