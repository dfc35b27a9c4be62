//! The data of the failover protocol (docs/internals/protocol.md): synchronous standby rules, elections,
//! timeline histories, and what each member persists.

pub mod ballot;
pub mod election;
pub mod election_state;
pub mod lineage;
pub mod sync_rule;
