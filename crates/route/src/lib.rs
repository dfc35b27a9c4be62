//! The proxy's protocol logic, without I/O: where a client's statements go, and what the client is told when a
//! server is lost. The crate reads no clock or socket, and does not look into a client's rows.
//!
//! A [`Session`] is the state machine of one client. The caller passes bytes from the client to [`Session::front`]
//! and bytes from the server to [`Session::back`]. Both fill a [`SendPlans`], whose two [`SendPlan`]s list what to send each
//! way without copying it. The session says when it needs a server and when that can return to its pool. After
//! [`Session::lost`] it retries the request, reports an error, or asks the caller for the outcome of a commit.
//!
//! | Layer | Modules |
//! |---|---|
//! | Client state machine | [`session`] |
//! | State of a server connection | [`backend`] ([`Backend`]), `expect` (its outstanding replies) |
//! | What follows a client between servers | [`prepared`] ([`StatementCache`]), [`settings`], [`read_after`] |
//! | What a database's functions leave in a session | [`FunctionCache`] |
//! | How a pool logs in, and which clients may use its connections | [`login`] |
//! | Which pool gets a connection | [`scheduler`] |
//! | Which server answers a client of the read port | [`readable`], [`reader`] |
//! | Building blocks | [`sql`] (statement classification), [`Pin`] (why a client keeps its server), [`SendPlan`] |
//! | Cluster topology | [`routes`] (pushed by agents), [`merge`] (one view of them), [`lease`] (strict reads), [`cut_off`] |
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

pub mod backend;
pub mod cut_off;
mod expect;
mod functions;
pub mod lease;
pub mod login;
pub mod merge;
pub mod movable;
mod pin;
mod plan;
pub mod prepared;
pub mod read_after;
pub mod readable;
pub mod reader;
pub mod routes;
pub mod scheduler;
pub mod session;
pub mod settings;
pub mod sql;

pub use backend::Backend;
pub use functions::{CatalogCheck, CatalogState, CheckProgress, FunctionCache, SharedCatalog};
pub use pin::{Pin, Pins};
pub use plan::{SendPlan, SendPlans};
pub use prepared::StatementCache;
pub use session::{PoolingMode, Session, SessionOptions};
pub use settings::Settings;
