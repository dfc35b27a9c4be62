//! Checks for expiring certificates and incomplete rotations.

use api::diagnostics::Diagnostics;
use api::units::span;

use crate::{ClusterFacts, HostFacts, finding};
use api::units::names;
use cluster::{Problem, Severity};

const MONTH_MS: u64 = 30 * 86_400_000;
const WEEK_MS: u64 = 7 * 86_400_000;

/// The one finding that `status` shows before it is critical, because its remedy can take weeks.
pub const EXPIRING: &str = "TAN0776";

/// Reports certificates and revocation lists that expire soon.
pub fn expiring(facts: &ClusterFacts) -> Vec<Problem> {
    let mut all = of_members(facts);
    for (name, HostFacts { checkup, .. }) in &facts.hosts {
        for file in checkup.expiries.iter().filter(|file| !file.setting.starts_with("tls.")) {
            let Some(warning) = file.warning(checkup.answered_ms) else { continue };
            let level = severity(file.ends_ms.saturating_sub(checkup.answered_ms));
            let then = "Connections that depend on this file fail after it has expired.";
            all.push(
                finding::new(EXPIRING, level, format!("on {name}, {warning}"), then, "replace the file")
                    .on(name)
                    .about("setting", &file.setting),
            );
        }
    }
    all
}

fn severity(left_ms: u64) -> Severity {
    if left_ms < WEEK_MS { Severity::Critical } else { Severity::Warning }
}

/// Reports members whose own certificate, or its CA, expires within 30 days.
fn of_members(facts: &ClusterFacts) -> Vec<Problem> {
    let finding = |(name, host): (&String, &HostFacts)| {
        let left = host.checkup.certificate_ends_ms?.saturating_sub(host.checkup.answered_ms);
        let when = if left == 0 { "has expired".to_string() } else { format!("expires in {}", span(left)) };
        let fix = match left {
            0 => format!(
                "if {name} does not renew it within minutes, run 'tanist member add {name}', then 'tanist join --renew' on that host"
            ),
            _ => "run 'tanist certs rotate', with --authority if 'tanist certs show' lists the CA as \
                 expiring"
                .into(),
        };
        let fix = fix + "; with an external CA, install new certificate files";
        (left < MONTH_MS).then(|| {
            finding::new(
                EXPIRING,
                severity(left),
                format!("the certificate of {name} or of its CA {when}"),
                format!(
                    "Other agents reject an expired certificate, so {name} cannot vote, be promoted or \
                     replicate."
                ),
                fix,
            )
            .on(name)
        })
    };
    facts.hosts.iter().filter_map(finding).collect()
}

/// Reports an incomplete rotation, during which the old credentials still grant access.
pub fn incomplete_rotation(facts: &ClusterFacts) -> Vec<Problem> {
    let finding = |is_half_way: &dyn Fn(&Diagnostics) -> bool, kind: &str, old: &str, fix: &str| {
        let hosts = facts.hosts.iter().filter(|(_, host)| is_half_way(&host.checkup));
        let hosts: Vec<&str> = hosts.map(|(name, _)| name.as_str()).collect();
        (!hosts.is_empty()).then(|| {
            let what = format!("a rotation is incomplete: {old} still accepted on {}", names(&hosts));
            finding::warning("TAN0784", what, "The credentials being replaced still grant access.", fix)
                .about("rotation", kind)
        })
    };
    // If no member has a CA key, the CAs are external, and trusting several may be intended.
    let is_ours = facts.hosts.values().any(|host| host.checkup.authorities.values().any(|signs| *signs));
    let authority = finding(
        &|c| is_ours && c.authorities.len() > 1,
        "ca",
        "the old CA is",
        "issue new files for each standalone proxy with 'tanist certs proxy NAME', then run 'tanist \
         certs rotate --finish'",
    );
    let old = "the old passwords and the old token are";
    let secrets = finding(
        &|c| c.replaces_secrets,
        "secrets",
        old,
        "run 'tanist certs rotate --secrets' to resume the rotation",
    );
    authority.into_iter().chain(secrets).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn incomplete_rotations_are_reported() {
        let set = |f: &mut ClusterFacts, half_way| {
            f.host("n1").checkup.authorities = [("new".to_string(), true)].into();
            // n2 has no CA key, like a witness.
            let trusted = ["new", "old"].into_iter().take(1 + usize::from(half_way));
            f.host("n2").checkup.authorities = trusted.map(|print| (print.to_string(), false)).collect();
            f.host("n3").checkup.replaces_secrets = half_way;
        };
        let found = fires(incomplete_rotation, "TAN0784", |f| set(f, true), |f| set(f, false));
        assert!(found[0].what.ends_with("n2") && found[0].advice.contains("--finish"), "{found:?}");
        assert!(found[1].what.ends_with("n3") && found[1].advice.contains("--secrets"), "{found:?}");
    }

    #[test]
    fn status_reports_a_file_of_the_operator_weeks_ahead() {
        let mut facts = crate::sample::healthy();
        let now_ms = facts.host("n2").checkup.answered_ms;
        for (warn_from_ms, count) in [(now_ms + 1, 0), (now_ms, 1)] {
            let file = api::certificates::FileExpiry {
                setting: "api.cert".into(),
                ends_ms: now_ms + 3 * WEEK_MS,
                warn_from_ms,
            };
            facts.host("n2").checkup.expiries = vec![file];
            assert_eq!(
                crate::unattended::regular(&facts)
                    .iter()
                    .filter(|found| found.what.contains("api.cert"))
                    .count(),
                count
            );
        }
    }

    #[test]
    fn severity_rises_as_certificate_expiry_nears() {
        let ends = |f: &mut ClusterFacts, days: u64| {
            let c = &mut f.host("n2").checkup;
            c.certificate_ends_ms = Some(c.answered_ms + days * 86_400_000);
        };
        for (days, level) in [(20, Severity::Warning), (3, Severity::Critical), (0, Severity::Critical)] {
            let found = fires(expiring, "TAN0776", |f| ends(f, days), |f| ends(f, 365));
            assert_eq!((found[0].severity, found[0].advice.contains("--renew")), (level, days == 0));
        }
    }
}
