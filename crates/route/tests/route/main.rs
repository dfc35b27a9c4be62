//! Tests of sessions against a model of PostgreSQL.

mod bytes;
mod differential;
mod early_checks;
mod in_doubt;
mod logins;
mod loss;
mod messages;
mod pin_policy;
mod pitfalls;
mod pool;
mod reader;
mod retry;
mod scheduler;
mod server;
mod temporary;
mod world;
