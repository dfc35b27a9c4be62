//! Removes the secrets that this host knows from text that leaves the cluster.
//!
//! Tanist logs no secret itself. This covers what it cannot control, such as the output of a hook, or PostgreSQL's
//! report of a failed `archive_command`.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster::policy::is_proxy_sql;
use cluster::{ClusterState, Settings, redact};
use host_config::HostConfig;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::base::paths::server_dir;

const HIDDEN: &str = "[hidden]";
/// Shorter words would match ordinary text.
const WORD_BYTES_MIN: usize = 6;
const FILE_BYTES_MAX: u64 = 32 << 10;
/// The parts of a host's configuration that have free text, such as commands.
const FREE_TEXT: [&str; 6] =
    ["/hooks", "/replica", "/first_start", "/restore", "/notifications/command", "/traces"];
/// Those of them that are commands.
const COMMANDS: [&str; 3] = ["/hooks", "/replica", "/notifications/command"];
/// Words that commands often contain, and without which Tanist's own sentences would be unreadable.
const TERMS: [&str; 13] = [
    "archive",
    "backup",
    "basebackup",
    "cluster",
    "command",
    "failover",
    "leader",
    "pgbackrest",
    "postgres",
    "primary",
    "replica",
    "standby",
    "tanist",
];
const READ_LIMIT: Duration = Duration::from_secs(5);

/// Stays locked during I/O, so that a file that hangs does not take another thread with each attempt.
static READING: Mutex<()> = Mutex::const_new(());

#[derive(Default)]
pub struct Scrubber {
    /// Longest first, so that no part of a secret remains.
    words: Vec<String>,
}

impl Scrubber {
    pub async fn load(config: &Arc<HostConfig>, state: &Arc<ClusterState>) -> Result<Self, String> {
        let config = config.clone();
        let state = state.clone();
        let reading = async {
            let turn = READING.lock().await;
            spawn_blocking(move || (Self::read(&config, &state), turn)).await
        };
        match timeout(READ_LIMIT, reading).await {
            Ok(Ok((scrubber, _))) => Ok(scrubber),
            Ok(Err(_)) | Err(_) => Err("timed out reading the files with secrets".into()),
        }
    }

    pub fn text(&self, text: &str) -> String {
        self.words.iter().fold(text.to_string(), |text, word| text.replace(word, HIDDEN))
    }

    /// Scrubs each string of `document`, and formats it.
    pub fn json(&self, mut document: Value) -> String {
        each_string("", &mut document, &mut |_, text| *text = self.text(text));
        format!("{document:#}\n")
    }

    fn read(config: &HostConfig, state: &ClusterState) -> Self {
        let mut scrubber = Self::default();
        let mut host = json!(config);
        scrubber.add_named_files(&mut host);
        for pointer in COMMANDS {
            if let Some(part) = host.pointer_mut(pointer) {
                each_string("", part, &mut |_, text| scrubber.add_words(text));
            }
        }
        scrubber.add_url_parts(config.traces.as_deref().unwrap_or_default());
        // The file may have changed since these were read.
        postgres::command::configured_values().for_each(|value| scrubber.add_words(value));
        let passwords = server_dir(config).ok().and_then(|dir| dir.secrets().read_dir().ok());
        for entry in passwords.into_iter().flatten().flatten() {
            scrubber.add_file(&entry.path());
        }
        let mut user_lists = BTreeSet::new();
        for settings in state.old_settings.iter().map(|old| &old.settings).chain([&state.settings]) {
            scrubber.add_settings(settings);
            user_lists.extend(settings.proxy.get("auth.file"));
        }
        for value in user_lists {
            if let Ok(toml::Value::String(path)) = value.parse() {
                scrubber.add_user_list(Path::new(&path));
            }
        }
        let is_name = |word: &str| {
            TERMS.contains(&word)
                || word == state.cluster
                || state.members.keys().any(|node| node.as_str() == word)
        };
        scrubber.words.retain(|word| word.len() >= WORD_BYTES_MIN && !is_name(word));
        scrubber.words.sort_by_cached_key(|word| (Reverse(word.len()), word.clone()));
        scrubber.words.dedup();
        scrubber
    }

    fn add_settings(&mut self, settings: &Settings) {
        let parameters = settings.all_parameters().filter(|(name, _)| redact::is_secret_parameter(name));
        for (_, value) in parameters.chain(settings.proxy.iter().filter(|(key, _)| is_proxy_sql(key))) {
            self.add_words(value);
        }
        for rule in settings.hba.iter().filter(|rule| redact::is_secret_rule(rule)) {
            self.add_words(rule.split_once('=').unwrap_or_default().1);
        }
        self.add_named_files(&mut json!(settings.backup));
    }

    /// Each line has a name and a password, both in double quotes. Unlike a proxy, this tolerates invalid lines.
    fn add_user_list(&mut self, path: &Path) {
        for line in text_of(path).lines() {
            self.words.extend(line.split('"').skip(3).map(|part| part.trim().to_string()));
        }
    }

    /// By convention, the key of every file with a secret is `key` or ends in `_file`.
    fn add_named_files(&mut self, section: &mut Value) {
        each_string("", section, &mut |key, path| {
            if key == "key" || key.ends_with("_file") {
                self.add_file(Path::new(path));
            }
        });
    }

    fn add_file(&mut self, path: &Path) {
        for line in text_of(path).lines().map(str::trim) {
            self.words.push(line.to_string());
            self.add_url_parts(line);
            if let Some((_, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) {
                self.add_words(value);
            }
        }
    }

    /// A command may be logged with its placeholders filled in, so each of its words counts.
    fn add_words(&mut self, text: &str) {
        self.words.push(text.trim().trim_matches(['\'', '"']).to_string());
        self.words.extend(text.split(|c: char| c.is_whitespace() || "'\"=,;%".contains(c)).map(String::from));
        self.add_url_parts(text);
    }

    /// Adds all parts of each URL in `text`, except its host.
    fn add_url_parts(&mut self, text: &str) {
        for (_, url) in text.split([' ', '\'', '"']).filter_map(|word| word.split_once("://")) {
            let (authority, path) = url.split_once(['/', '?']).unwrap_or((url, ""));
            let (user, _) = authority.rsplit_once('@').unwrap_or_default();
            self.words.extend(user.split(':').chain(path.split(['/', '?', '&', '='])).map(String::from));
        }
    }
}

/// Empty if the file is unreadable or too large. Some of the formats allow other encodings in comments.
fn text_of(path: &Path) -> String {
    String::from_utf8_lossy(&text_file::read_bytes(path, FILE_BYTES_MAX).unwrap_or_default()).into_owned()
}

/// A host's configuration without its free text.
pub fn redacted_host(config: &HostConfig) -> Value {
    let mut host = json!(config);
    for pointer in FREE_TEXT {
        if let Some(part) = host.pointer_mut(pointer) {
            each_string("", part, &mut |_, text| *text = HIDDEN.to_string());
        }
    }
    host
}

/// Calls `visit` with each string in `value`, and its key.
fn each_string(key: &str, value: &mut Value, visit: &mut dyn FnMut(&str, &mut String)) {
    match value {
        Value::String(text) => visit(key, text),
        Value::Array(items) => items.iter_mut().for_each(|item| each_string(key, item, visit)),
        Value::Object(fields) => fields.iter_mut().for_each(|(key, field)| each_string(key, field, visit)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: &str = r#"
        cluster = "shop"
        name = "db1"
        data_dir = "/nonexistent"
        address = "db1"
        listen = { api = "db1:1", peers = "db1:2" }
        token_file = FILE
        secret_file = FILE
        proxy_secret_file = FILE
        traces = "http://collector/hush-traces"
        api = { read_token_file = FILE, key = FILE }
        tls = { ca = "ca", cert = "cert", key = FILE }
        postgres_tls = { ca = "ca", key = FILE }
        store = { kind = "etcd", password_file = FILE, key = FILE }
        proxy = { enabled = true, write_port = 1, read_port = 2, listen = [], key = FILE }
        first_start = { password_file = FILE }
        restore = { repository = "/r", to = "latest", credentials_file = FILE, key_file = FILE, options_file = FILE }
        replica = { command = ["copy", "--key=hush-clone"], restore_command = "fetch hush-fetch %f" }
        notifications = { webhook_url_file = FILE, ping_url_file = FILE }
    "#;

    #[test]
    fn secrets_of_the_host_and_of_the_proxies_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, bytes: &[u8]| {
            std::fs::write(dir.path().join(name), bytes).unwrap();
            json!(dir.path().join(name)).to_string()
        };
        let mut secrets =
            ["traces", "clone", "fetch", "user", "query"].map(|name| format!("hush-{name}")).to_vec();
        let mut host = HOST.to_string();
        while host.contains("= FILE") {
            let secret = format!("hush-{:02}", secrets.len());
            host = host.replacen("= FILE", &format!("= {}", file(&secret, secret.as_bytes())), 1);
            secrets.push(secret);
        }
        let mut state = ClusterState::default();
        let users = file("users", b"; caf\xe9\n\"cashier\" \"hush-user\"\n");
        state.settings.proxy.insert("auth.file".into(), users);
        state.settings.proxy.insert("auth.query".into(), json!("SELECT f($1, 'hush-query')").to_string());

        let scrubber = Scrubber::read(&toml::from_str(&host).unwrap(), &state);
        for secret in secrets {
            assert_eq!(scrubber.text(&format!("cashier sent {secret}")), "cashier sent [hidden]");
        }
    }
}
