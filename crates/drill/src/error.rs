//! Why a drill is not played: all of it is said before anything is touched.

/// Why not.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// The plan's file.
    #[error(
        "TAN0720: the plan '{path}' can't be read: {why}. Nothing was touched; 'tanist drill --list' names the built-in ones"
    )]
    Unreadable {
        /// Which.
        path: String,
        /// Why.
        why: String,
    },
    /// What is in it.
    #[error(
        "TAN0721: the plan '{path}' is not right: {why}. Nothing was touched; correct it and start again"
    )]
    Wrong {
        /// Which.
        path: String,
        /// Where and what.
        why: String,
    },
    /// A name that nothing has.
    #[error("TAN0722: there is no plan '{name}'. Nothing was touched; there are {known}, or name a file")]
    NoPlan {
        /// Which was asked for.
        name: String,
        /// Those there are.
        known: String,
    },
    /// Something is wrong already.
    #[error(
        "TAN0723: the cluster is not whole, and a drill would make it worse: {0}. Nothing was touched; 'tanist status' tells what to do"
    )]
    NotWhole(String),
    /// Where clients write.
    #[error(
        "TAN0724: the drill's load can't run: {0}. Nothing was broken; say where clients write with --url URL, and the password with $PGPASSWORD"
    )]
    NoWrites(String),
    /// The report.
    #[error("TAN0725: the report '{path}' can't be written: {why}. {so}")]
    Report {
        /// Which.
        path: String,
        /// Why.
        why: String,
        /// What to do, which depends on whether the drill was played.
        so: &'static str,
    },
    /// Nobody said yes.
    #[error(
        "TAN0726: {0}, and that was not confirmed. Nothing was touched; --yes confirms it, --dry-run only tells"
    )]
    Unconfirmed(String),
    /// Nothing is left of the plan.
    #[error("TAN0727: nothing of the plan '{plan}' can be done here: {why}. Nothing was touched")]
    Nothing {
        /// Which.
        plan: String,
        /// The reasons.
        why: String,
    },
    /// There is one already.
    #[error(
        "TAN0728: another drill runs on this cluster ('{0}'). Nothing was touched; wait until it is over"
    )]
    Another(String),
    /// A member that the load's user can't log in at.
    #[error(
        "TAN0729: {member} can't be read back at {address}: {why}. Nothing was touched; a drill ends with that, so let the user of --url log in there"
    )]
    Unread {
        /// Whose server.
        member: String,
        /// Where it is.
        address: String,
        /// Why.
        why: String,
    },
    /// The cluster's own words.
    #[error(transparent)]
    Cluster(#[from] api::ClientError),
}
