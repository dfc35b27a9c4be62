//! `doctor --bundle`: writes the files of all reachable members to one archive. Each agent removes its secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, anyhow, bail};
use api::endpoints;
use doctor::Diagnosis;
use flate2::Compression;
use flate2::write::GzEncoder;
use itertools::Itertools as _;

use crate::globals::Globals;
use crate::output;

pub async fn write(
    path: &Path,
    server_logs: bool,
    diagnosis: Result<Diagnosis>,
    globals: &Globals,
) -> Result<ExitCode> {
    let client = globals.client()?;
    let advice = "Without an agent, collect the output of 'tanist logs' on each host";
    let answers = client
        .call_members(endpoints::bundle(server_logs))
        .await
        .map_err(|why| anyhow!("{why}. {advice}"))?;
    let mut files = BTreeMap::new();
    let mut missing = BTreeMap::new();
    for (member, answer) in answers {
        match answer {
            Ok(part) => {
                files.extend(part.files.into_iter().map(|(name, text)| (format!("{member}/{name}"), text)))
            }
            Err(why) => drop(missing.insert(member, why)),
        }
    }
    if files.is_empty() {
        bail!("TAN0794: no member has provided its files ({})", missing.values().unique().join("; "));
    }
    match diagnosis {
        Ok(diagnosis) => files.insert("doctor.txt".into(), summary(&diagnosis)),
        Err(why) => missing.insert("doctor".into(), why.to_string()),
    };
    let notes = missing.iter().map(|(name, why)| format!("Not included: {name} ({why}).\n")).join("");
    files.insert("missing.txt".into(), notes.clone());
    save(path, &files).map_err(|why| {
        anyhow!("TAN0794: could not write '{}': {why}. Specify another file", path.display())
    })?;
    let caution = if server_logs {
        "The output of servers and hooks can contain your data."
    } else {
        "It has no server logs."
    };
    let document = serde_json::json!({ "file": path.to_string_lossy(), "missing": missing });
    output::finish(globals.json, &document, &format!("{notes}Wrote {}. {caution}", path.display()))
}

/// Leaves out the text, because a finding can quote a configuration file and no agent has scrubbed it.
fn summary(diagnosis: &Diagnosis) -> String {
    let mut text =
        "The findings of 'tanist doctor', most severe first. Their text is omitted, because it can quote a \
        configuration file.\nThe manual explains each code under \"Error codes\" (docs/reference/errors).\n\n"
            .to_string();
    for found in &diagnosis.findings {
        text += &format!("{} {} {}\n", found.severity, found.code, found.subject);
    }
    text
}

fn save(path: &Path, files: &BTreeMap<String, String>) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(output::now_ms() / 1000);
        archive.append_data(&mut header, format!("tanist-bundle/{name}"), text.as_bytes())?;
    }
    let bytes = archive.into_inner()?.finish()?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(&bytes).inspect_err(|_| drop(std::fs::remove_file(path)))
}
