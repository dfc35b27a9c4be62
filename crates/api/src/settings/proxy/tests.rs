//! Tests of storing, printing and editing the proxy settings.

use cluster::Settings;

use super::*;
use crate::settings;

fn after(pairs: &[(&str, &str)]) -> Result<String, String> {
    let mut all = Settings::default();
    for (name, value) in pairs {
        settings::set(&mut all, name, value)?;
    }
    assert_eq!(settings::from_text(&settings::to_text(&all, 1)).as_ref(), Ok(&all));
    Ok(to_text(&all.proxy))
}

#[test]
fn keys_are_set_and_reset() {
    let some = [
        ("proxy.pool.size", "40"),
        ("proxy.pool.mode", "session"),
        ("proxy.user.\"A.b\".timeouts.query_s", "0.5"),
        ("proxy.hba", "[{ type = 'host', address = 'all', method = 'md5' }]"),
    ];
    let text = after(&some).unwrap();
    assert!(text.contains("pool.mode = \"session\"\npool.size = 40\nuser.\"A.b\".timeouts.query_s = 0.5\n"));
    let reset: Vec<_> = some.iter().map(|(name, _)| (*name, "")).collect();
    for undo in [&reset[..], &[("proxy", "")], &[("proxy.pool", ""), ("proxy.user", ""), ("proxy.hba", "")]] {
        assert_eq!(after(&[&some[..], undo].concat()).unwrap(), "");
    }
    assert_eq!(
        after(&[some[0], ("proxy", "recommended")]).unwrap(),
        "log_connections = true\npool.resolve_autocommit = true\n"
    );
    assert_eq!(
        recommended_config(),
        ("log_connections = true\n".into(), "[pool]\nresolve_autocommit = true\n".into())
    );
    after(&[("proxy.database.a\nb.connect_query", "SET a.b = '\"';\nSELECT 1")]).unwrap();
}

#[test]
fn first_database_entry_adds_a_wildcard_for_the_other_databases() {
    let (shop, any) = (("proxy.database.shop.pool_size", "5"), ("proxy.database.*", ""));
    assert_eq!(after(&[shop]).unwrap(), "database.\"*\" = {}\ndatabase.shop.pool_size = 5\n");
    assert_eq!(after(&[shop, (shop.0, "")]).unwrap(), "");
    assert_eq!(after(&[shop, ("proxy.database.shop", "")]).unwrap(), "");
    let only = after(&[shop, any, (shop.0, "")]).unwrap();
    assert_eq!(only, "database.shop = {}\n");
    assert!(restricts_databases(&from_text(&only).unwrap()));
    assert!(!restricts_databases(&from_text(&after(&[shop]).unwrap()).unwrap()));
}

#[test]
fn proxy_settings_accept_config_file_sections_but_not_duplicate_entries() {
    let text = "[pool]\nsize = 3\n[[database]]\nname = 'shop'\nmode = 'session'\n[[user]]\nname = 'app'\n";
    assert_eq!(to_config(&from_text(text).unwrap()).unwrap(), text.parse().unwrap());
    let twice = from_text("[[user]]\nname = 'a'\n[[user]]\nname = 'a'\n").unwrap_err();
    assert!(twice.contains("two entries"), "{twice}");
}

#[test]
fn file_without_a_proxy_section_keeps_the_proxy_settings() {
    let now = Settings { proxy: recommended(), ..Settings::default() };
    assert_eq!(settings::from_text_over("acks = 1", &now).unwrap(), now);
    assert_eq!(settings::from_text_over("[proxy]", &now).unwrap(), Settings::default());
}

#[test]
fn bad_input_is_refused_without_quoting_the_value() {
    let long = "hush".repeat(BYTES_MAX);
    for (name, value, says) in [
        ("proxy.database.shop.password", "hush", "auth.file"),
        ("proxy.database", "[{ name = 'a', password = 'hush' }]", "auth.file"),
        ("proxy.database", "[{ password = 'hush'", "not valid TOML"),
        ("proxy.database", "[{ user = 'hush' }]", "needs one name"),
        ("proxy.database.shop", "hush", "needs one name"),
        ("proxy.pool..size", "1", "not a valid setting name"),
        ("proxy.auth.query", &long, "exceed"),
        ("proxy", "hush", "recommended"),
    ] {
        let why = after(&[(name, value)]).unwrap_err();
        assert!(why.contains(says) && !why.contains("hush"), "{name}: {why}");
    }
}
