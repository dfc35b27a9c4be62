//! PostgreSQL parameters in a settings file and in assignments: the cluster's, and those of single members.

use std::collections::BTreeMap;

use cluster::policy::Sizing;
use cluster::{NodeId, Settings};
use toml::{Table, Value};

use super::value;

pub const MEMBER_PARAMETERS: &str = "member_parameters";

/// The lines of the sections `[parameters]` and `[member_parameters]`.
pub(super) fn to_lines(settings: &Settings) -> Vec<String> {
    let mut lines = vec!["\n# PostgreSQL parameters for every member.\n[parameters]".to_string()];
    lines.extend(assignments(&settings.parameters));
    let sized: BTreeMap<_, _> = settings.sized_parameters().collect();
    if !sized.is_empty() {
        lines.push("# Defaults from memory_mb and wal_volume_mb. A smaller host uses lower values.".into());
        for (name, line) in sized.keys().zip(assignments(&sized)) {
            // The line must stay valid when it is uncommented.
            let note = Sizing::version_note(name);
            lines.push(if note.is_empty() { format!("# {line}") } else { format!("# {line}  #{note}") });
        }
    }
    if !settings.member_parameters.is_empty() {
        lines.push(
            "\n# Parameters of single members. A file without this section leaves them unchanged.".into(),
        );
        lines.push(format!("[{MEMBER_PARAMETERS}]"));
    }
    for (node, own) in &settings.member_parameters {
        lines.extend(assignments(own).map(|line| format!("{node}.{line}")));
    }
    lines
}

/// Converts the values in both sections of `file` to strings.
pub(super) fn convert_values(file: &mut Table) -> Result<(), String> {
    file.get_mut("parameters").map_or(Ok(()), to_strings)?;
    let members = file.get_mut(MEMBER_PARAMETERS).and_then(Value::as_table_mut);
    members.into_iter().flat_map(Table::iter_mut).try_for_each(|(_, own)| to_strings(own))
}

/// Sets or resets the parameter in `key`, which has the form `MEMBER.NAME`.
pub(super) fn set_for_member(settings: &mut Settings, key: &str, text: &str) -> Result<(), String> {
    let (node, name) = key.split_once('.').ok_or("write member_parameters.MEMBER.NAME=VALUE")?;
    let node = NodeId::new(node).map_err(|why| why.to_string())?;
    let own = settings.member_parameters.entry(node).or_default();
    let section =
        name.split('.').next().filter(|section| *section != "parameters" && !own.contains_key(name));
    if Settings::TABLE.iter().any(|row| Some(row.key) == section) {
        return Err(format!(
            "{name} applies to the whole cluster; a member can override only PostgreSQL parameters"
        ));
    }
    let name = name.strip_prefix("parameters.").unwrap_or(name);
    match value::read(name, text)? {
        Some(value) => own.insert(name.to_string(), value),
        None => own.remove(name),
    };
    settings.member_parameters.retain(|_, own| !own.is_empty());
    Ok(())
}

fn assignments(parameters: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    parameters.iter().map(|(name, value)| {
        let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let quoted = |text: &str| Value::from(text).to_string();
        format!("{} = {}", if plain { name.clone() } else { quoted(name) }, quoted(value))
    })
}

/// TOML reads `pg_stat_statements.max` as a key of a table. This restores the name that the user wrote.
fn join_dotted_names(table: Table, prefix: &str, joined: &mut Table) -> Result<(), String> {
    for (key, value) in table {
        let name = format!("{prefix}{key}");
        match value {
            Value::Table(inner) if !inner.is_empty() => {
                join_dotted_names(inner, &format!("{name}."), joined)?
            }
            _ if joined.contains_key(&name) => return Err(format!("the parameter '{name}' is set twice")),
            value => drop(joined.insert(name, value)),
        }
    }
    Ok(())
}

fn to_strings(section: &mut Value) -> Result<(), String> {
    if let Some(table) = section.as_table_mut() {
        join_dotted_names(std::mem::take(table), "", table)?;
    }
    for (name, value) in section.as_table_mut().into_iter().flat_map(Table::iter_mut) {
        *value = Value::String(match &*value {
            Value::String(text) => text.clone(),
            Value::Integer(number) => number.to_string(),
            Value::Float(number) => number.to_string(),
            Value::Boolean(on) => if *on { "on" } else { "off" }.to_string(),
            Value::Datetime(_) | Value::Array(_) | Value::Table(_) => {
                return Err(format!("the value of '{name}' must be a quoted string"));
            }
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(text: &str) -> Result<Table, String> {
        let mut file: Table = text.parse().unwrap();
        convert_values(&mut file).map(|()| file)
    }

    #[test]
    fn dotted_name_needs_no_quotes() {
        let plain = "[parameters]\na.b = 1\na.c.d = 'x'\n[member_parameters]\nn1.a.b = 2";
        let quoted = "[parameters]\n'a.b' = '1'\n'a.c.d' = 'x'\n[member_parameters]\nn1.'a.b' = '2'";
        assert_eq!(converted(plain), Ok(quoted.parse().unwrap()));
        assert!(converted("[parameters]\na.b = 1\n'a.b' = 2").unwrap_err().contains("'a.b' is set twice"));
        assert!(converted("[parameters]\na.b = [1]").unwrap_err().contains("'a.b'"));
    }
}
