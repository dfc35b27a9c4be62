//! Checks the keys, defaults and examples of `docs/reference/steer-settings.md` against the parser.

use std::fmt::Debug;

use serde::de::DeserializeOwned;

const PAGE: &str = include_str!("../../../docs/reference/steer-settings.md");

/// The example of a section must contain exactly its required keys.
fn check_section<T: DeserializeOwned + PartialEq + Debug>(name: &str) {
    let section = PAGE.split("\n## ").find(|text| text.starts_with(&format!("`[{name}]`"))).unwrap();
    let (_, rest) = section.split_once(&format!("```toml\n[{name}]\n")).unwrap();
    let (example, table) = rest.split_once("```").unwrap();
    let minimal: T = toml::from_str(example).unwrap();
    let mut documented = Vec::new();
    for row in table.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<_> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        let (key, default, description) = (cells[1], cells[2], cells[3]);
        assert!(!description.is_empty(), "{name}.{key} has no description");
        let others: Vec<_> = example.lines().filter(|line| !line.starts_with(&format!("{key} ="))).collect();
        let is_required = toml::from_str::<T>(&others.join("\n")).is_err();
        assert_eq!(is_required, default == "required", "{name}.{key}");
        if !is_required && default != "unset" {
            let explicit: T = toml::from_str(&format!("{example}{key} = {default}")).unwrap();
            assert_eq!(explicit, minimal, "the default of {name}.{key}");
        }
        documented.push(key);
    }
    // Serde names the unknown key and then all known keys, each in backquotes.
    let error = toml::from_str::<T>("unknown = 0").unwrap_err();
    let known: Vec<_> = error.message().split('`').skip(3).step_by(2).collect();
    assert_eq!(documented, known, "the keys of [{name}]");
}

#[test]
fn every_key_is_documented_with_its_default() {
    check_section::<crate::haproxy::Backend>("haproxy");
    check_section::<crate::pgbouncer::PgBouncer>("pgbouncer");
    check_section::<crate::dns::Dns>("dns");
    check_section::<crate::dns::DnsUpdate>("dns_update");
}
