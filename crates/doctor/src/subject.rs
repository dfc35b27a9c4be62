//! The names of the checks: a stable value for JSON, and a title for people.

use std::fmt;

use serde::Serialize;

/// What a check examines. Scripts compare the serialized names, so only the `Display` text may be reworded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "the title in `Display` describes each variant")]
pub enum Subject {
    #[serde(rename = "problems that 'tanist status' shows")]
    Status,
    #[serde(rename = "somebody who could lead next")]
    Candidates,
    #[serde(rename = "enough voters for one to fail")]
    Voters,
    #[serde(rename = "enough standbys for one to fail")]
    SyncStandbys,
    #[serde(rename = "logins between members, each tried")]
    Logins,
    #[serde(rename = "configuration files")]
    Files,
    #[serde(rename = "libraries that servers load at their start")]
    Libraries,
    #[serde(rename = "settings that a standby must not have lower")]
    HotStandby,
    #[serde(rename = "settings that make WAL whole")]
    CrashSafety,
    #[serde(rename = "servers that are read-only by default")]
    ReadOnly,
    #[serde(rename = "synchronous_commit of roles, databases and members")]
    SynchronousCommit,
    #[serde(rename = "files of extensions on each member")]
    Extensions,
    #[serde(rename = "collation versions")]
    Collations,
    #[serde(rename = "room for WAL")]
    DiskSpace,
    #[serde(rename = "slots at risk")]
    SlotRetention,
    #[serde(rename = "slots that nobody uses")]
    InactiveSlots,
    #[serde(rename = "logical slots")]
    LogicalSlots,
    #[serde(rename = "replay")]
    Replay,
    #[serde(rename = "standbys that keep up")]
    Lag,
    #[serde(rename = "unlogged tables")]
    UnloggedTables,
    #[serde(rename = "prepared transactions")]
    PreparedTransactions,
    #[serde(rename = "long transactions")]
    LongTransactions,
    #[serde(rename = "pg_hba.conf")]
    Hba,
    #[serde(rename = "archiving now")]
    ArchiveCommand,
    #[serde(rename = "archiving after a failover")]
    ArchiveFailover,
    #[serde(rename = "an archive")]
    ArchiveMode,
    #[serde(rename = "logical decoding after a failover")]
    LogicalDecoding,
    #[serde(rename = "certificates")]
    Certificates,
    #[serde(rename = "rotations of authority and passwords")]
    Rotation,
    #[serde(rename = "access to the API")]
    ApiAccess,
    #[serde(rename = "clocks")]
    Clocks,
    #[serde(rename = "PostgreSQL versions")]
    PostgresVersions,
    #[serde(rename = "agent versions")]
    AgentVersions,
    #[serde(rename = "settings that wait for a restart")]
    PendingRestart,
    #[serde(rename = "proxies")]
    Proxies,
    #[serde(rename = "backups")]
    Backups,
    #[serde(rename = "whether clients find the new leader by themselves")]
    Clients,
    /// A member, or one part of its diagnostics.
    #[serde(untagged)]
    Member(String),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Status => "cluster status",
            Self::Candidates => "failover candidates",
            Self::Voters => "spare voters",
            Self::SyncStandbys => "spare synchronous standbys",
            Self::Logins => "logins between members",
            Self::Files => "configuration files",
            Self::Libraries => "shared_preload_libraries",
            Self::HotStandby => "hot standby parameters",
            Self::CrashSafety => "crash safety settings",
            Self::ReadOnly => "default_transaction_read_only",
            Self::SynchronousCommit => "synchronous_commit of roles, databases and members",
            Self::Extensions => "extension files",
            Self::Collations => "collation versions",
            Self::DiskSpace => "disk space for WAL",
            Self::SlotRetention => "WAL retention of replication slots",
            Self::InactiveSlots => "inactive replication slots",
            Self::LogicalSlots => "logical slots",
            Self::Replay => "WAL replay",
            Self::Lag => "replication lag",
            Self::UnloggedTables => "unlogged tables",
            Self::PreparedTransactions => "prepared transactions",
            Self::LongTransactions => "long-running transactions",
            Self::Hba => "pg_hba.conf",
            Self::ArchiveCommand => "archive_command",
            Self::ArchiveFailover => "archiving after a failover",
            Self::ArchiveMode => "archive_mode",
            Self::LogicalDecoding => "logical decoding after a failover",
            Self::Certificates => "certificates",
            Self::Rotation => "CA and password rotation",
            Self::ApiAccess => "API access",
            Self::Clocks => "clocks",
            Self::PostgresVersions => "PostgreSQL versions",
            Self::AgentVersions => "agent versions",
            Self::PendingRestart => "settings pending restart",
            Self::Proxies => "proxies",
            Self::Backups => "backups",
            Self::Clients => "whether clients reconnect to a new primary",
            Self::Member(name) => name.as_str(),
        })
    }
}
