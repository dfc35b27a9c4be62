//! Cluster-wide settings as the API gives and takes them, and as text that people edit.
//!
//! The text is TOML. What is not named in it has its default, so a line that is taken out undoes
//! what it said.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use cluster::policy::{compare_limit, is_logical, senders_min};
use cluster::state::OldSettings;
use cluster::{ClusterState, Durability, Promotion, Settings, Timing};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

pub mod proxy;
pub mod value;

/// The top-level keys of the text, apart from `proxy`.
pub const KEYS: [&str; 9] = [
    "durability",
    "acks",
    "promotion",
    "across_zones",
    "clone_rate_mb",
    "hba",
    "ident",
    "parameters",
    "timing",
];

/// `GET /v1/settings`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SettingsDocument {
    /// Those in force.
    pub settings: Settings,
    /// The revision with which they came.
    pub since: u64,
    /// Those of before, oldest first.
    pub old: Vec<OldSettings>,
    /// By member, what waits for a restart of its server.
    pub waiting: BTreeMap<String, Vec<String>>,
    /// By member, why its proxy has not applied all proxy settings.
    pub proxies_pending: BTreeMap<String, String>,
    /// The agreed protocol level; 0 from an agent that is too old to report it.
    pub level: u32,
}

/// `PUT /v1/settings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsBody {
    /// All of them.
    pub settings: Settings,
    /// The revision that they were edited from: refused if others have come since.
    pub from: Option<u64>,
    /// Only say what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

/// What became of settings that were put.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SettingsOutcome {
    /// In one sentence.
    pub said: String,
    /// What differs from before, a line each.
    pub changes: Vec<String>,
    /// What waits for a restart.
    pub restart: Vec<RestartParameter>,
    /// Changed proxy settings that take effect only when a proxy is restarted.
    pub proxy_restart: Vec<String>,
    /// What else follows from them that nobody would expect, a sentence each.
    pub remarks: Vec<String>,
    /// Members whose PostgreSQL could not be asked, and why.
    pub unasked: BTreeMap<String, String>,
    /// The revision of the settings in force.
    pub since: u64,
    /// Nothing was changed.
    pub dry_run: bool,
}

/// A parameter that PostgreSQL takes only when it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestartParameter {
    /// Its name.
    pub name: String,
    /// As servers run with it, in PostgreSQL's own unit.
    pub from: String,
    /// As it is to be; empty: as built.
    pub to: String,
    /// Where the leader has to be restarted first, and where its standbys; `None`: in any order.
    pub leader_first: Option<bool>,
}

impl RestartParameter {
    /// The order follows from name and direction.
    #[must_use]
    pub fn new(name: &str, from: &str, to: &str) -> Self {
        let leader_first = compare_limit(name, from, to).map(std::cmp::Ordering::is_lt);
        Self { name: name.into(), from: from.into(), to: to.into(), leader_first }
    }
}

/// What follows from `new` settings, in the cluster as it is, that nobody would expect.
#[must_use]
pub fn remarks(state: &ClusterState, new: &Settings) -> Vec<String> {
    let old = &state.settings;
    let mut all = Vec::new();
    let there = state.newest_rule().map_or(0, |r| r.rule.standbys().len());
    if new.acks > old.acks && new.acks as usize > there && new.durability != Durability::Async {
        all.push(format!(
            "Commits wait for {} standbys only once so many stream; now {there} can.",
            new.acks
        ));
    }
    if is_logical(&old.parameters) && !is_logical(&new.parameters) {
        all.push("Each server drops its logical slots at its next start.".to_string());
    }
    for name in ["max_wal_senders", "max_replication_slots"] {
        let asked = new.parameters.get(name).filter(|value| old.parameters.get(name) != Some(value));
        let least = senders_min(state.members.len());
        if asked.and_then(|value| value.trim().parse().ok()).is_some_and(|asked: usize| asked < least) {
            all.push(format!("Servers run with {name} = {least} all the same: the members need so many."));
        }
    }
    if proxy::restricts_databases(&new.proxy) && !proxy::restricts_databases(&old.proxy) {
        let hint = "'proxy.database.*={}' admits the others.";
        all.push(format!("The members' proxies refuse every database that has no entry; {hint}"));
    }
    all
}

/// Whoever has no token is shown this where a value may hold a password.
pub const HIDDEN: &str = "(set, not shown)";

/// The revision that a text was made from stands behind this, in its first line.
const REVISION: &str = "# Settings of the cluster, revision ";

/// The text of `settings`.
#[must_use]
pub fn to_text(settings: &Settings, since: u64) -> String {
    let quoted = |text: &str| Value::String(text.to_string()).to_string();
    let mut text = format!("{REVISION}{since}. What is not named has its default.\n\n");
    let mut add = |line: String| text.push_str(&(line + "\n"));
    add(format!("durability = \"{}\" # quorum, quorum-relaxed or async", settings.durability));
    add(format!("acks = {} # standbys that acknowledge each commit", settings.acks));
    add(format!("promotion = \"{}\" # auto, pg_promote, pg_ctl or trigger_file", settings.promotion));
    add(format!(
        "across_zones = {} # commits wait for another zone than the leader's",
        settings.across_zones
    ));
    add(format!(
        "clone_rate_mb = {} # MB/s for a new copy of the database; 0: no limit",
        settings.clone_rate_mb
    ));
    for (name, lines) in [("hba", &settings.hba), ("ident", &settings.ident)] {
        add(format!("\n# Lines of pg_{name}.conf for every member."));
        add(format!("{name} = ["));
        lines.iter().for_each(|line| add(format!("  {},", quoted(line))));
        add("]".to_string());
    }
    add("\n# Parameters of PostgreSQL for every member.\n[parameters]".to_string());
    for (name, value) in &settings.parameters {
        let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        add(format!("{} = {}", if plain { name.clone() } else { quoted(name) }, quoted(value)));
    }
    let usual = Settings::default().timing.named();
    add("\n# Patience and deadlines, in milliseconds.\n[timing]".to_string());
    for ((name, value), (_, usual)) in settings.timing.named().into_iter().zip(usual) {
        let name = name.trim_start_matches("timing.");
        let mark = if value == usual { "# " } else { "" };
        add(format!("{mark}{name} = {value}"));
    }
    add("\n# Settings of the members' own proxies. A text without this section leaves them unchanged.".into());
    add(if settings.proxy.is_empty() { "# [proxy]" } else { "[proxy]" }.to_string());
    text + &proxy::to_text(&settings.proxy)
}

/// The revision that a text was made from, if it says so.
#[must_use]
pub fn revision_of(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(REVISION))?;
    line.split('.').next()?.trim().parse().ok()
}

/// The settings that a text says.
///
/// # Errors
/// What is wrong with it, in words.
pub fn from_text(text: &str) -> Result<Settings, String> {
    from_text_over(text, &Settings::default())
}

/// Like `from_text`, but a text without a `[proxy]` section keeps the proxy settings of `now`: it may
/// have been written before there were any.
///
/// # Errors
/// What is wrong with the text.
pub fn from_text_over(text: &str, now: &Settings) -> Result<Settings, String> {
    let mut table: Table =
        text.parse().map_err(|e| format!("not valid TOML: {}", text_file::toml_error(text, &e)))?;
    let proxy = match table.remove("proxy") {
        None => now.proxy.clone(),
        Some(Value::Table(section)) => proxy::from_table(section)?,
        Some(_) => return Err("'proxy' must be a section: [proxy]".to_string()),
    };
    if let Some(other) = table.keys().find(|key| !KEYS.contains(&key.as_str())) {
        return Err(format!("there is no setting '{other}'; PostgreSQL's own stand under [parameters]"));
    }
    let timing = table.get("timing").and_then(Value::as_table).cloned().unwrap_or_default();
    if let Some(other) = timing.keys().find(|key| !is_timing(key)) {
        return Err(format!("there is no setting 'timing.{other}'"));
    }
    if let Some(Value::Table(parameters)) = table.get_mut("parameters") {
        for (name, value) in parameters.iter_mut() {
            let said = match &*value {
                Value::String(text) => text.clone(),
                Value::Integer(number) => number.to_string(),
                Value::Float(number) => number.to_string(),
                Value::Boolean(on) => if *on { "on" } else { "off" }.to_string(),
                Value::Datetime(_) | Value::Array(_) | Value::Table(_) => {
                    return Err(format!("the value of '{name}' must be text in quotes"));
                }
            };
            *value = Value::String(said);
        }
    }
    // Strings are read as on the command line: in any case, and with units.
    let mut typed = take_strings(&mut table, "");
    if let Some(Value::Table(timing)) = table.get_mut("timing") {
        typed.extend(take_strings(timing, "timing."));
    }
    let rest = Value::Table(table)
        .try_into()
        .map_err(|e: toml::de::Error| text_file::without_values(e.message()))?;
    let mut settings = Settings { proxy, ..rest };
    typed.iter().try_for_each(|(name, value)| set(&mut settings, name, value))?;
    Ok(settings)
}

/// Whether a text is valid TOML that has only comments and empty sections.
#[must_use]
pub fn is_blank(text: &str) -> bool {
    let is_empty = |section: &Value| section.as_table().is_some_and(Table::is_empty);
    text.parse::<Table>().is_ok_and(|table| table.values().all(is_empty))
}

fn take_strings(table: &mut Table, prefix: &str) -> Vec<(String, String)> {
    let mut taken = Vec::new();
    table.retain(|key, value| {
        let text = value.as_str().filter(|text| key != "parameters" && !text.is_empty());
        taken.extend(text.map(|text| (format!("{prefix}{key}"), text.to_string())));
        text.is_none()
    });
    taken
}

fn is_timing(name: &str) -> bool {
    let timing = Settings::default().timing.named();
    timing.iter().any(|(known, _)| known.trim_start_matches("timing.") == name)
}

/// Changes one setting. `text` is read as by [`value::read`]; an empty one restores the default. The prefix
/// `parameters.` marks a name as PostgreSQL's.
///
/// # Errors
/// What is wrong with the value, in words.
pub fn set(settings: &mut Settings, name: &str, text: &str) -> Result<(), String> {
    let (written, text) = (name.trim(), text.trim());
    let name = written.to_ascii_lowercase();
    // A custom parameter of PostgreSQL with one of our prefixes keeps its meaning.
    let is_parameter = settings.parameters.contains_key(&name);
    if name.starts_with("proxy.") && !is_parameter {
        // Names of databases and users keep their case.
        return proxy::set(&mut settings.proxy, &written["proxy.".len()..], text);
    }
    if name == "proxy" || name.starts_with("timing.") && !is_parameter || KEYS.contains(&name.as_str()) {
        return set_own(settings, &name, value::read(&name, text)?.unwrap_or_default().trim());
    }
    let name = name.strip_prefix("parameters.").filter(|_| !is_parameter).unwrap_or(&name);
    match value::read(name, text)? {
        Some(value) => settings.parameters.insert(name.to_string(), value),
        None => settings.parameters.remove(name),
    };
    Ok(())
}

/// Changes a setting of Tanist's own.
fn set_own(settings: &mut Settings, name: &str, value: &str) -> Result<(), String> {
    let usual = Settings::default();
    let wrong = |wanted: &str| format!("invalid value '{value}' for {name}: it takes {wanted}");
    let is = |word: &str| word.replace('_', "-").eq_ignore_ascii_case(&value.replace('_', "-"));
    match name {
        "durability" => {
            let all = [Durability::Quorum, Durability::QuorumRelaxed, Durability::Async];
            let found = all.into_iter().find(|d| is(&d.to_string()) || value.is_empty());
            settings.durability = found.ok_or_else(|| wrong("quorum, quorum-relaxed or async"))?;
        }
        "promotion" => {
            let all = [Promotion::Auto, Promotion::PgPromote, Promotion::PgCtl, Promotion::TriggerFile];
            let found = all.into_iter().find(|p| is(&p.to_string()) || value.is_empty());
            settings.promotion = found.ok_or_else(|| wrong("auto, pg_promote, pg_ctl or trigger_file"))?;
        }
        "acks" if value.is_empty() => settings.acks = usual.acks,
        "acks" => settings.acks = value.parse().map_err(|_| wrong("a whole number"))?,
        "timing" if is("default") || value.is_empty() => settings.timing = usual.timing,
        "timing" if is("wide-area") => settings.timing = Timing::wide_area(),
        "timing" => return Err(wrong("default or wide-area; single constants are set as timing.NAME")),
        "clone_rate_mb" if value.is_empty() => settings.clone_rate_mb = usual.clone_rate_mb,
        "clone_rate_mb" => {
            let number = value.strip_suffix("MB/s").or(value.strip_suffix("MB")).unwrap_or(value);
            settings.clone_rate_mb = number.trim_end().parse().map_err(|_| wrong("whole MB/s"))?;
        }
        "across_zones" if value.is_empty() => settings.across_zones = usual.across_zones,
        "across_zones" => {
            settings.across_zones = value::boolean(value).ok_or_else(|| wrong("true or false"))?
        }
        "proxy" if value.is_empty() => settings.proxy.clear(),
        "proxy" if is("recommended") => settings.proxy = proxy::recommended(),
        "proxy" => return Err("proxy takes 'recommended' or nothing; set single keys as proxy.KEY".into()),
        "hba" | "ident" => {
            return Err(format!("lines of pg_{name}.conf are changed by 'settings {name} add' and 'remove'"));
        }
        _ => return set_timing(&mut settings.timing, name, value),
    }
    Ok(())
}

fn set_timing(timing: &mut Timing, name: &str, value: &str) -> Result<(), String> {
    let constant = name.strip_prefix("timing.").unwrap_or(name);
    if !is_timing(constant) {
        let hint = if is_timing(&format!("{constant}_ms")) {
            format!("; did you mean '{name}_ms'?")
        } else {
            String::new()
        };
        return Err(format!("there is no setting '{name}'{hint}"));
    }
    let mut all = Table::try_from(&*timing).map_err(|e| e.to_string())?;
    all.remove(constant);
    if !value.is_empty() {
        let wrong = |why: String| format!("invalid value '{value}' for {name}: {why}");
        let ms = crate::times::count_of(value, Duration::from_millis(1)).map_err(wrong)?;
        let ms = u32::try_from(ms).map_err(|_| wrong("the duration is too large".to_string()))?;
        all.insert(constant.to_string(), Value::Integer(ms.into()));
    }
    *timing = all.try_into().map_err(|e: toml::de::Error| e.message().to_string())?;
    Ok(())
}

/// What waits and why, in lines that people read; none if nothing does.
#[must_use]
pub fn describe_restart(restart: &[RestartParameter]) -> String {
    let mut text = String::new();
    for r in restart {
        let to = if r.to.is_empty() { "its default" } else { &r.to };
        let order = match r.leader_first {
            Some(true) => "; leader first, as no standby may have less than it",
            Some(false) => "; standbys first, as none may have less than the leader",
            None => "",
        };
        let _ = writeln!(text, "  {}: {} to {to}{order}", r.name, r.from);
    }
    text
}

#[cfg(test)]
mod tests;
