//! Generates the reference page of the host settings from their doc comments and defaults.

use schemars::generate::SchemaSettings;
use serde_json::Value;

use crate::host::HostConfig;

const INTRODUCTION: &str = "# Host settings

Each host has a TOML file, by default `/etc/tanist/tanist.toml`, which `tanist init` or `tanist join` \
writes. Unknown keys are an error. The [cluster settings](cluster-settings.md) and most \
[proxy settings](proxy-settings.md) are stored in the cluster state instead.

A host with `seeds` is [declared](../handbook/declare-a-cluster.md). Of the required keys it needs only `cluster`, \
and it reads each key `a.b_c` also from the variable `TANIST_A_B_C`.

| Applies | How to apply a change |
|---|---|
| reload | Run `systemctl reload tanist`. PostgreSQL and the proxy keep running. |
| restart | Run `systemctl restart tanist`, on one host at a time. |
| rejoin | The other members record this host's address and ports. To change them, \
[renew the membership](../handbook/change-an-address.md). |
| creation | The key is an initial value. To change it later, use `tanist settings` or `tanist member`. An edit that the cluster does not reflect is reported as `TAN0635`. |
| fixed | Do not change the key on an existing member. |

## Top-level keys
";

const HEADER: &str = "\n| Key | Meaning | Default | Limits | Applies |\n|---|---|---|---|---|\n";

fn applies(path: &str) -> &'static str {
    match path.split_once('.').unwrap_or(("", path)) {
        ("", "cluster" | "name" | "kind" | "data_dir") | ("store", "kind" | "prefix") => "fixed",
        ("", "bootstrap" | "durability" | "zone" | "priority")
        | ("first_start" | "member" | "restore", _) => "creation",
        ("", "address") | ("postgres", "port") => "rejoin",
        ("", "seeds" | "secret_file" | "proxy_secret_file") => "reload; restart for a variable",
        ("log", "stdout" | "format") => "reload; restart for the proxy",
        ("listen", _) => "reload; rejoin for a new port",
        ("postgres_tls", "ca") | ("client_tls" | "postgres" | "proxy" | "tls" | "virtual_ip", _) => "restart",
        ("", "join" | "token_file" | "allow_drills" | "traces" | "wal_max_mb")
        | ("api" | "hooks" | "log" | "notifications" | "postgres_tls" | "replica" | "store", _) => "reload",
        _ => panic!("the reference does not say when {path} applies"),
    }
}

fn description(path: &str, schema: &Value) -> String {
    let text = schema["description"].as_str().unwrap_or_else(|| panic!("{path} has no description"));
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Renders one key's table row. Text after "Limits:" in its doc comment goes into the limits column.
fn row(path: &str, schema: &Value, is_required: bool) -> String {
    let text = reference_page::cell(&description(path, schema));
    let (meaning, limits) = text.split_once(" Limits: ").unwrap_or((text.as_str(), ""));
    let default = match &schema["default"] {
        _ if is_required => "required".to_string(),
        Value::Null => "unset".to_string(),
        value => format!("`{value}`"),
    };
    format!("| `{path}` | {meaning} | {default} | {} | {} |\n", limits.trim_end_matches('.'), applies(path))
}

/// The table of a section's keys, followed by its subsections.
fn section(prefix: &str, schema: &Value) -> String {
    let (mut rows, mut sections) = (vec![HEADER.to_string()], Vec::new());
    let mut fields: Vec<_> = schema["properties"].as_object().unwrap().iter().collect();
    fields.sort_by_key(|field| field.0);
    for (key, field) in fields {
        let path = format!("{prefix}{key}");
        let (title, inner) = match field.get("items") {
            Some(items) => (format!("[[{path}]]"), items),
            None => (format!("[{path}]"), field),
        };
        if inner.get("properties").is_some() {
            sections.push(format!("\n## `{title}`\n\n{}\n", description(&path, field)));
            sections.push(section(&format!("{path}."), inner));
        } else {
            let required = schema["required"].as_array();
            rows.push(row(
                &path,
                field,
                required.is_some_and(|all| all.contains(&Value::from(key.as_str()))),
            ));
        }
    }
    [rows.concat(), sections.concat()].concat()
}

#[test]
fn reference_page_is_current() {
    let generator = SchemaSettings::default().with(|s| s.inline_subschemas = true).into_generator();
    let schema = generator.into_root_schema_for::<HostConfig>().to_value();
    reference_page::check("host-settings.md", &format!("{INTRODUCTION}{}", section("", &schema)));
}
