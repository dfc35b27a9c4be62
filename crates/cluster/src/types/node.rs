//! Member names and incarnations.
//!
//! A host that returns with an empty disk has lost its election state and its WAL. It gets a new incarnation,
//! and synchronous standbys are listed by incarnation, so that it is not mistaken for the member that
//! acknowledged earlier commits.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use core::cmp::Ordering;
use core::hash::{Hash, Hasher};
use core::str::FromStr;

use derive_more::{Debug, Display};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Longest node name. Leaves room for `_<incarnation>` and `tanist_` in
/// PostgreSQL's 63 bytes for `application_name` and slot names.
pub(crate) const NODE_NAME_LENGTH_MAX: usize = 40;

/// A member name: up to 40 lowercase letters, digits and inner hyphens, starting with a letter.
/// Underscores are excluded to keep replication slot names unambiguous.
#[derive(Clone, Eq, Deserialize, JsonSchema, Debug, Display)]
#[serde(try_from = "String")]
#[debug("{_0}")]
pub struct NodeId(Arc<str>); // Shared, because the agent's loop clones dozens in each pass.

impl NodeId {
    pub fn new(name: &str) -> Result<Self, BadName> {
        let first_ok = name.starts_with(|c: char| c.is_ascii_lowercase());
        let rest_ok = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
        if first_ok && rest_ok && !name.ends_with('-') && name.len() <= NODE_NAME_LENGTH_MAX {
            Ok(Self(name.into()))
        } else {
            Err(BadName(name.to_string()))
        }
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

// The order is that of `str`. Names are short and compared constantly, so a loop is faster than a call to `memcmp`.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if Arc::ptr_eq(&self.0, &other.0) {
            return Ordering::Equal;
        }
        self.0.bytes().cmp(other.0.bytes())
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for NodeId {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Hash for NodeId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid member name '{0}': use up to 40 lowercase letters, digits and inner hyphens, starting with a \
     letter"
)]
pub struct BadName(pub String);

impl FromStr for NodeId {
    type Err = BadName;
    fn from_str(s: &str) -> Result<Self, BadName> {
        Self::new(s)
    }
}

impl TryFrom<String> for NodeId {
    type Error = BadName;
    fn try_from(s: String) -> Result<Self, BadName> {
        Self::new(&s)
    }
}

impl Serialize for NodeId {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.0)
    }
}

/// A member's name and incarnation number, which increases when it rejoins as a new member. The text form,
/// such as `n2_1`, is the standby's `application_name`, so PostgreSQL can tell incarnations apart too.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, Display)]
#[display("{node}_{incarnation}")]
#[debug("{}", self)]
pub struct MemberId {
    pub node: NodeId,
    /// Starts at 1.
    pub incarnation: u32,
}

impl MemberId {
    #[must_use]
    pub fn new(node: NodeId, incarnation: u32) -> Self {
        Self { node, incarnation }
    }

    /// The name of this member's physical replication slot. Slot names cannot contain hyphens and member
    /// names cannot contain underscores, so the mapping is unambiguous.
    #[must_use]
    pub fn slot_name(&self) -> String {
        alloc::format!("tanist_{}_{}", self.node.as_str().replace('-', "_"), self.incarnation)
    }
}

impl FromStr for MemberId {
    type Err = BadName;
    fn from_str(s: &str) -> Result<Self, BadName> {
        let bad = || BadName(s.to_string());
        let (node, number) = s.rsplit_once('_').ok_or_else(bad)?;
        let incarnation = number.parse().map_err(|_| bad())?;
        Ok(Self { node: NodeId::new(node)?, incarnation })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn distinct_member_ids_have_distinct_application_names_and_slots() {
        let incarnations: [MemberId; 2] = ["n2_1".parse().unwrap(), "n2_2".parse().unwrap()];
        assert_ne!(incarnations[0].to_string(), incarnations[1].to_string());
        assert_ne!(incarnations[0].slot_name(), incarnations[1].slot_name());
        let all: [MemberId; 2] = ["a-1_1".parse().unwrap(), "a_11".parse().unwrap()];
        assert_ne!(all[0].slot_name(), all[1].slot_name());
    }

    #[test]
    fn names_are_validated_and_member_ids_round_trip() {
        for bad in ["", "N1", "1n", "n_1", "n-", "n 1", "ä", &"n".repeat(41)] {
            assert!(NodeId::new(bad).is_err(), "{bad}");
        }
        let m: MemberId = "node-a_12".parse().unwrap();
        assert_eq!((m.node.as_str(), m.incarnation), ("node-a", 12));
        assert_eq!(format!("{m}"), "node-a_12");
        assert_eq!(m.slot_name(), "tanist_node_a_12");
        assert!("node-a".parse::<MemberId>().is_err());
    }
}
