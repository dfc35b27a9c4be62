//! Gives the operator's environment variables to the programs that this process starts.

use host_config::{ConfigError, HostConfig};

pub fn load(config: &HostConfig) -> Result<(), ConfigError> {
    if let Some(path) = config.environment_file() {
        postgres::command::configure_environment(host_config::environment::read(path)?);
    }
    Ok(())
}
