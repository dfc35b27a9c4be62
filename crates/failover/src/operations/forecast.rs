//! Predicts the result of an operator's command, such as a failover, before it is proposed to the store.
//!
//! A forced failover ends the current term, so it is refused here if it could not complete or would lose
//! commits without consent. A forecast uses the cluster state and the latest reports, and assumes that
//! reachable members follow the protocol. `ClusterState::apply` still validates the real command.

mod evidence;
mod failover;
mod loss;
mod new_store;
mod obstacles;
mod refusal;
mod reinit;
mod restart;
mod switchover;

pub use crate::state::{ALIVE_MS, ClusterSnapshot, REACHABLE_MS};
pub use failover::{FailoverForecast, FailoverRequest, failover};
pub use loss::{Loss, WalAtRisk};
pub use new_store::{DeadMember, NewStore, NewStoreError, NewStoreForecast, forecast_new_store};
pub use obstacles::obstacles;
pub use refusal::{AbsentMember, ForecastError, RequiredStandby, UnreadableWal};
pub use reinit::{ReinitImpact, may_discard, reinit};
pub use restart::{RestartPlan, RestartRequest, maintenance, restart};
pub use switchover::{promotion_warning, require_able_to_serve, switchover, switchover_with_vote};
