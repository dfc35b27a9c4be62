//! What is known about a member's copy of the database.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::{NodeId, ProblemKey};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyCondition {
    /// The copy has damage that the operator has not accepted.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_damaged: bool,
    /// The copy is damaged, or differs from another without a majority.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_in_doubt: bool,
    /// The first few damaged files.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damage: Vec<Damage>,
    /// When all of the copy was last verified, in Unix milliseconds.
    pub verified_ms: Option<u64>,
}

impl CopyCondition {
    /// The located damage of `node` whose problems are not among the `accepted` ones. It must not be copied over
    /// another member's data.
    pub fn open_damage(&self, node: &NodeId, accepted: &[String]) -> impl Iterator<Item = &Damage> {
        self.damage.iter().filter(move |damage| damage.is_located() && !damage.is_accepted(node, accepted))
    }

    /// Whether a clone of `node` may include pages with wrong checksums, on which `pg_basebackup` otherwise fails. The
    /// failure must be on record. If the clone replaces another copy, the operator must have accepted it, and all
    /// located damage too. Unlocated failures may stay open, because each read of an accepted page adds one.
    #[must_use]
    pub fn allows_invalid_pages(&self, node: &NodeId, accepted: &[String], replaces_copy: bool) -> bool {
        let mut failures = self.damage.iter().filter(|damage| damage.is_checksum_failure());
        if !replaces_copy {
            return failures.next().is_some();
        }
        failures.any(|damage| damage.is_accepted(node, accepted))
            && self.open_damage(node, accepted).next().is_none()
    }
}

/// The first damage that was found in one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Damage {
    /// The path within the data directory; empty if it is unknown.
    pub file: String,
    /// The relation and its database, in words.
    pub relation: String,
    /// The block, counted from the start of the relation; null if it is unknown.
    pub block: Option<u32>,
    /// What is wrong.
    pub kind: DamageKind,
    /// False if the copies differ, but no majority shows which is right.
    pub is_certain: bool,
    /// When the verification that last found it began, in Unix milliseconds.
    pub found_ms: u64,
}

/// A kind of damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DamageKind {
    /// The page cannot be read, or has an invalid checksum or header.
    Checksum,
    /// The file is missing or too short.
    Missing,
    /// The page is all zeros.
    Zeroed,
    /// The page is valid, but has other contents than on another member.
    Contents,
    /// PostgreSQL has counted checksum failures.
    ChecksumFailures,
}

impl Damage {
    /// Checksum failures whose pages are unknown. `place` completes the phrase "checksum failures in".
    #[must_use]
    pub fn checksum_failures(place: String, found_ms: u64) -> Self {
        let kind = DamageKind::ChecksumFailures;
        Self { file: String::new(), relation: place, block: None, kind, is_certain: true, found_ms }
    }

    /// The `cannot_serve` of a member whose copy is damaged.
    pub const CANNOT_SERVE: &str = "its data is damaged";

    /// Whether a particular file is certainly damaged.
    #[must_use]
    pub fn is_located(&self) -> bool {
        self.is_certain && self.kind != DamageKind::ChecksumFailures
    }

    /// Whether PostgreSQL itself rejects the damaged pages.
    #[must_use]
    pub fn is_checksum_failure(&self) -> bool {
        matches!(self.kind, DamageKind::Checksum | DamageKind::ChecksumFailures)
    }

    /// Whether the problem that reports this damage on `node` is among the `accepted` ones.
    #[must_use]
    pub fn is_accepted(&self, node: &NodeId, accepted: &[String]) -> bool {
        accepted.contains(&self.key(node).to_string())
    }

    /// The key of the problem that reports this damage on `node`.
    #[must_use]
    pub fn key(&self, node: &NodeId) -> ProblemKey {
        let code = if self.is_certain { "TAN1200" } else { "TAN1201" };
        // Accepting some checksum failures must not hide later ones.
        let object = if self.file.is_empty() {
            format!("time:{}", self.found_ms)
        } else {
            format!("file:{}", self.file)
        };
        ProblemKey { code: code.into(), subject: node.to_string(), object }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, relation, .. } = self;
        let Some(block) = self.block else {
            return match self.kind {
                DamageKind::ChecksumFailures => {
                    write!(f, "PostgreSQL has found checksum failures in {relation}")
                }
                _ => write!(f, "{relation} are affected"),
            };
        };
        let fault = match self.kind {
            DamageKind::Checksum | DamageKind::ChecksumFailures => "is invalid or unreadable",
            DamageKind::Missing => "is missing",
            DamageKind::Zeroed => "is all zeros",
            DamageKind::Contents => "differs from another member's",
        };
        write!(f, "block {block} of {relation} {fault} (file {file})")
    }
}
