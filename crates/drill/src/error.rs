//! Why a drill is not played: all of it is said before anything is touched.

/// Why not.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// The plan's file.
    #[error(
        "TAN0720: could not read plan '{path}': {why}. Nothing was changed. Run 'tanist drill --list' to \
         see the built-in plans"
    )]
    Unreadable {
        /// Which.
        path: String,
        /// Why.
        why: String,
    },
    /// What is in it.
    #[error("TAN0721: invalid plan '{path}': {why}. Nothing was changed. Correct the plan and retry")]
    Wrong {
        /// Which.
        path: String,
        /// Where and what.
        why: String,
    },
    /// A name that nothing has.
    #[error("TAN0722: plan '{name}' does not exist. Nothing was changed. Specify a file or one of: {known}")]
    NoPlan {
        /// Which was asked for.
        name: String,
        /// Those there are.
        known: String,
    },
    /// Something is wrong already.
    #[error(
        "TAN0723: a drill requires a healthy cluster: {0}. Nothing was changed. Run 'tanist status' for \
         details"
    )]
    NotWhole(String),
    /// Where clients write.
    #[error(
        "TAN0724: could not start the workload: {0}. No fault was injected. Specify the write endpoint with \
         --url URL and the password in $PGPASSWORD"
    )]
    NoWrites(String),
    /// The report.
    #[error("TAN0725: could not write report '{path}': {why}. {so}")]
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
        "TAN0726: confirmation required: {0}. Nothing was changed. Use --yes to confirm or --dry-run to \
         preview"
    )]
    Unconfirmed(String),
    /// Nothing is left of the plan.
    #[error("TAN0727: no step of plan '{plan}' can run on this cluster: {why}. Nothing was changed")]
    Nothing {
        /// Which.
        plan: String,
        /// The reasons.
        why: String,
    },
    /// There is one already.
    #[error(
        "TAN0728: drill '{0}' is already running on this cluster. Nothing was changed. Wait for it to finish"
    )]
    Another(String),
    /// A member that the load's user can't log in at.
    #[error(
        "TAN0729: could not query {member} at {address}: {why}. Nothing was changed. A drill verifies the \
         data on every member, so allow the user in --url to log in there"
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
