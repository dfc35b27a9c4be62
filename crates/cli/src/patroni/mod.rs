//! Patroni's configuration in our terms, and ours in Patroni's.
//!
//! Whatever is translated is taken out of the document, and what is left at the end is listed: so
//! a key that nobody here has heard of can't be dropped silently.
//!
//! Never prints a password, nor the value of a key that is left out.

mod document;
pub mod export;
mod host;
#[cfg(test)]
mod input_tests;
mod replica;
mod rules;
mod secrets;
mod settings;
mod source;
#[cfg(test)]
mod tests;
mod yaml;

pub use source::Configuration;

use document::{ImportError, MergedConfig};

/// What a `patroni.yml` comes to.
#[derive(Debug, serde::Serialize)]
pub struct Import {
    /// This host's `tanist.toml`.
    pub host: String,
    /// The cluster's settings, as `settings edit` takes them.
    pub settings: String,
    /// What has no counterpart: the key, and why.
    pub left_out: Vec<String>,
    /// What is to be done by hand, or will be different.
    pub notes: Vec<String>,
}

/// Translates a host's file; `dynamic` is what `patronictl show-config` printed.
pub fn import(file: Configuration, dynamic: Option<Configuration>) -> Result<Import, ImportError> {
    let mut document = MergedConfig::new(file, dynamic);
    let config = host::config(&mut document)?;
    config.check()?;
    let settings = settings::settings(&mut document)?;
    settings.check().map_err(String::from)?;
    // Without the line that names a revision: it would be held against the cluster's.
    let text = api::settings::to_text(&settings, 0);
    let settings = format!("# Settings of the cluster.\n{}", text.split_once('\n').unwrap_or_default().1);
    let (left_out, notes) = document.finish();
    Ok(Import { host: host_config::file::text(&config), settings, left_out, notes })
}
