//! The parameters of a restore in place.

use alloc::string::String;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePlan {
    /// The recovery target, as the command line takes it.
    pub target: String,
}
