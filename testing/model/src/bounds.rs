//! The bounds of a search, and the deliberate bugs that it can include.

use clap::{Args, ValueEnum};

/// The capacity of a `World`, in nodes.
pub const NODES_MAX: usize = 4;
/// The capacity of a `Log`, in records.
pub const RECORDS_MAX: usize = 16;

/// How far the search goes.
#[derive(Clone, Debug, Args)]
pub struct Bounds {
    /// Number of nodes, 2 to 4; n1 is the primary of term 1.
    #[arg(long, default_value_t = 3)]
    pub nodes: u8,
    /// The last term that may begin, 1 to 7; term 1 is open at the start.
    #[arg(long, default_value_t = 3)]
    pub terms: u8,
    /// Number of client writes.
    #[arg(long, default_value_t = 2)]
    pub writes: u8,
    /// Number of changes of the synchronous standbys within a term.
    #[arg(long, default_value_t = 1)]
    pub changes: u8,
    /// Number of primary crashes without an immediate resignation.
    #[arg(long, default_value_t = 1)]
    pub crashes: u8,
    /// Number of standby re-clones.
    #[arg(long, default_value_t = 0)]
    pub rebuilds: u8,
    /// Number of times that a member promises the next term early, for a switchover.
    #[arg(long, default_value_t = 0)]
    pub switchovers: u8,
    /// Allow one major upgrade or restore in place.
    #[arg(long, value_enum)]
    pub cutover: Option<CutoverKind>,
    /// Acknowledgments required by the initial rule and by the opening rule of each term.
    #[arg(long, default_value_t = 1)]
    pub acks: u8,
    /// Use durability `quorum-relaxed`, which allows the primary-only rule.
    #[arg(long)]
    pub relaxed: bool,
    /// Let a term open with any valid rule, not only the one that names all standbys.
    #[arg(long)]
    pub any_opening: bool,
    /// Disable state reduction and symmetry. This visits many more states and must give the same result.
    #[arg(long)]
    pub plain: bool,
    /// Also check that another election can succeed from every state.
    #[arg(long)]
    pub liveness: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CutoverKind {
    Upgrade,
    Restore,
}

impl Bounds {
    /// Checks that the bounds are consistent and fit the packed state.
    pub fn check(&self) -> Result<(), &'static str> {
        let records = 1 + self.terms as usize + self.writes as usize + self.changes as usize;
        if !(2..=NODES_MAX).contains(&(self.nodes as usize)) {
            return Err("nodes must be 2 to 4");
        }
        if !(1..=7).contains(&self.terms) {
            return Err("terms must be 1 to 7");
        }
        if self.cutover.is_some() && self.terms == 7 {
            return Err("terms must be at most 6 with a cutover");
        }
        if self.acks == 0 || self.acks >= self.nodes {
            return Err("acks must be at least 1, and there must be as many standbys");
        }
        if records > RECORDS_MAX {
            return Err("terms, writes and changes together write more than 16 records");
        }
        Ok(())
    }
}

/// A deliberate bug in the modeled components, to show that the invariants can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mutation {
    /// A member reports its position while it still acknowledges.
    ReportBeforeCut,
    /// A member forgets its promise when it dies.
    PromiseNotDurable,
    /// A primary reports its resignation before its server has stopped.
    ResignBeforeKill,
    /// A server with a pending promotion keeps running after its agent reports for a later term.
    PromotingSurvives,
    /// A crashed primary forgets that it was already promoted in its term.
    PromotesTwice,
    /// A standby attaches without promising its primary's term. This violates no known invariant.
    AttachKeepsPromise,
    /// Positions all claim to be of the same term, so only the LSN is compared.
    LsnOnly,
    /// The data barrier of a rule change is chosen before every walsender has the new rule.
    EarlyDataBarrier,
    /// The primary-only rule ends without proof that the checkpointer has reloaded.
    NoCheckpointerProof,
    /// A rule change ends before the new synchronous standbys have the earlier WAL.
    NoDataBarrier,
    /// A rule change ends before every walsender has the new rule.
    NoConfigBarrier,
    /// A member is re-cloned without leaving the synchronous standbys first.
    RebuildUnasked,
    /// A re-cloned member becomes a voter before it has caught up.
    #[value(name = "believed-early")]
    VotesEarly,
    /// A term is reported open before its barrier is acknowledged.
    OpenedWithoutBarrier,
    /// A standby is upgraded without proof that it has the primary's last record.
    LinkUnchecked,
    /// A member discards its staged directory before the store has rolled the cutover back.
    ThawsEarly,
}
