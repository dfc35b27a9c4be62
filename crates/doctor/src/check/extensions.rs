//! Checks that every member has the files of the extensions that the databases use.

use std::collections::BTreeMap;

use crate::{ClusterFacts, finding};
use api::units::names;
use cluster::Problem;

/// Returns one finding for each extension, listing the members that lack it.
pub fn missing(facts: &ClusterFacts) -> Vec<Problem> {
    let mut lacking: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for m in facts.members() {
        for d in &m.server.databases {
            for extension in &d.missing_extensions {
                lacking.entry((&d.name, extension)).or_default().push(m.name);
            }
        }
    }
    let finding = |((database, extension), members): ((&str, &str), Vec<&str>)| {
        let who = names(&members);
        finding::critical(
            "TAN0768",
            format!("extension '{extension}' of database {database} is not installed on {who}"),
            format!("Statements that use the extension will fail if {} is promoted.", members.join(" or ")),
            format!("install the same version of '{extension}' on {who} as on the other members"),
        )
        .about("extension", format!("{extension}@{database}"))
    };
    lacking.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn missing_extension_is_reported_once() {
        let found = fires(
            missing,
            "TAN0768",
            |f| {
                f.server("n2").databases[0].missing_extensions.push("postgis".into());
                f.server("n3").databases[0].missing_extensions.push("postgis".into());
            },
            |f| ["n2", "n3"].iter().for_each(|n| f.server(n).databases[0].missing_extensions.clear()),
        );
        assert!(found.len() == 1 && found[0].what.ends_with("n2 and n3"), "{found:?}");
    }
}
