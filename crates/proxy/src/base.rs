//! Small building blocks that every other layer may use.

pub(crate) mod control;
pub(crate) mod hedged;
pub(crate) mod mailbox;
pub(crate) mod stats;

/// Why a proxy does not start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// An address can't be listened on.
    #[error("TAN0801: could not listen on {address}: {why}. Free the port or configure a different address")]
    Listen {
        /// Where.
        address: String,
        /// Why.
        why: String,
    },
    /// A file that it needs is not as it must be.
    #[error("TAN0802: {0}. Nothing was started or changed")]
    File(String),
    /// IAM tokens are asked for.
    #[error(transparent)]
    Aws(#[from] rds::Error),
}
