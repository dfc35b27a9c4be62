//! Whether the agents' API protects the cluster's token, and whether the members' certificate files agree.

use std::collections::BTreeMap;

use crate::{ClusterFacts, finding};
use api::units::names;
use cluster::Problem;

/// Reports agents that accept the API token without TLS, or cannot use a configured certificate or token
/// file.
pub fn unprotected(facts: &ClusterFacts) -> Vec<Problem> {
    let unusable = facts.hosts.iter().filter_map(|(name, host)| {
        let why = host.checkup.file_problem.as_ref()?;
        Some(
            finding::warning(
                "TAN0679",
                format!("the agent of {name} cannot use a certificate or token file ({why})"),
                "Clients that depend on that certificate or token may be refused.",
                "correct the file; the agent reloads it within seconds",
            )
            .on(name),
        )
    });
    let plain: Vec<&String> =
        facts.hosts.iter().filter(|(_, h)| h.checkup.plain_tokens).map(|(n, _)| n).collect();
    let plain = (!plain.is_empty()).then(|| {
        finding::info(
            "TAN0677",
            format!("the API of {} accepts tokens over plain HTTP", names(&plain)),
            "A script or an older client can send the cluster's token over the network unencrypted.",
            "set require_tls = true in the [api] table of each host's configuration, and reload Tanist",
        )
    });
    unusable.chain(plain).chain(differing_client_ca(facts)).collect()
}

fn differing_client_ca(facts: &ClusterFacts) -> Option<Problem> {
    let mut groups = BTreeMap::<_, Vec<&String>>::new();
    for (name, host) in &facts.hosts {
        if let Some(digest) = &host.checkup.client_ca_digest {
            groups.entry(digest).or_default().push(name);
        }
    }
    let groups: Vec<String> = groups.values().map(|group| names(group)).collect();
    (groups.len() > 1).then(|| {
        finding::warning(
            "TAN0786",
            format!("the client CA or revocation list differs between members: {}", groups.join(" versus ")),
            "One member may accept a certificate that the others refuse, such as a revoked one.",
            "copy the current files of [client_tls] to every host",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn differing_revocation_lists_are_reported() {
        let second = |digest: &'static str| {
            move |f: &mut ClusterFacts| {
                f.host("n1").checkup.client_ca_digest = Some("new".into());
                f.host("n2").checkup.client_ca_digest = Some(digest.into());
            }
        };
        fires(unprotected, "TAN0786", second("old"), second("new"));
    }

    #[test]
    fn api_tokens_accepted_without_tls_and_unusable_files_are_reported() {
        let plain = |on| move |f: &mut ClusterFacts| f.host("n2").checkup.plain_tokens = on;
        fires(unprotected, "TAN0677", plain(true), plain(false));
        let problem =
            |on: bool| move |f: &mut ClusterFacts| f.host("n2").checkup.file_problem = on.then(String::new);
        fires(unprotected, "TAN0679", problem(true), problem(false));
    }
}
