//! A proxy's clients of the read port, and its queries for WAL positions.

use std::collections::BTreeMap;

use cluster::Time;
use route::readable::Staleness;
use route::reader::{Position, Positions, Reader};

use crate::base::network::HostIndex;
use crate::base::rng::Rng;

#[derive(Debug)]
pub struct Readers {
    pub rng: Rng,
    pub clients: Vec<ReadClient>,
    pub positions: Positions<HostIndex>,
    pub queries: BTreeMap<HostIndex, PositionQuery>,
    pub staleness: Staleness<std::time::Duration>,
}

#[derive(Clone, Copy, Debug)]
pub enum PositionQuery {
    Sent(Time),
    /// The answer is on its way back.
    Answered(Option<Position>),
}

#[derive(Debug, Default)]
pub struct ReadClient {
    pub reader: Reader<HostIndex>,
    pub is_fresh: bool,
    pub stage: ReadStage,
    /// The acknowledged write that the current read must see.
    pub must_see: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadStage {
    #[default]
    Idle,
    /// The request has arrived, and the proxy has yet to decide about it.
    Arrived,
    Searching,
    /// The request waits for a connection to this standby.
    Standby(HostIndex),
    Primary,
}
