//! What of Patroni's configuration concerns the whole cluster.

use cluster::{Durability, Settings};
use postgres::config::{hba, parameters};

use super::document::{Document, SECRET, scalar, truth};
use super::{replica, secrets};

/// Takes the cluster's settings out of the document.
pub fn settings(document: &mut Document) -> Settings {
    let mut settings = Settings { durability: durability(document), ..Settings::default() };
    if let Some(acks) = document.take("synchronous_node_count", |v| scalar(v)?.parse().ok()) {
        settings.acks = acks;
    }
    for key in ["postgresql.use_pg_rewind", "postgresql.use_slots"] {
        document.take(key, |value| truth(value).filter(|used| *used));
    }
    for (name, value) in
        document.take("postgresql.parameters", |v| v.as_object().cloned()).unwrap_or_default()
    {
        let name = name.to_ascii_lowercase();
        match parameter(&name, scalar(&value), &document.passwords) {
            Ok(value) => drop(settings.parameters.insert(name, value)),
            Err(why) => document.leave(&format!("postgresql.parameters.{name}"), &why),
        }
    }
    settings.clone_rate_mb = replica::rate_mb(document);
    settings.hba = rules(document, "postgresql.pg_hba", hba::File::Hba)
        .or_else(|| rules(document, "bootstrap.pg_hba", hba::File::Hba))
        .unwrap_or_default();
    settings.ident = rules(document, "postgresql.pg_ident", hba::File::Ident).unwrap_or_default();
    document.note(
        "whoever has a password may log in by TLS, unless the last line of hba is 'host all all all reject'",
    );
    settings
}

fn durability(document: &mut Document) -> Durability {
    let mode = document.take("synchronous_mode", |v| if v == "quorum" { Some(true) } else { truth(v) });
    match (mode, document.take("synchronous_mode_strict", truth)) {
        (Some(true), Some(true)) => Durability::Quorum,
        (Some(true), _) => Durability::QuorumRelaxed,
        _ => {
            document.note("synchronous_mode is off, so durability is \"async\": a failover may lose commits. With \"quorum\" it loses none");
            Durability::Async
        }
    }
}

fn parameter(name: &str, value: Option<String>, passwords: &[String]) -> Result<String, String> {
    let mut value = value.ok_or("its value is neither text nor number")?;
    if secrets::in_parameter(name, &value, passwords) {
        return Err(SECRET.to_string());
    }
    if name == "wal_keep_segments" {
        return Err(
            "PostgreSQL 13 and newer refuse it: set wal_keep_size if the members' slots are not enough"
                .to_string(),
        );
    }
    // Names from before 9.6, which Patroni's samples still have.
    if name == "wal_level" && matches!(value.as_str(), "hot_standby" | "archive") {
        value = "replica".to_string();
    }
    // These are octal, and YAML has taken the zero away.
    if (name.ends_with("_permissions") || name == "log_file_mode")
        && value.len() == 3
        && value.starts_with(['6', '7'])
    {
        value.insert(0, '0');
    }
    parameters::check(name, &value).map(|()| value).map_err(only_why)
}

fn rules(document: &mut Document, key: &str, file: hba::File) -> Option<Vec<String>> {
    let mut taken = Vec::new();
    for (nth, line) in document.list(key)?.into_iter().enumerate() {
        let fits = if secrets::in_rule(&line) { Err(SECRET.to_string()) } else { file.fits(&line) };
        match fits {
            Ok(()) => taken.push(line),
            Err(why) => document.leave(&format!("{key}, line {}", nth + 1), &why),
        }
    }
    Some(taken)
}

fn only_why(error: postgres::Error) -> String {
    if let postgres::Error::BadParameter { why, .. } = error { why } else { error.to_string() }
}
