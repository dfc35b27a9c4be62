//! Read-only questions about the cluster state and the members' reports.

mod epoch;
pub mod goal;
pub mod health;
pub mod manual_promotion;
pub mod operations;
pub mod raft_voters;
pub mod recruited;
pub mod write_check;
