//! Attributes the changes that a task submits to the API request that it serves.

use cluster::ClusterState;
use cluster::command::Change;
use cluster::policy::token::TOKEN_LEVEL;

tokio::task_local! {
    /// The token and the address of the request, in words.
    pub static REQUESTER: String;
}

/// The requester, unless no request caused this task or some members could not record it.
pub fn current(state: &ClusterState) -> Option<String> {
    if state.level < TOKEN_LEVEL { None } else { REQUESTER.try_with(String::clone).ok() }
}

pub fn attributed(state: &ClusterState, change: Change) -> Change {
    match current(state) {
        Some(requester) => Change::Requested { requester, change: Box::new(change) },
        None => change,
    }
}

/// Starts a task that continues if the client disconnects, and whose changes are attributed to the same request.
pub fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    match REQUESTER.try_with(String::clone) {
        Ok(requester) => tokio::spawn(REQUESTER.scope(requester, task)),
        Err(_) => tokio::spawn(task),
    }
}
