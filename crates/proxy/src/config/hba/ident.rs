//! Which names outside stand for which users: PostgreSQL's pg_ident.conf.
//!
//! A certificate or a process has a name of its own. Without a map it must be
//! the user's; with one, the pair must stand there.

use super::read::{HbaToken, for_each_line};
use crate::config::settings::IdentEntry;

/// All maps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentMaps(Vec<IdentEntry>);

impl IdentMaps {
    /// Of these entries.
    #[must_use]
    pub fn of(entries: &[IdentEntry]) -> Self {
        Self(entries.to_vec())
    }

    /// Reads a file.
    ///
    /// # Errors
    /// The line, and what is wrong with it.
    pub fn read(text: &str) -> Result<Self, String> {
        let mut entries = Vec::new();
        for_each_line(text, |fields| entry(fields).map(|entry| entries.push(entry)))?;
        Ok(Self(entries))
    }

    /// Whether there is a map of that name.
    #[must_use]
    pub fn has(&self, map: &str) -> bool {
        self.0.iter().any(|e| e.map == map)
    }

    /// Whether a name outside stands for a user.
    #[must_use]
    pub fn allow(&self, map: Option<&str>, system: &str, user: &str) -> bool {
        let Some(map) = map else { return system == user };
        let mut ours = self.0.iter().filter(|e| e.map == map && e.system == system);
        ours.any(|e| e.user == user || e.user == "all")
    }
}

fn entry(all: &[Vec<HbaToken>]) -> Result<IdentEntry, String> {
    let [map, system, user] = all else {
        return Err("expected three fields: map name, system user name and database user name".to_string());
    };
    let one = |tokens: &[HbaToken]| match tokens {
        [token] if !token.quoted && token.text.starts_with(['/', '+', '@']) => {
            Err(format!("{}: regular expressions, +role and @file are not supported", token.text))
        }
        [token] => Ok(token.text.clone()),
        _ => Err("lists are not supported in a user name map".to_string()),
    };
    Ok(IdentEntry { map: one(map)?, system: one(system)?, user: one(user)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_say_who_stands_for_whom() {
        let text =
            "# a comment\nweb  web.acme.org  app\nweb\tweb.acme.org \"other app\" # more\n\nops root all\n";
        let maps = IdentMaps::read(text).expect("it is right");
        for (map, system, user, allows) in [
            (None, "app", "app", true),
            (None, "web.acme.org", "app", false),
            (Some("web"), "web.acme.org", "app", true),
            (Some("web"), "web.acme.org", "other app", true),
            (Some("web"), "web.acme.org", "postgres", false),
            (Some("web"), "app", "app", false),
            (Some("ops"), "root", "postgres", true),
            (Some("none"), "root", "root", false),
        ] {
            assert_eq!(maps.allow(map, system, user), allows, "{map:?} {system} {user}");
        }
        assert!(maps.has("web") && !maps.has("none"));
    }

    #[test]
    fn what_is_none_is_named_with_its_line() {
        for bad in ["a b", "a b c d", "a /^x b", "a b,c d", "a \"b c d"] {
            let said = IdentMaps::read(&format!("\n{bad}\n")).expect_err(bad);
            assert!(said.starts_with("line 2: "), "{bad}: {said}");
        }
    }
}
