//! Checks that this member could carry the virtual IPs that the clients use.

use cluster::command::Kind;
use cluster::{NodeId, Problem};
use host_config::HostConfig;
use itertools::Itertools;

use crate::base::snapshot::Snapshot;

pub(super) fn problem(config: &HostConfig, snapshot: &Snapshot) -> Option<Problem> {
    let me = &config.name;
    let member = snapshot.state.members.get(me)?;
    if member.kind != Kind::Data || !member.leads() {
        return None;
    }
    let problem = |what: String, advice: String| Some(Problem::new("TAN0523", what, advice).on(me));
    if let Some(section) = &config.virtual_ip
        && !guard::vip::is_interface_up(&section.interface)
    {
        let what = format!(
            "{me} cannot carry the virtual IP, because its interface {} is missing or down",
            section.interface
        );
        return problem(what, "bring the interface up, or correct virtual_ip.interface".into());
    }
    let own: Vec<String> = config.virtual_ips().iter().map(ToString::to_string).collect();
    let is_expected = |other: &NodeId| {
        // Another site may have addresses of its own.
        let is_near =
            snapshot.state.members.get(other).is_some_and(|other| other.tags.zone == member.tags.zone);
        own.is_empty() || (is_near && snapshot.state.is_led_by(other))
    };
    for (other, (report, _)) in
        snapshot.reports.iter().filter(|(other, _)| *other != me && is_expected(other))
    {
        let missing = report.virtual_ips.keys().filter(|address| !own.contains(address)).join(", ");
        if !missing.is_empty() {
            let what = format!("{me} is not configured to carry the virtual IP {missing}");
            return problem(
                what,
                format!("copy the [virtual_ip] section from {other} to {me}, and restart Tanist on {me}"),
            );
        }
    }
    None
}
