//! Value types: names, terms, WAL positions, addresses and time.

pub mod address;
mod lsn;
pub mod node;
mod store_id;
mod term;
mod time;

pub use lsn::{BadLsn, Lsn, Position, Timeline};
pub use node::{MemberId, NodeId};
pub use store_id::{StoreId, StoreRelation};
pub use term::Term;
pub use time::Time;
