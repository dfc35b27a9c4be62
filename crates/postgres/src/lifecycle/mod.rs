//! The server's state transitions: start, stop, following a primary and promotion.

mod follow;
mod limits;
mod moving_sessions;
mod promotion;
mod single_user;
mod start_stop;

pub use follow::Follower;
pub use promotion::{PromoteParams, Promoter};
pub use start_stop::Lifecycle;
