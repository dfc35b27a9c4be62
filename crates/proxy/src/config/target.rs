//! Whether a client wants to write or to read, and the database name suffixes that say so.

use super::Config;

/// What clients of a listener want, unless they ask for something else when they log in.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, strum::EnumString, strum::IntoStaticStr,
)]
#[strum(ascii_case_insensitive)]
pub enum Target {
    /// To write: the leader, and nobody else.
    #[strum(serialize = "write")]
    Primary,
    /// To read: a replica, and the leader only while no replica will do.
    #[strum(serialize = "read")]
    Replica,
    /// To read, from whoever has least to do, the leader as well.
    #[strum(serialize = "any")]
    Any,
}

impl Config {
    /// The database that a client means by `name`, and what it wants there if the name says so.
    #[must_use]
    pub fn resolve_database<'a>(&self, name: &'a str) -> (&'a str, Option<Target>) {
        let exact = self.databases.iter().any(|d| d.name == name);
        let ends = [(&self.read_suffix, Target::Replica), (&self.write_suffix, Target::Primary)];
        let by_end = ends.into_iter().filter(|(end, _)| !end.is_empty() && !exact);
        let mut matches = by_end.filter_map(|(end, target)| {
            let base = name.strip_suffix(end.as_str()).filter(|base| !base.is_empty())?;
            Some((base, Some(target)))
        });
        matches.next().unwrap_or((name, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(lines: &str) -> Config {
        Config::for_test(lines).expect("it is right")
    }

    #[test]
    fn the_end_of_a_name_says_what_is_wanted() {
        let read = Some(Target::Replica);
        let plain = config("");
        assert_eq!(plain.resolve_database("shop@ro"), ("shop", read));
        assert_eq!(plain.resolve_database("shop@rw"), ("shop", Some(Target::Primary)));
        assert_eq!(plain.resolve_database("shop"), ("shop", None));
        assert_eq!(plain.resolve_database("@ro"), ("@ro", None), "a database must be left");
        let named = config("read_suffix = \"_ro\"\nwrite_suffix = \"\"\n");
        assert_eq!(named.resolve_database("shop_ro"), ("shop", read));
        assert_eq!(named.resolve_database("shop@rw"), ("shop@rw", None));
        assert_eq!(config("read_suffix = \"\"").resolve_database("shop@ro"), ("shop@ro", None));
    }

    #[test]
    fn a_database_of_that_name_is_that_database() {
        let lines =
            "read_suffix = \"_ro\"\n[[database]]\nname = \"shop_ro\"\n[[database]]\nname = \"shop\"\n";
        assert_eq!(config(lines).resolve_database("shop_ro"), ("shop_ro", None));
        let lines = "read_suffix = \"_ro\"\n[[database]]\nname = \"*\"\n";
        assert_eq!(config(lines).resolve_database("shop_ro"), ("shop", Some(Target::Replica)));
    }
}
