//! The cluster settings as API documents and as editable TOML text.
//!
//! A key that the text omits has its default, so deleting a line resets that setting.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::LazyLock;
use std::time::Duration;

use cluster::backup::{BACKUP_LEVEL, BackupSettings};
use cluster::policy::{
    DetectionOutOfRange, Setting, Sizing, compare_limit, is_logical, senders_min, slots_min,
};
use cluster::state::{FIRST_LEVEL, OldSettings};
use cluster::{ClusterState, Durability, Settings, Timing};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use toml::{Table, Value};

pub mod backup;
mod parameters;
pub mod proxy;
pub mod value;

pub use parameters::MEMBER_PARAMETERS;

/// The key from which the failure detection timeouts are derived. It is not stored.
pub const FAILURE_DETECTION: &str = "failure_detection_ms";

/// The top-level keys of a settings file, except `backup` and `proxy`.
pub static KEYS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let stored = Settings::TABLE.iter().map(|row| row.key);
    stored.filter(|key| !matches!(*key, "backup" | "proxy")).chain([FAILURE_DETECTION]).collect()
});

/// JSON pointers to the settings that were added at a later compatibility level than their section. An older
/// client omits them unknowingly.
pub fn newer_paths() -> impl Iterator<Item = String> {
    let rows = Settings::TABLE.iter().chain(Timing::TABLE).filter(|row| row.level > FIRST_LEVEL);
    let backup = BackupSettings::TABLE.iter().filter(|row| row.level > BACKUP_LEVEL);
    rows.chain(backup).map(|row| format!("/{}", row.key.replace('.', "/")))
}

/// The current cluster settings and their previous revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SettingsDocument {
    /// The current settings.
    pub settings: Settings,
    /// Time after which an unreachable primary is considered failed. Equal to `timing.suspicion_ms`.
    pub failure_detection_ms: u64,
    /// The revision of the current settings.
    pub since: u64,
    /// Previous settings, oldest first.
    pub old: Vec<OldSettings>,
    /// By member, the parameters that are pending a restart of PostgreSQL.
    pub waiting: BTreeMap<String, Vec<String>>,
    /// By member, why its proxy has not applied all proxy settings.
    pub proxies_pending: BTreeMap<String, String>,
    /// The cluster's compatibility level; 0 from an agent that is too old to report it.
    pub level: u32,
}

/// A change of the cluster settings. At least one of `settings` and `failure_detection_ms` is required.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsBody {
    /// The complete new settings. An omitted key is reset to its default, unless its description says otherwise.
    pub settings: Option<Settings>,
    /// Sets `timing.suspicion_ms` and derives the timeouts that depend on it: 500 (the default) to 60000.
    /// Ignored if it equals `suspicion_ms` in a non-default `settings.timing`. To edit
    /// `timing.suspicion_ms` itself, omit this field or send `from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_detection_ms: Option<u64>,
    /// The revision on which the change is based. The request is refused if it is no longer current.
    pub from: Option<u64>,
    /// Validate the change without applying it.
    #[serde(default)]
    pub dry_run: bool,
}

impl SettingsBody {
    /// The settings that this request asks for, given the `current` ones.
    pub fn resolve(&self, current: &Settings) -> Result<Settings, DetectionOutOfRange> {
        let mut settings = self.settings.as_ref().unwrap_or(current).clone();
        // Ignore a `failure_detection_ms` that the client sent back unchanged, because applying it would
        // overwrite individually set timing values.
        let is_echo =
            |ms| self.settings.as_ref().is_some_and(|sent| self.echoes(&sent.timing, &current.timing, ms));
        if let Some(ms) = self.failure_detection_ms.filter(|ms| !is_echo(*ms)) {
            settings.set_failure_detection(ms, current.timing.async_wait_ms)?;
        }
        Ok(settings)
    }

    /// Whether the client sent back `failure_detection_ms` (`ms`) unedited.
    ///
    /// A repeated request must have the same result. So `ms` is compared with `current` only if the request
    /// sets `from`, which keeps it from being applied twice.
    fn echoes(&self, sent: &Timing, current: &Timing, ms: u64) -> bool {
        let omitted = Timing::default();
        if ms == sent.suspicion_ms {
            return *sent != omitted;
        }
        // `failure_detection_ms` and `suspicion_ms` differ, so the client edited or omitted one of them.
        if sent.suspicion_ms == omitted.suspicion_ms && sent.guard_deadline_ms == omitted.guard_deadline_ms {
            return false;
        }
        if self.from.is_some() {
            return ms == current.suspicion_ms;
        }
        sent.with_failure_detection(ms) == Ok(Timing { suspicion_ms: ms, ..*sent })
    }
}

/// The result of a change of the cluster settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SettingsOutcome {
    /// A one-sentence summary.
    pub said: String,
    /// One line for each changed setting.
    pub changes: Vec<String>,
    /// Changed parameters that require a restart of PostgreSQL.
    pub restart: Vec<RestartParameter>,
    /// Changed proxy settings that take effect only when a proxy is restarted.
    pub proxy_restart: Vec<String>,
    /// Notes about side effects of the change.
    pub remarks: Vec<String>,
    /// By member, why its PostgreSQL could not validate the settings.
    pub unasked: BTreeMap<String, String>,
    /// The revision of the settings in force.
    pub since: u64,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
    /// Whether the request changed anything.
    #[serde(default = "crate::requests::assume_changed")]
    pub changed: bool,
}

/// A PostgreSQL parameter that can only be set at server start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestartParameter {
    /// The name of the parameter.
    pub name: String,
    /// The running value, in the parameter's base unit.
    pub from: String,
    /// The new value; empty for PostgreSQL's default.
    pub to: String,
    /// True if the primary must be restarted first, false if the standbys must, null if the order does not
    /// matter.
    pub leader_first: Option<bool>,
}

impl RestartParameter {
    /// Derives the restart order from the parameter and from whether its value rises or falls.
    #[must_use]
    pub fn new(name: &str, from: &str, to: &str) -> Self {
        let leader_first = compare_limit(name, from, to).map(std::cmp::Ordering::is_lt);
        Self { name: name.into(), from: from.into(), to: to.into(), leader_first }
    }
}

/// Notes for the operator about surprising effects of the `new` settings on this cluster.
#[must_use]
pub fn remarks(state: &ClusterState, new: &Settings) -> Vec<String> {
    let old = &state.settings;
    let mut all = Vec::new();
    let there = state.newest_rule().map_or(0, |r| r.rule.standbys().len());
    if new.acks > old.acks && new.acks as usize > there && new.durability != Durability::Async {
        all.push(format!(
            "acks = {} takes effect when that many standbys are streaming (currently {there}).",
            new.acks
        ));
    }
    all.extend(async_wait_remark(old, new));
    all.extend(backup::remark(&old.backup, &new.backup));
    if is_logical(&old.parameters) && !is_logical(&new.parameters) {
        all.push("Each server before PostgreSQL 19 drops its logical slots at its next start.".to_string());
    }
    all.extend(override_remarks(old, new));
    for (name, least) in [
        ("max_wal_senders", senders_min(state.member_count())),
        ("max_replication_slots", slots_min(state.members_peak())),
    ] {
        let asked = new.parameters.get(name).filter(|value| old.parameters.get(name) != Some(value));
        if asked.and_then(|value| value.trim().parse().ok()).is_some_and(|asked: usize| asked < least) {
            all.push(format!("PostgreSQL runs with {name} = {least}, the minimum for this cluster."));
        }
    }
    if proxy::restricts_databases(&new.proxy) && !proxy::restricts_databases(&old.proxy) {
        let hint = "'proxy.database.*={}' admits the others.";
        all.push(format!("The members' proxies refuse every database that has no entry; {hint}"));
    }
    all
}

/// Names the values that a change of the sizing leads to, and the overrides that hide a changed parameter.
fn override_remarks(old: &Settings, new: &Settings) -> Vec<String> {
    let mut all = Vec::new();
    for (name, value) in
        new.sizing().parameters().filter(|sized| !old.sizing().parameters().any(|was| was == *sized))
    {
        all.push(match new.parameters.get(&name) {
            Some(set) => format!("{name} stays {set}; '{name}=' resets it to the new default, {value}."),
            None => format!("The default of {name} is {value}{}.", Sizing::version_note(&name)),
        });
    }
    for (node, own) in &new.member_parameters {
        let hidden = own.keys().filter(|name| old.parameters.get(*name) != new.parameters.get(*name));
        all.extend(hidden.map(|name| format!("{node} keeps its own value of {name}.")));
    }
    all
}

/// Explains why faster detection does not shorten an `async` failover as much as expected.
fn async_wait_remark(old: &Settings, new: &Settings) -> Option<String> {
    let (ms, wait) = (new.timing.suspicion_ms, new.timing.async_wait_ms);
    let needed = new.timing.with_failure_detection(ms).ok()?.async_wait_ms;
    (new.durability == Durability::Async && ms < old.timing.suspicion_ms && needed < wait).then(|| {
        format!(
            "A failover still waits {wait} ms for an unreachable primary, because timing.async_wait_ms \
             cannot be reduced in async mode. To reduce it to {needed} ms, set durability=quorum and \
             then {FAILURE_DETECTION}={ms} again."
        )
    })
}

/// Replaces a value that may hold a password, for clients without the API token.
pub const HIDDEN: &str = "(set, not shown)";

/// The prefix of a settings file's first line. The revision number follows it.
const REVISION: &str = "# Settings of the cluster, revision ";

/// The timing to which a settings file's `failure_detection_ms` is applied: the defaults, with the read lease
/// durations of `timing`'s preset. `with_failure_detection` uses those durations to tell whether the preset
/// is the default or the wide-area one.
fn text_base(timing: &Timing) -> Timing {
    let Timing { grant_ms, grant_wait_ms, .. } = timing.baseline();
    Timing { grant_ms, grant_wait_ms, ..Timing::default() }
}

/// Formats `settings`, which have revision `since`, as editable TOML.
#[must_use]
pub fn to_text(settings: &Settings, since: u64) -> String {
    let quoted = |text: &str| Value::String(text.to_string()).to_string();
    let mut text = format!("{REVISION}{since}. Omitted keys have their defaults.\n\n");
    let mut add = |line: String| text.push_str(&(line + "\n"));
    let values = json!(settings);
    for (key, shown) in settings.named().into_iter().filter(|(key, _)| !matches!(*key, "hba" | "ident")) {
        let hint = row(key).map_or("", |row| row.hint);
        add(format!("{key} = {} # {hint}", values[key].as_str().map_or(shown, quoted)));
    }
    // Individual `timing` keys can put this value out of range. It is then commented out.
    let detection = settings.timing.suspicion_ms;
    let derived = text_base(&settings.timing).with_failure_detection(detection).ok();
    let mark = if derived.is_some() { "" } else { "# " };
    add(format!("{mark}{FAILURE_DETECTION} = {detection} # time to detect an unreachable primary"));
    for (name, lines) in [("hba", &settings.hba), ("ident", &settings.ident)] {
        add(format!("\n# Lines of pg_{name}.conf for every member."));
        add(format!("{name} = ["));
        lines.iter().for_each(|line| add(format!("  {},", quoted(line))));
        add("]".to_string());
    }
    parameters::to_lines(settings).into_iter().for_each(&mut add);
    let Timing { grant_ms, grant_wait_ms, .. } = Timing::default();
    let usual = Timing { grant_ms, grant_wait_ms, ..derived.unwrap_or_default() }.named();
    add(format!("\n# Timeouts in milliseconds. A key set here overrides {FAILURE_DETECTION}.\n[timing]"));
    for ((name, value), (_, usual)) in settings.timing.named().into_iter().zip(usual) {
        let name = name.trim_start_matches("timing.");
        let mark = if value == usual { "# " } else { "" };
        add(format!("{mark}{name} = {value}"));
    }
    add("\n# Backups and restore tests. A file without this section leaves them unchanged.".into());
    add(backup::to_text(&settings.backup));
    add("\n# Settings of the members' own proxies. A file without this section leaves them unchanged.".into());
    add(if settings.proxy.is_empty() { "# [proxy]" } else { "[proxy]" }.to_string());
    text + &proxy::to_text(&settings.proxy)
}

/// Parses the revision from a settings file's header line, if that line is present.
#[must_use]
pub fn revision_of(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(REVISION))?;
    line.split('.').next()?.trim().parse().ok()
}

/// Parses settings from TOML. Omitted keys have their defaults.
pub fn from_text(text: &str) -> Result<Settings, String> {
    from_text_over(text, &Settings::default())
}

/// Like `from_text`, but a text without a `[backup]` or `[proxy]` section keeps those settings of `now`,
/// because it may predate these sections. The same holds for the sizing and the parameters of single members.
pub fn from_text_over(text: &str, now: &Settings) -> Result<Settings, String> {
    let mut table: Table =
        text.parse().map_err(|e| format!("not valid TOML: {}", text_file::toml_error(text, &e)))?;
    let proxy = match table.remove("proxy") {
        None => now.proxy.clone(),
        Some(Value::Table(section)) => proxy::from_table(section)?,
        Some(_) => return Err("'proxy' must be a section: [proxy]".to_string()),
    };
    let backup = match table.remove("backup") {
        None => now.backup.clone(),
        Some(Value::Table(section)) => backup::from_table(&section)?,
        Some(_) => return Err("'backup' must be a section: [backup]".to_string()),
    };
    if let Some(other) = table.keys().find(|key| !KEYS.contains(&key.as_str())) {
        return Err(format!("unrecognized setting '{other}'; put PostgreSQL parameters under [parameters]"));
    }
    let timing = table.get("timing").and_then(Value::as_table).cloned().unwrap_or_default();
    if let Some(other) = timing.keys().find(|key| !is_timing(key)) {
        return Err(format!("unrecognized setting 'timing.{other}'"));
    }
    parameters::convert_values(&mut table)?;
    let current = json!(now);
    for key in ["memory_mb", "wal_volume_mb", MEMBER_PARAMETERS] {
        if !table.contains_key(key) {
            table.insert(key.into(), Value::try_from(&current[key]).map_err(|e| e.to_string())?);
        }
    }
    let detection = table.remove(FAILURE_DETECTION);
    let has_preset = table.get("timing").is_some_and(Value::is_str);
    // Strings are read as on the command line: in any case, and with units.
    let mut typed = take_strings(&mut table, "");
    if let Some(Value::Table(timing)) = table.get_mut("timing") {
        typed.extend(take_strings(timing, "timing."));
    }
    let rest = Value::Table(table).try_into().map_err(|e| text_file::table_error(&e))?;
    let mut settings = Settings { proxy, backup, ..rest };
    typed.iter().try_for_each(|(name, value)| set(&mut settings, name, value))?;
    if let Some(value) = detection {
        // Keys under `[timing]` override the values derived from `failure_detection_ms`, so they are applied
        // last.
        if !has_preset {
            settings.timing = text_base(&settings.timing);
        }
        let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), ToString::to_string);
        set_detection(&mut settings, &plain(&value), now.timing.async_wait_ms)?;
        for (key, value) in &timing {
            set_timing(&mut settings.timing, &format!("timing.{key}"), &plain(value))?;
        }
    }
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
    Timing::TABLE.iter().any(|row| row.key.strip_prefix("timing.") == Some(name))
}

/// Changes one setting. `text` is read as by [`value::read`], and an empty text restores the default. The
/// prefix `parameters.` marks a name as PostgreSQL's.
pub fn set(settings: &mut Settings, name: &str, text: &str) -> Result<(), String> {
    let (written, text) = (name.trim(), text.trim());
    let name = written.to_ascii_lowercase();
    // An existing custom PostgreSQL parameter, such as `backup.x`, stays a PostgreSQL parameter.
    let is_parameter = settings.parameters.contains_key(&name);
    if name.starts_with("proxy.") && !is_parameter {
        // Names of databases and users keep their case.
        return proxy::set(&mut settings.proxy, &written["proxy.".len()..], text);
    }
    if let Some(key) = name.strip_prefix("backup.").filter(|_| !is_parameter) {
        return backup::set(&mut settings.backup, key, value::read(&name, text)?.unwrap_or_default().trim());
    }
    if let Some(key) = name.strip_prefix("member_parameters.").filter(|_| !is_parameter) {
        return parameters::set_for_member(settings, key, text);
    }
    let is_section = matches!(name.as_str(), "backup" | "proxy");
    if is_section || name.starts_with("timing.") && !is_parameter || KEYS.contains(&name.as_str()) {
        return set_own(settings, &name, value::read(&name, text)?.unwrap_or_default().trim());
    }
    let name = name.strip_prefix("parameters.").filter(|_| !is_parameter).unwrap_or(&name);
    match value::read(name, text)? {
        Some(value) => settings.parameters.insert(name.to_string(), value),
        None => settings.parameters.remove(name),
    };
    Ok(())
}

/// Changes a Tanist setting, as opposed to a PostgreSQL parameter.
fn set_own(settings: &mut Settings, name: &str, value: &str) -> Result<(), String> {
    let wrong = |wanted: &str| format!("invalid value '{value}' for {name}: expected {wanted}");
    let word = value.replace('_', "-").to_ascii_lowercase();
    match (name, word.as_str()) {
        (FAILURE_DETECTION, _) => set_detection(settings, value, settings.timing.async_wait_ms)?,
        ("timing", "" | "default") => settings.timing = Timing::default(),
        ("timing", "wide-area") => settings.timing = Timing::wide_area(),
        ("timing", _) => return Err(wrong("default or wide-area; set individual keys as timing.NAME")),
        ("backup", "") => settings.backup = BackupSettings::default(),
        ("backup", _) => {
            return Err("backup is a group of settings; set backup.repository to turn backups on".into());
        }
        ("proxy", "") => settings.proxy.clear(),
        ("proxy", "recommended") => settings.proxy = proxy::recommended(),
        ("proxy", _) => {
            return Err("proxy must be 'recommended' or empty; set individual keys as proxy.KEY".into());
        }
        (MEMBER_PARAMETERS, "") => settings.member_parameters.clear(),
        (MEMBER_PARAMETERS, _) => return Err("use 'tanist settings set --member MEMBER NAME=VALUE'".into()),
        ("hba" | "ident", _) => {
            return Err(format!("to change pg_{name}.conf, use 'tanist settings {name} add' or 'remove'"));
        }
        _ => match row(name).filter(|_| name != "parameters") {
            Some(row) => *settings = with_value(settings, row, value).map_err(wrong)?,
            None => set_timing(&mut settings.timing, name, value)?,
        },
    }
    Ok(())
}

fn row(key: &str) -> Option<&'static Setting> {
    Settings::TABLE.iter().find(|row| row.key == key)
}

/// Parses `text` by the setting's type and the unit in its name. The error says what was expected.
fn with_value(settings: &Settings, row: &Setting, text: &str) -> Result<Settings, &'static str> {
    // A failed parse becomes null, which no field accepts.
    let with = |value: Json| {
        let mut all = json!(settings);
        all[row.key] = value;
        serde_json::from_value::<Settings>(all).ok()
    };
    match json!(Settings::default())[row.key].take() {
        default if text.is_empty() => with(default).ok_or("a value"),
        Json::Bool(_) => with(json!(value::boolean(text))).ok_or("true or false"),
        Json::Number(_) if row.key.ends_with("_ms") => {
            let ms = crate::times::count_of(text, Duration::from_millis(1));
            with(json!(ms.ok())).ok_or("a duration, such as 5s")
        }
        Json::Number(_) if row.key.ends_with("_rate_mb") => {
            let number = text.strip_suffix("MB/s").or(text.strip_suffix("MB")).unwrap_or(text);
            with(json!(number.trim_end().parse::<u64>().ok())).ok_or("a whole number of MB/s")
        }
        Json::Number(_) if row.key.ends_with("_mb") => {
            let units = [("TB", 1 << 20), ("GB", 1 << 10), ("MB", 1), ("", 1)];
            let mb = units.iter().find_map(|(unit, mb)| {
                text.strip_suffix(unit)?.trim_end().parse::<u32>().ok()?.checked_mul(*mb)
            });
            with(json!(mb)).ok_or("a size, such as 512MB or 16GB")
        }
        Json::Number(_) => with(json!(text.parse::<u64>().ok())).ok_or("a whole number"),
        Json::Array(_) => {
            let names = text.split([',', ' ', '[', ']', '"', '\'']).filter(|name| !name.is_empty());
            with(names.collect()).ok_or("a list of names")
        }
        Json::String(_) | Json::Null | Json::Object(_) => {
            // An enum accepts its variants in any case, with hyphens or underscores.
            let variant = |separator| with(json!(text.to_ascii_lowercase().replace(['-', '_'], separator)));
            with(json!(text)).or_else(|| variant("-")).or_else(|| variant("_")).ok_or(row.hint)
        }
    }
}

fn set_detection(settings: &mut Settings, value: &str, current_wait_ms: u64) -> Result<(), String> {
    let ms = if value.is_empty() {
        settings.timing.baseline().suspicion_ms
    } else {
        crate::times::count_of(value, Duration::from_millis(1))
            .map_err(|why| format!("invalid value '{value}' for {FAILURE_DETECTION}: {why}"))?
    };
    settings.set_failure_detection(ms, current_wait_ms).map_err(|why| why.to_string())
}

fn set_timing(timing: &mut Timing, name: &str, value: &str) -> Result<(), String> {
    let constant = name.strip_prefix("timing.").unwrap_or(name);
    if !is_timing(constant) {
        let hint = if is_timing(&format!("{constant}_ms")) {
            format!("; did you mean '{name}_ms'?")
        } else if constant == FAILURE_DETECTION {
            format!("; did you mean '{FAILURE_DETECTION}'?")
        } else {
            String::new()
        };
        return Err(format!("unrecognized setting '{name}'{hint}"));
    }
    let mut all = Table::try_from(&*timing).map_err(|e| e.to_string())?;
    all.remove(constant);
    if !value.is_empty() {
        let wrong = |why: String| format!("invalid value '{value}' for {name}: {why}");
        let ms = crate::times::count_of(value, Duration::from_millis(1)).map_err(wrong)?;
        let ms = u32::try_from(ms).map_err(|_| wrong("the duration is too large".to_string()))?;
        all.insert(constant.to_string(), Value::Integer(ms.into()));
    }
    *timing = all.try_into().map_err(|e: toml::de::Error| text_file::without_values(e.message()))?;
    Ok(())
}

/// One line for each parameter that needs a restart, with the required restart order.
#[must_use]
pub fn describe_restart(restart: &[RestartParameter]) -> String {
    let mut text = String::new();
    for r in restart {
        let to = if r.to.is_empty() { "its default" } else { &r.to };
        let order = match r.leader_first {
            Some(true) => "; primary first, because a standby cannot have a lower value",
            Some(false) => "; standbys first, because a standby cannot have a lower value",
            None => "",
        };
        let _ = writeln!(text, "  {}: {} to {to}{order}", r.name, r.from);
    }
    text
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
