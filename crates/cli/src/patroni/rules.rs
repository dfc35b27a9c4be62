//! Translates `pg_hba` and `pg_ident`, so that no client is admitted whom Patroni's rules turn away.

use postgres::config::hba::{File, LINES_MAX};
use serde_json::Value;

use super::document::{Document, SECRET};
use super::secrets;

const METHODS: [&str; 15] = [
    "trust",
    "reject",
    "scram-sha-256",
    "md5",
    "password",
    "gss",
    "sspi",
    "ident",
    "peer",
    "ldap",
    "radius",
    "cert",
    "pam",
    "bsd",
    "oauth",
];
/// What a rule names to match every client of a kind.
const EVERYONE: [&str; 2] = ["local all all", "host all all all"];

/// The cluster's `hba`.
pub fn hba(document: &mut Document) -> Result<Vec<String>, String> {
    let mut rules = lines(document, "postgresql.pg_hba", File::Hba)?;
    if rules.is_some() || document.has_dynamic {
        if document.take("bootstrap.pg_hba", |_| Some(())).is_some() {
            document.leave("bootstrap.pg_hba", "Patroni used it only when it created the cluster");
        }
    } else {
        rules = lines(document, "bootstrap.pg_hba", File::Hba)?;
        if rules.is_some() {
            document.note("hba comes from bootstrap.pg_hba, which Patroni used only when it created the cluster. Compare it with the server's pg_hba.conf");
        }
    }
    let Some(mut rules) = rules else {
        document.note("Patroni does not manage pg_hba.conf, so hba is empty, which admits every user with a password. Copy the server's rules into it before you replace the cluster's settings");
        return Ok(Vec::new());
    };
    // PostgreSQL rejects a client that no rule matches, whereas Tanist's built-in last rules would admit it.
    for everyone in EVERYONE {
        let covers =
            |rule: &String| everyone.split(' ').eq(rule.split_whitespace().take(everyone.split(' ').count()));
        if !rules.iter().any(covers) {
            rules.push(format!("{everyone} reject"));
            document.note(&format!("hba ends with '{everyone} reject', because PostgreSQL rejects clients that no rule matches. Proxies need rules for their own addresses"));
        }
    }
    if rules.len() > LINES_MAX {
        return Err(too_many(document, "postgresql.pg_hba"));
    }
    Ok(rules)
}

/// The cluster's `ident`.
pub fn ident(document: &mut Document) -> Result<Vec<String>, String> {
    Ok(lines(document, "postgresql.pg_ident", File::Ident)?.unwrap_or_default())
}

fn too_many(document: &Document, key: &str) -> String {
    document
        .wrong(key, &format!("has too many rules: the limit is {LINES_MAX}, including closing rejections"))
}

/// The usable lines of a list; `None` if it is missing or empty, in which case Patroni leaves the file alone.
fn lines(document: &mut Document, key: &str, file: File) -> Result<Option<Vec<String>>, String> {
    let items = match document.take(key, |value| Some(value.clone())) {
        None => return Ok(None),
        Some(Value::Array(items)) if items.is_empty() => return Ok(None),
        Some(Value::Array(items)) => items,
        Some(text @ Value::String(_)) => vec![text],
        Some(_) => return Err(document.wrong(key, "is not a list of rules")),
    };
    let mut taken = Vec::new();
    for (nth, item) in items.iter().enumerate().filter(|(_, item)| !item.is_null()) {
        let at = format!("{key}, line {}", nth + 1);
        let Some(text) = item.as_str() else {
            document.leave(&at, "it is not a string, and Patroni skips it too");
            continue;
        };
        for line in text.replace("\\\n", "").lines().map(str::trim).filter(|line| !line.is_empty()) {
            match if secrets::in_rule(line) { Err(SECRET.to_string()) } else { file.fits(line) } {
                Ok(()) => taken.push(line.to_string()),
                Err(why) => {
                    document.leave(&at, &why);
                    for rule in rejections(line).into_iter().filter(|_| file == File::Hba) {
                        document.note(&format!(
                            "'{rule}' replaces {at}, so that its clients do not reach a weaker rule"
                        ));
                        taken.push(rule);
                    }
                }
            }
            if taken.len() > LINES_MAX {
                return Err(too_many(document, key));
            }
        }
    }
    Ok(Some(taken))
}

/// Rules that reject at least the clients of a rule that is left out. No later rule is weaker than `trust`.
fn rejections(line: &str) -> Vec<String> {
    let words: Vec<&str> = line.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
    let Some(kind) = words.first() else { return Vec::new() };
    let first = if *kind == "local" { 3 } else { 4 };
    let method = (first..words.len()).find(|at| METHODS.contains(&words[*at]));
    if method.is_some_and(|at| words[at] == "trust") {
        return Vec::new();
    }
    let same_clients = method.map(|at| {
        // A list in a file is not known here, and may name anybody.
        let is_file = |word: &str| word.split(',').any(|name| name.trim_start_matches('"').starts_with('@'));
        let fields: Vec<&str> =
            words[..at].iter().map(|word| if is_file(word) { "all" } else { word }).collect();
        format!("{} reject", fields.join(" "))
    });
    match same_clients.filter(|rule| !secrets::in_rule(rule) && File::Hba.fits(rule).is_ok()) {
        Some(rule) => vec![rule],
        None => EVERYONE.map(|everyone| format!("{everyone} reject")).into(),
    }
}
