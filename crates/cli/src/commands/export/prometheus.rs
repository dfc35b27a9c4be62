//! `export prometheus`: the scrape configuration, the alerting rules and the Grafana dashboard.

use anyhow::Result;
use api::{Client, Status};
use integrations::text::{one_line, yaml};
use itertools::Itertools;
use serde::Serialize;

/// The rules and the dashboard are embedded, so that they are available without the package.
const ALERTS: &str = include_str!("../../../../../packaging/prometheus/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../../packaging/grafana/tanist.json");

#[derive(clap::Args)]
pub struct Args {
    /// Also scrape a proxy at this address (its metrics.listen setting); can be repeated.
    #[arg(long, value_name = "HOST:PORT")]
    proxy: Vec<String>,
    /// Print alerting rules for rule_files instead.
    #[arg(long, conflicts_with_all = ["dashboard", "proxy"])]
    alerts: bool,
    /// Print a Grafana dashboard instead.
    #[arg(long, conflicts_with = "proxy")]
    dashboard: bool,
}

pub async fn text(client: &Client, args: &Args, json: bool) -> Result<String> {
    Ok(match (args.alerts, args.dashboard) {
        (true, _) if json => serde_json::to_string(ALERTS)?,
        (true, _) => ALERTS.to_string(),
        (_, true) => DASHBOARD.to_string(),
        (false, false) => {
            let status = client.current_status().await?;
            let groups = groups(&status, &args.proxy);
            if json { serde_json::to_string(&groups)? } else { scrape(&status, &groups) }
        }
    })
}

/// Targets that share their labels, as `file_sd_configs` reads them.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct TargetGroup {
    targets: Vec<String>,
    labels: Labels,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Labels {
    job: &'static str,
    cluster: String,
}

fn groups(status: &Status, proxies: &[String]) -> Vec<TargetGroup> {
    let agents = status.members.iter().map(|m| m.api.clone()).filter(|api| !api.is_empty()).collect();
    let jobs = [("tanist", agents), ("tanist-proxy", proxies.to_vec())];
    let group =
        |(job, targets)| TargetGroup { targets, labels: Labels { job, cluster: status.cluster.clone() } };
    jobs.into_iter().map(group).filter(|g| !g.targets.is_empty()).collect()
}

fn scrape(status: &Status, groups: &[TargetGroup]) -> String {
    let mut out = vec![
        format!(
            "# Metrics of cluster {}. Add this to prometheus.yml or to a file listed in scrape_config_files.",
            one_line(&status.cluster)
        ),
        "# Alerting rules: tanist export prometheus --alerts".to_string(),
        "# If the hosts set api.read_token_file, add to the agents' job: authorization: { credentials_file: FILE }"
            .to_string(),
    ];
    let local = |address: &str| address.starts_with("127.") || address.starts_with("[::1]");
    for m in status.members.iter().filter(|m| local(&m.api) && !m.postgres.is_empty() && !local(&m.postgres))
    {
        let how = "change its 'listen.api' setting, or run Prometheus on that host";
        out.push(format!(
            "# {} listens only on loopback address {}: {how}.",
            one_line(&m.name),
            one_line(&m.api)
        ));
    }
    out.push("scrape_configs:".to_string());
    for group in groups {
        // Job names must be unique, whereas the alerting rules expect the same label in every cluster.
        let Labels { job, cluster } = &group.labels;
        out.push(format!("  - job_name: {}", yaml(&format!("{job}/{cluster}"))));
        // At this interval, an agent's PostgreSQL connection stays open between scrapes.
        out.push("    scrape_interval: 15s".to_string());
        // Agents set the `cluster` label themselves. The static label is for proxies and for agents that are
        // down.
        out.push("    honor_labels: true".to_string());
        out.push("    static_configs:".to_string());
        out.push(format!("      - targets: [{}]", group.targets.iter().map(|t| yaml(t)).join(", ")));
        out.push(format!("        labels: {{ job: {job}, cluster: {} }}", yaml(cluster)));
    }
    out.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::status::MemberStatus;

    fn status(postgres: &str) -> Status {
        let member = |name: &str, api: &str| MemberStatus {
            name: name.to_string(),
            api: api.to_string(),
            postgres: postgres.to_string(),
            ..MemberStatus::default()
        };
        let members = vec![member("n1", "127.0.0.1:8008"), member("n2", "10.0.0.2:8008"), member("n3", "")];
        Status { cluster: "shop".to_string(), members, ..Status::default() }
    }

    #[test]
    fn scrape_config_lists_agents_and_given_proxies() {
        let status = status("127.0.0.1:5501");
        let text = scrape(&status, &groups(&status, &["app:9187".to_string()]));
        let all = text.split_once("scrape_configs:\n").unwrap().1;
        let expected = "  - job_name: \"tanist/shop\"\n    scrape_interval: 15s\n    honor_labels: true\n    static_configs:\n      \
                        - targets: [\"127.0.0.1:8008\", \"10.0.0.2:8008\"]\n        labels: { job: tanist, cluster: \"shop\" }\n  \
                        - job_name: \"tanist-proxy/shop\"\n    scrape_interval: 15s\n    honor_labels: true\n    static_configs:\n      \
                        - targets: [\"app:9187\"]\n        labels: { job: tanist-proxy, cluster: \"shop\" }";
        assert_eq!(all, expected);
        assert!(!text.contains("# n1"), "{text}");
        assert_eq!(groups(&status, &[]).len(), 1);
    }

    #[test]
    fn names_and_targets_are_escaped_in_yaml() {
        let odd = "a\nrule_files: [\"\u{7}\u{2028}'";
        let status = Status { cluster: odd.to_string(), ..Status::default() };
        let text = scrape(&status, &groups(&status, &[odd.to_string()]));
        let read = &yaml_rust2::YamlLoader::load_from_str(&text).unwrap()[0];
        let group = &read["scrape_configs"][0]["static_configs"][0];
        assert_eq!([group["targets"][0].as_str(), group["labels"]["cluster"].as_str()], [Some(odd); 2]);
        assert!(read["rule_files"].is_badvalue());
    }

    #[test]
    fn loopback_only_agent_gets_a_warning() {
        let status = status("10.0.0.1:5432");
        let text = scrape(&status, &groups(&status, &[]));
        assert!(text.contains("# n1") && !text.contains("# n2"), "{text}");
    }
}
