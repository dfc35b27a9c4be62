//! A `patroni.yml` from which values are taken one by one, and what is said of the rest.

use serde_json::{Map, Value};
use yaml_rust2::{Yaml, YamlLoader};

use super::secrets;

/// Said of a value that is not printed.
pub const SECRET: &str = "it may hold a password, and is not printed: carry it over by hand";

/// Why keys have no counterpart, by how they begin; the first that fits.
const REASONS: [(&[&str], &str); 14] = [
    (
        &["ttl", "loop_wait", "retry_timeout", "primary_st", "master_st"],
        "there is no leader lease to tune; see [timing]",
    ),
    (&["maximum_lag_on_", "check_timeline"], "the standby that has the most WAL is always chosen"),
    (
        &["postgresql.authentication", "postgresql.pgpass"],
        "Tanist makes its own roles and passwords; yours stay in the database",
    ),
    (&["restapi.auth", "ctl."], "the API takes the cluster's token"),
    (&["restapi."], "the API is plain HTTP, for everybody who reaches it; changes take the token"),
    (&["etcd"], "the agents keep the cluster state; 'tanist adopt --store etcd=URL' keeps it in an etcd"),
    (
        &["consul", "zookeeper", "exhibitor", "kubernetes", "raft", "namespace"],
        "the agents keep the cluster state",
    ),
    (&["watchdog"], "no watchdog device is used: the guard kills the server of an agent that hangs"),
    (
        &["slots", "ignore_slots"],
        "slots of your own are neither made nor dropped; logical ones are copied to the standbys",
    ),
    (
        &["standby_cluster"],
        "a standby cluster follows another Tanist cluster: 'tanist site link' there, 'tanist init --follow' here",
    ),
    (&["postgresql.callbacks"], "of the callbacks there is on_role_change, which also runs at the start"),
    (
        &["postgresql.use_pg_rewind", "postgresql.use_slots", "postgresql.remove_data"],
        "slots and pg_rewind are always used, and a new copy where these fail",
    ),
    (&["log."], "the log goes to stderr"),
    (&["bootstrap."], "it was for making the database, which is taken over as it is"),
];

/// Reads YAML that is a mapping.
pub fn parse(text: &str) -> Result<Value, String> {
    // The parser's own words may quote the text.
    let documents = YamlLoader::load_from_str(text)
        .map_err(|e| format!("it is no YAML, or has a key twice, at line {}", e.marker().line()))?;
    match documents.as_slice() {
        [only @ Yaml::Hash(_)] => Ok(json(only)),
        _ => Err("it is not one mapping of keys to values".to_string()),
    }
}

fn json(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::String(text) | Yaml::Real(text) => text.as_str().into(),
        Yaml::Integer(number) => (*number).into(),
        Yaml::Boolean(set) => (*set).into(),
        Yaml::Array(all) => all.iter().map(json).collect(),
        Yaml::Hash(all) => {
            let pair = |(key, value)| (scalar(&json(key)).unwrap_or_default(), json(value));
            let mut map: Map<String, Value> = all.iter().map(pair).collect();
            // Merge keys are of YAML 1.1, which Patroni reads.
            let merged = map.remove("<<").unwrap_or_default();
            let merged = merged.as_array().map_or(std::slice::from_ref(&merged), Vec::as_slice);
            for (key, value) in merged.iter().filter_map(Value::as_object).flatten() {
                map.entry(key).or_insert(value.clone());
            }
            map.into()
        }
        Yaml::Alias(_) | Yaml::Null | Yaml::BadValue => Value::Null,
    }
}

/// A single value as PostgreSQL would be told it.
pub fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(set) => Some(if *set { "on" } else { "off" }.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Yes or no, in any of Patroni's spellings.
pub fn truth(value: &Value) -> Option<bool> {
    match scalar(value)?.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Some(true),
        "off" | "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// A host's file laid over the cluster's dynamic configuration, as Patroni does.
pub struct Document {
    rest: Value,
    /// The passwords that stand in it.
    pub passwords: Vec<String>,
    left_out: Vec<String>,
    notes: Vec<String>,
}

impl Document {
    /// `dynamic` takes the place of `bootstrap.dcs`.
    pub fn new(file: Value, dynamic: Option<Value>) -> Document {
        let passwords = dynamic.iter().chain([&file]).flat_map(secrets::all_in).collect();
        let mut it = Document { rest: file, passwords, left_out: Vec::new(), notes: Vec::new() };
        let first = it.take("bootstrap.dcs", |v| v.is_object().then(|| v.clone()));
        match (&dynamic, &first) {
            (Some(_), Some(_)) => it.leave("bootstrap.dcs", "--dynamic takes its place"),
            (Some(_), None) => {}
            (None, _) => it.note("bootstrap.dcs is how the cluster began. For what is in force, give the output of 'patronictl show-config' with --dynamic"),
        }
        let more = ["max_replication_slots", "wal_level", "track_commit_timestamp", "wal_keep_size"];
        let parameters =
            cluster::policy::LIMITS.iter().chain(&more).map(|n| format!("postgresql.parameters.{n}"));
        let modes =
            ["synchronous_mode", "synchronous_mode_strict", "synchronous_node_count"].map(String::from);
        for key in parameters.chain(modes) {
            if it.take(&key, |_| Some(())).is_some() {
                it.leave(
                    &format!("{key} of this host"),
                    "Patroni too takes it from the dynamic configuration only",
                );
            }
        }
        lay_under(&mut it.rest, dynamic.or(first).unwrap_or_default());
        it
    }

    /// Takes the value at `key` out, which has dots between its parts; lists one that `read` refuses.
    pub fn take<T>(&mut self, key: &str, read: impl FnOnce(&Value) -> Option<T>) -> Option<T> {
        let mut parts = key.split('.');
        let last = parts.next_back()?;
        let parent = parts.try_fold(&mut self.rest, |value, part| value.get_mut(part))?;
        let value = parent.as_object_mut()?.remove(last).filter(|value| !value.is_null())?;
        let read = read(&value);
        if read.is_none() {
            self.leave(key, reason(key).unwrap_or("its value is not understood"));
        }
        read
    }

    /// Takes a single value.
    pub fn text(&mut self, key: &str) -> Option<String> {
        self.take(key, scalar)
    }

    /// Takes a list of single values.
    pub fn list(&mut self, key: &str) -> Option<Vec<String>> {
        self.take(key, |value| value.as_array()?.iter().map(scalar).collect())
    }

    /// Takes a command line, unless it may hold a password.
    pub fn command(&mut self, key: &str) -> Option<String> {
        let line = self.text(key)?;
        let secret = secrets::in_command(&line, &self.passwords);
        if secret {
            self.leave(key, SECRET);
        }
        (!secret && !line.trim().is_empty()).then_some(line)
    }

    /// Lists a key as left out.
    pub fn leave(&mut self, key: &str, why: &str) {
        // Without a blank behind the colon, YAML takes `password:value` for a key.
        self.left_out.push(format!("{}: {why}", key.split([':', '=']).next().unwrap_or_default()));
    }

    /// Tells the operator something.
    pub fn note(&mut self, note: &str) {
        self.notes.push(note.to_string());
    }

    /// What is left out, with all that nobody took; and the notes.
    pub fn finish(mut self) -> (Vec<String>, Vec<String>) {
        for key in keys(&self.rest) {
            self.leave(&key, reason(&key).unwrap_or("Tanist has nothing that stands for it"));
        }
        self.left_out.sort();
        (self.left_out, self.notes)
    }
}

fn reason(key: &str) -> Option<&'static str> {
    REASONS.iter().find(|(starts, _)| starts.iter().any(|start| key.starts_with(start))).map(|(_, why)| *why)
}

fn lay_under(upper: &mut Value, lower: Value) {
    match (upper, lower) {
        (Value::Object(upper), Value::Object(lower)) => {
            lower
                .into_iter()
                .for_each(|(key, value)| lay_under(upper.entry(key).or_insert(Value::Null), value));
        }
        (upper @ Value::Null, lower) => *upper = lower,
        _ => {}
    }
}

fn keys(value: &Value) -> Vec<String> {
    let below = |(key, value): (&String, &Value)| match value {
        Value::Object(_) => keys(value).iter().map(|rest| format!("{key}.{rest}")).collect(),
        _ => vec![key.clone()],
    };
    value.as_object().into_iter().flatten().flat_map(below).collect()
}
