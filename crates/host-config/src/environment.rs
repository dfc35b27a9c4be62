//! The file of environment variables for PostgreSQL (`postgres.environment_file`).
//!
//! Values can be secrets, so no error quotes a line.

use std::collections::BTreeMap;
use std::path::Path;

use crate::host::ConfigError;

pub type Variables = BTreeMap<String, String>;

/// The variables travel to the guard in one message.
const FILE_BYTES_MAX: u64 = 16 << 10;
/// These only say where libpq finds services, as for `postgres_fdw`.
const SERVICE_LOCATIONS: [&str; 2] = ["PGSERVICEFILE", "PGSYSCONFDIR"];

pub fn read(path: &Path) -> Result<Variables, ConfigError> {
    let text = text_file::read_at_most(path, FILE_BYTES_MAX)
        .map_err(|why| ConfigError::wrong(path, format!("{why}; check postgres.environment_file")))?;
    parse(&text).map_err(|why| ConfigError::wrong(path, why))
}

/// The text of a file with those of `variables` that it can hold, and the names of the others.
#[must_use]
pub fn render(variables: &Variables) -> (String, Vec<String>) {
    let mut text = String::new();
    let mut omitted = Vec::new();
    for (name, value) in variables {
        let line = format!("{name} = '{}'\n", value.replace('\'', "''"));
        if check(name, value).is_ok() && (text.len() + line.len()) as u64 <= FILE_BYTES_MAX {
            text.push_str(&line);
        } else {
            omitted.push(name.clone());
        }
    }
    (text, omitted)
}

fn parse(text: &str) -> Result<Variables, String> {
    let mut variables = Variables::new();
    for (line, number) in text.lines().map(str::trim).zip(1..) {
        if line.contains('\r') {
            return Err(format!("line {number}: lines must end with a newline"));
        }
        if !line.is_empty() && !line.starts_with('#') {
            let (name, value) = assignment(line).map_err(|why| format!("line {number}: {why}"))?;
            variables.insert(name.to_string(), value);
        }
    }
    Ok(variables)
}

fn assignment(line: &str) -> Result<(&str, String), &'static str> {
    if line.starts_with("export ") {
        return Err("remove 'export'; this file is not a shell script");
    }
    let (name, value) = line.split_once('=').ok_or("expected NAME = 'value'")?;
    let value =
        unquote(value.trim()).ok_or("enclose the value in single quotes, and double each quote in it")?;
    check(name.trim(), &value)?;
    Ok((name.trim(), value))
}

/// Reads a value that a comment may follow.
fn unquote(text: &str) -> Option<String> {
    let is_end = |rest: &str| rest.is_empty() || rest.trim_start().starts_with('#');
    let Some(quote) = text.chars().next().filter(|first| matches!(first, '\'' | '"')) else {
        let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        return if is_end(rest) && !word.starts_with('#') { Some(word.to_string()) } else { None };
    };
    let mut value = String::new();
    let mut rest = text;
    loop {
        let (part, after) = rest[1..].split_once(quote)?;
        value.push_str(part);
        if !after.starts_with(quote) {
            return if is_end(after) { Some(value) } else { None };
        }
        value.push(quote);
        rest = after;
    }
}

fn check(name: &str, value: &str) -> Result<(), &'static str> {
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        return Err("a name may contain only letters, digits and underscores");
    }
    if value.contains(['\0', '\n', '\r']) {
        return Err("a value must be one line of text");
    }
    // `PGPASSWORD`, for example, would override the password file with which a standby is fenced.
    let is_of_libpq = name.starts_with("PG") && (!name.contains('_') || name == "PGCONNECT_TIMEOUT");
    if is_of_libpq && !SERVICE_LOCATIONS.contains(&name) {
        return Err(
            "a PG variable would change the connections between members; set it in the command that needs it",
        );
    }
    if name == "LANG" || name == "LANGUAGE" || name.starts_with("LC_") {
        return Err("Tanist sets the locale of the processes; use PostgreSQL's lc_* parameters");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_with_or_without_quotes() {
        let read = parse("# note\r\nA = 'it''s # x' # note\nB=b#=$c\n\nC=\"d e\"\nD=\nPGBACKREST_X=1 # note")
            .unwrap();
        assert_eq!(Vec::from_iter(read.values()), ["it's # x", "b#=$c", "d e", "", "1"]);
        assert_eq!(parse(&render(&read).0).unwrap(), read);
    }

    #[test]
    fn invalid_line_is_reported_without_its_text() {
        for line in
            ["hush", "A='hush", "A='a'hush", "A=a hush", "export A=hush", "PGPASSWORD=hush", "LC_ALL=hush"]
        {
            let why = parse(&format!("\n{line}")).unwrap_err();
            assert!(why.starts_with("line 2: ") && !why.contains("hush"), "{line}: {why}");
        }
    }
}
