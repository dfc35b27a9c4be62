//! Builds the queries that carry a client's settings from server to server.
//!
//! The settings are read from PostgreSQL after the transaction that changed them (`READ_QUERY`), so the proxy
//! need not model savepoints, functions or rollbacks. They are applied with `set_config`, which, unlike SET,
//! accepts lists such as `search_path` as `pg_settings` shows them.
//!
//! Values are kept in the server's encoding and sent as ASCII escapes, so that `client_encoding` never
//! changes them.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub type Settings = BTreeMap<String, String>;

/// The maximum number of tracked settings for each client.
pub const SETTINGS_MAX: usize = 256;

/// Begins each of the proxy's own queries, so that a client's default isolation level cannot make it wait or fail.
pub(crate) const OWN_TRANSACTION: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; ";

/// The setting that makes a client read-only on a primary.
pub const READ_ONLY: &str = "default_transaction_read_only";

/// Setting this calls `setseed`, which no RESET undoes.
pub const SEED: &str = "seed";

/// If this is off, the session's single writes take one round trip, and their outcome is not looked up.
pub const RESOLVE_AUTOCOMMIT: &str = "tanist_proxy.resolve_autocommit";

/// The current role. It decides which other settings may be changed.
pub const ROLE: &str = "role";
/// The value of `ROLE` that selects the session user.
pub const NO_ROLE: &str = "none";

/// Settings whose value is a list of identifiers, which SET quotes one by one.
const IDENTIFIER_LISTS: [&str; 4] =
    ["search_path", "temp_tablespaces", "session_preload_libraries", "local_preload_libraries"];

/// Reads the usual spellings of a Boolean setting.
#[must_use]
pub fn parse_bool(value: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 6]| words.iter().any(|word| word.eq_ignore_ascii_case(value));
    if is_one_of(["on", "true", "t", "yes", "y", "1"]) {
        Some(true)
    } else if is_one_of(["off", "false", "f", "no", "n", "0"]) {
        Some(false)
    } else {
        None
    }
}

/// Returns whether the two maps are equal. If they are, both `Arc`s are set to the one with the lower
/// address. Equal maps thus end up sharing one allocation, and can then be compared by pointer.
pub fn share(a: &mut Arc<Settings>, b: &mut Arc<Settings>) -> bool {
    if Arc::ptr_eq(a, b) {
        return true;
    }
    if a != b {
        return false;
    }
    if Arc::as_ptr(a) < Arc::as_ptr(b) {
        *b = a.clone();
    } else {
        *a = b.clone();
    }
    true
}

/// Builds a query that resets all settings, then applies the connection's base settings (`base`) overridden
/// by the client's (`to`).
///
/// RESET needs no privilege, so the previous client's role cannot make it fail. The role is normally set
/// last. If `role_first` is true, it is set first, because the other settings need its privileges.
#[must_use]
pub fn replace(to: &Settings, base: Option<&Settings>, role_first: bool) -> Vec<u8> {
    let mut out = [OWN_TRANSACTION, "RESET ROLE; RESET ALL"].concat().into_bytes();
    let inherited = base.into_iter().flatten().filter(|(name, _)| !to.contains_key(*name));
    let mut all: Vec<_> =
        inherited.chain(to).map(|(name, value)| (name.as_str(), Some(value.as_str()))).collect();
    all.sort_by_key(|(name, _)| (*name == ROLE) != role_first);
    if !all.is_empty() {
        out.extend_from_slice(b"; ");
        set_config(&mut out, &all);
    }
    out
}

/// Builds a query that sets a non-ASCII `search_path` before `client_encoding` changes, or `None` if that is
/// not needed. Run it before the query from `replace`.
///
/// PostgreSQL 18 reports the new path to the client, and loops forever if the client encoding cannot
/// represent it.
#[must_use]
pub fn before_encoding(to: &Settings, base: Option<&Settings>, role_first: bool) -> Option<Vec<u8>> {
    to.get("search_path").filter(|path| !path.is_ascii())?;
    let mut others = to.clone();
    others.remove("client_encoding")?;
    Some(replace(&others, base, role_first))
}

/// Builds a query that updates the client's current connection from the old settings (`from`) to the new ones
/// (`to`). Returns `None` if they are equal.
///
/// Untracked settings are left alone. A removed setting returns to its value in `base`, or to the server's
/// default.
#[must_use]
pub fn change(from: &Settings, to: &Settings, base: Option<&Settings>) -> Option<Vec<u8>> {
    let wanted = |name: &str| to.get(name).or_else(|| base?.get(name)).map(String::as_str);
    let gone = from.keys().filter(|name| !to.contains_key(*name));
    let new = to.iter().filter(|(name, value)| from.get(*name) != Some(value)).map(|(name, _)| name);
    let mut changes: Vec<_> = gone.chain(new).map(|name| (name.as_str(), wanted(name))).collect();
    if changes.is_empty() {
        return None;
    }
    if from.contains_key(ROLE) || to.contains_key(ROLE) {
        changes.retain(|(name, _)| *name != ROLE);
        changes.insert(0, (ROLE, None));
        changes.push((ROLE, wanted(ROLE)));
    }
    let mut out = OWN_TRANSACTION.as_bytes().to_vec();
    set_config(&mut out, &changes);
    Some(out)
}

fn set_config(out: &mut Vec<u8>, changes: &[(&str, Option<&str>)]) {
    for (index, (name, value)) in changes.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"SELECT " } else { b", " });
        out.extend_from_slice(b"pg_catalog.set_config(");
        literal(out, name);
        out.extend_from_slice(b", ");
        match value {
            Some(value) => literal(out, value),
            None => out.extend_from_slice(b"NULL"),
        }
        // `IS NULL` avoids returning the value, which the client's encoding might be unable to represent.
        out.extend_from_slice(b", false) IS NULL");
    }
}

/// Appends a statement that changes one setting. `set_config` is preferred to SET, because it preserves the
/// exact text of a list value. However, it takes the transaction's snapshot, so it is used only if
/// `may_query` is true.
pub(crate) fn set(out: &mut Vec<u8>, (name, value): (&str, &str), local: bool, may_query: bool) {
    if may_query && !local {
        set_config(out, &[(name, Some(value))]);
        return out.extend_from_slice(b"; ");
    }
    let scope = if local { "LOCAL" } else { "SESSION" };
    out.extend(alloc::format!("SET {scope} \"{}\" TO ", name.replace('"', "\"\"")).bytes());
    if IDENTIFIER_LISTS.contains(&name) {
        let mut quoted = false;
        let is_separator = |c: char| {
            quoted ^= c == '"';
            c == ',' && !quoted
        };
        for (index, item) in value.split(is_separator).map(str::trim).enumerate() {
            out.extend_from_slice(if index == 0 { b"" } else { b", " });
            let unquoted = item.strip_prefix('"').and_then(|item| item.strip_suffix('"'));
            let item = unquoted.map_or_else(|| item.to_ascii_lowercase(), |item| item.replace("\"\"", "\""));
            literal(out, &item);
        }
    } else {
        literal(out, value);
    }
    out.extend_from_slice(b"; ");
}

/// Removes the settings that still have their `base` value. Returns the names of the base settings that the
/// client has reset.
pub fn without_base(all: &mut Settings, base: &Settings) -> Vec<String> {
    let mut reset = Vec::new();
    for (name, before) in base {
        match all.get(name) {
            Some(now) if now == before => drop(all.remove(name)),
            Some(_) => {}
            None => reset.push(name.clone()),
        }
    }
    reset
}

/// Builds the query that lists the name and value of every setting that the session has changed. Use `decode`
/// to read the values.
///
/// `own` holds the names of the custom settings, which `pg_settings` does not list. The role `none` is listed
/// only if `lists_no_role` is true, meaning that it differs from the session's default.
#[must_use]
pub fn read_query<'a>(own: impl Iterator<Item = &'a String>, lists_no_role: bool) -> Vec<u8> {
    let filter = if lists_no_role { "" } else { " WHERE pg_catalog.current_setting('role') <> 'none'" };
    let mut out = [OWN_TRANSACTION, READ_QUERY, filter].concat().into_bytes();
    for name in own {
        out.extend_from_slice(b" UNION ALL SELECT ");
        literal(&mut out, name);
        out.extend_from_slice(b", pg_catalog.current_setting(");
        literal(&mut out, name);
        // Skip a loaded extension's setting: `pg_settings` covers it, and it has a value even if the client
        // set none.
        out.extend_from_slice(
            b", true) WHERE NOT EXISTS (SELECT FROM listed WHERE pg_catalog.lower(name) = ",
        );
        literal(&mut out, &name.to_ascii_lowercase());
        out.push(b')');
    }
    out.extend_from_slice(b") AS s");
    out
}

/// The start of the query that lists changed settings: those with the source 'session', which SET and
/// `set_config` assign, plus the role, which `pg_settings` omits. Transaction characteristics are excluded,
/// because they keep that source after the transaction ends.
const READ_QUERY: &str = "WITH listed AS (SELECT name, setting, source FROM pg_catalog.pg_settings) SELECT name, \
    pg_catalog.encode(pg_catalog.convert_to(setting, pg_catalog.getdatabaseencoding()), 'escape') \
    FROM (SELECT name, setting FROM listed WHERE source = 'session' \
    AND name NOT IN ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable') \
    UNION ALL SELECT 'role', pg_catalog.current_setting('role')";

/// A value in the answer to [`read_query`]; `None` if it is not UTF-8.
#[must_use]
pub fn decode(escaped: &[u8]) -> Option<String> {
    String::from_utf8(unescape(escaped)?).ok()
}

/// Reverses PostgreSQL's `encode(bytes, 'escape')`.
pub(crate) fn unescape(mut escaped: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(escaped.len());
    loop {
        let (byte, rest) = match escaped {
            [] => return Some(bytes),
            [b'\\', b'\\', rest @ ..] => (b'\\', rest),
            [b'\\', rest @ ..] => {
                let (octal, rest) = rest.split_at_checked(3)?;
                (u8::from_str_radix(core::str::from_utf8(octal).ok()?, 8).ok()?, rest)
            }
            [byte, rest @ ..] => (*byte, rest),
        };
        bytes.push(byte);
        escaped = rest;
    }
}

/// Appends a string constant that means the same whatever `standard_conforming_strings` and `client_encoding` are.
pub fn literal(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(b"E'");
    for b in text.bytes() {
        match b {
            b'\'' | b'\\' => out.extend([b, b]),
            0x80.. => out.extend(alloc::format!("\\{b:o}").bytes()),
            _ => out.push(b),
        }
    }
    out.push(b'\'');
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    fn settings(pairs: &[(&str, &str)]) -> Settings {
        pairs.iter().map(|(n, v)| (n.to_string(), v.to_string())).collect()
    }

    #[test]
    fn set_config_is_generated_only_for_settings_whose_values_differ() {
        let a = settings(&[("search_path", "a, \"b c\""), ("work_mem", "4096")]);
        let b = settings(&[("work_mem", "4096"), ("app.x", "it's \\")]);
        assert_eq!(change(&a, &a, None), None);
        let text = String::from_utf8(change(&a, &b, None).unwrap()).unwrap();
        assert_eq!(
            text.strip_prefix(OWN_TRANSACTION).unwrap(),
            "SELECT pg_catalog.set_config(E'search_path', NULL, false) IS NULL, \
             pg_catalog.set_config(E'app.x', E'it''s \\\\', false) IS NULL"
        );
    }

    #[test]
    fn values_are_sent_as_ascii_escapes() {
        let mut out = Vec::new();
        set(&mut out, ("search_path", "A, \"b, \"\"é\""), true, false);
        assert_eq!(out, b"SET LOCAL \"search_path\" TO E'a', E'b, \"\\303\\251'; ");
        assert_eq!(decode(b"\\303\\251\\\\").as_deref(), Some("é\\"));
        assert_eq!(decode(b"\\351"), None);
    }

    #[test]
    fn settings_at_their_base_value_are_not_tracked_and_resets_restore_that_value() {
        let base = settings(&[("work_mem", "64"), ("app.x", "1"), ("jit", "off")]);
        let mut all = settings(&[("work_mem", "64"), ("app.x", "2"), ("DateStyle", "ISO")]);
        assert_eq!(without_base(&mut all, &base), ["jit"]);
        assert_eq!(all, settings(&[("app.x", "2"), ("DateStyle", "ISO")]));
        let text = String::from_utf8(change(&all, &Settings::new(), Some(&base)).unwrap()).unwrap();
        assert!(text.contains("(E'app.x', E'1', false)") && text.contains("(E'DateStyle', NULL, false)"));
    }
}
