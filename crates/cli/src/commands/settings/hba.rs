//! `settings hba`: every rule in force, in the order in which PostgreSQL reads them.

use anyhow::Result;
use api::{Client, Status, endpoints};
use cluster::Settings;
use itertools::Itertools as _;
use os::is_loopback;
use postgres::config::hba;

use crate::output;

/// All `pg_hba.conf` rules in force, with comment lines that separate the built-in rules from the user's.
pub async fn listing(client: &Client, settings: &Settings) -> Result<Vec<String>> {
    let status = client.call(endpoints::status()).await?;
    let hosts = status.members.iter().filter_map(|member| member.postgres.rsplit_once(':'));
    let encrypted = hosts.into_iter().any(|(host, _)| !is_loopback(host.trim_matches(['[', ']'])));
    let mut lines = Vec::new();
    for (title, rules) in hba::sections(encrypted, false, &settings.hba) {
        lines.push(format!("# {title}"));
        lines.extend(rules);
    }
    if encrypted && cluster::policy::has_catch_all(&settings.hba) {
        lines.push("# On the proxies' ports, the catch-all also admits clients without TLS.".to_string());
    }
    Ok(lines.into_iter().chain(warnings(&status).map(|warning| format!("# {warning}"))).collect())
}

/// Warns about proxies that do not enforce the cluster's rules.
pub async fn warn(client: &Client) {
    if let Ok(status) = client.call(endpoints::status()).await {
        warnings(&status).for_each(|warning| output::print(&warning));
    }
}

/// A warning if the new `line` refuses clients without TLS, which some proxies do not offer.
pub async fn lockout(client: &Client, line: &str) -> Option<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let ["hostnossl", _, _, "all" | "samehost" | "127.0.0.1/32" | "0.0.0.0/0", "reject"] = words.as_slice()
    else {
        return None;
    };
    let status = client.call(endpoints::status()).await.ok()?;
    let affected = status.proxies.iter().filter(|proxy| proxy.lacks_tls && proxy.enforces_hba);
    let names = affected.map(|proxy| &proxy.name).dedup().join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "Warning: this rule refuses the TCP clients of these proxies, which offer no TLS: {names}. Configure [tls] there, or add 'host all all 127.0.0.1/32 scram-sha-256' with --first."
        )
    })
}

/// A warning if one of the `earlier` rules matches every client of the new `line`.
pub fn shadowed(earlier: &[String], line: &str) -> Option<String> {
    let covers = |text: &&String| hba::ServerHbaRule::parse(text).is_some_and(|rule| rule.covers(line));
    let found = earlier.iter().find(covers)?;
    let name = match cluster::redact::is_secret_rule(found) {
        true => "an earlier rule".to_string(),
        false => format!("the earlier rule '{found}'"),
    };
    Some(format!(
        "Warning: the new rule has no effect, because {name} matches all its clients. Remove one of the two, or add the new rule with --first instead."
    ))
}

fn warnings(status: &Status) -> impl Iterator<Item = String> {
    status.proxies.iter().filter(|proxy| !proxy.enforces_hba).map(|proxy| {
        format!(
            "TAN0822: proxy {} does not enforce these rules: it runs an older version or has auth.ignore_cluster_hba set.",
            proxy.name
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shadowed_rule_gets_a_warning() {
        let earlier = ["local all all peer", "host all all all reject"].map(String::from);
        let new = "host shop app 10.0.0.0/8 md5";
        assert!(shadowed(&earlier, new).unwrap().contains("'host all all all reject'"));
        assert_eq!(shadowed(&earlier[..1], new), None);
    }
}
