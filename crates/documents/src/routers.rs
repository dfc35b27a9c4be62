//! The routers other than Tanist's proxy, shown as `routers` in `/v1/status`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The `kind` of a virtual IP.
pub const VIRTUAL_IP: &str = "virtual_ip";
/// The sections of `steer.toml`.
pub const STEERED_KINDS: [&str; 4] = ["haproxy", "pgbouncer", "dns", "dns_update"];
const TEXT_CHARS_MAX: usize = 200;

/// A router that `tanist steer` updates, or a virtual IP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RouterStatus {
    /// `haproxy`, `pgbouncer`, `dns`, `dns_update` or `virtual_ip`.
    pub kind: String,
    /// The name in the certificate of its `tanist steer`, or the virtual IP.
    pub name: String,
    /// The member to which it sends writers; null if there is none, or if that is not known.
    pub points_at: Option<String>,
    /// Why it has not pointed at the primary for some time; absent otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// Whether its `tanist steer` has stopped reporting.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

impl RouterStatus {
    /// An array, which agents that expect a proxy's status ignore.
    #[must_use]
    pub fn list_to_bytes(all: &[Self]) -> Vec<u8> {
        serde_json::to_vec(all).unwrap_or_default()
    }

    /// Parses the report of a `tanist steer`. `name` comes from its certificate.
    #[must_use]
    pub fn list_from_bytes(name: &str, body: &[u8]) -> Vec<Self> {
        let mut all: Vec<Self> = serde_json::from_slice(body).unwrap_or_default();
        all.retain(|router| STEERED_KINDS.contains(&router.kind.as_str()));
        all.into_iter()
            .map(|router| Self { name: name.into(), stopped: false, ..router.shortened() })
            .collect()
    }

    /// Limits the texts, which come from other programs and reach terminals.
    #[must_use]
    pub fn shortened(self) -> Self {
        let shorten =
            |text: String| text.replace(char::is_control, " ").chars().take(TEXT_CHARS_MAX).collect();
        Self { points_at: self.points_at.map(shorten), trouble: self.trouble.map(shorten), ..self }
    }

    /// Such as `HAProxy on app1`.
    #[must_use]
    pub fn title(&self) -> String {
        let name = &self.name;
        match self.kind.as_str() {
            "haproxy" => format!("HAProxy on {name}"),
            "pgbouncer" => format!("PgBouncer on {name}"),
            "dns" => format!("DNS zone on {name}"),
            "dns_update" => format!("DNS updates from {name}"),
            VIRTUAL_IP => format!("virtual IP {name}"),
            other => format!("{other} on {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxies::ProxyStatus;

    #[test]
    fn reports_of_routers_and_of_proxies_are_not_mistaken_for_each_other() {
        let sent =
            RouterStatus { kind: "dns".into(), trouble: Some("a\u{1b}b".into()), ..Default::default() };
        let body = RouterStatus::list_to_bytes(&[sent]);
        assert_eq!(ProxyStatus::from_bytes("app1", &body), None);
        let heard = RouterStatus::list_from_bytes("app1", &body).remove(0);
        assert_eq!((heard.title().as_str(), heard.trouble.as_deref()), ("DNS zone on app1", Some("a b")));
        assert_eq!(RouterStatus::list_from_bytes("app1", &ProxyStatus::default().to_bytes()), []);
    }
}
