//! A witness that receives and keeps WAL instead of running PostgreSQL.

pub(crate) mod receiver;
pub(crate) mod retention;
