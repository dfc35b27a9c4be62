//! What a failover, a switchover or a `reinit` that an operator asks for would come to,
//! before anything is asked of the store.
//!
//! A forced failover ends a term, so it is refused here when it could not be
//! completed, or would lose something that nobody accepted; an agent's word
//! weighs more than an operator's belief that its node is dead. A forecast
//! looks at what is agreed and at what was reported, and pretends that those
//! who are heard answer the term as they must. It decides nothing: the command
//! and the election are judged again by `ClusterState::apply`.

mod evidence;
mod failover;
mod loss;
mod new_store;
mod refusal;
mod reinit;
mod restart;
mod switchover;

pub use crate::state::{ALIVE_MS, ClusterSnapshot, REACHABLE_MS};
pub use failover::{FailoverForecast, FailoverRequest, failover};
pub use loss::{Loss, WalAtRisk};
pub use new_store::{DeadMember, NewStore, NewStoreError, NewStoreForecast, forecast_new_store};
pub use refusal::{AbsentMember, ForecastError, RequiredStandby};
pub use reinit::{ReinitImpact, may_discard, reinit};
pub use restart::{RestartPlan, RestartRequest, maintenance, restart};
pub use switchover::switchover;
