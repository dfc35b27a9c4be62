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
    /// The `cannot_serve` of a member whose copy is damaged.
    pub const CANNOT_SERVE: &str = "its data is damaged";

    /// Whether a particular file is certainly damaged.
    #[must_use]
    pub fn is_located(&self) -> bool {
        self.is_certain && self.kind != DamageKind::ChecksumFailures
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
                    write!(f, "PostgreSQL has counted checksum failures in {relation}")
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
