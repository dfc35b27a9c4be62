//! The file that `site link` writes and that `site follow` and `init --follow` read.

use std::path::Path;

use anyhow::{Result, anyhow};
use api::standby::StandbyLink;

pub fn read_link(path: &Path) -> Result<StandbyLink> {
    let text = text_file::read(path).map_err(|e| unusable(path, e))?;
    let link = serde_json::from_str(&text)
        .map_err(|_| unusable(path, "the file was not created by 'tanist site link'"))?;
    agent::standby::check(&link).map_err(|e| unusable(path, e))?;
    Ok(link)
}

pub fn unusable(path: &Path, why: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("TAN0092: could not use file '{}' for a link: {why}. Nothing was changed", path.display())
}
