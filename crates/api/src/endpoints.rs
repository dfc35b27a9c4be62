//! Every route of `/v1`, declared once.
//!
//! An entry of the table becomes an [`Endpoint`] in [`ALL`] and a function that builds a typed [`Call`]. The agent
//! serves it with its handler of the same name, and [`mod@openapi`] describes it. A body type that only
//! one route uses can be defined below the table.
//!
//! ```no_run
//! # async fn example(client: api::Client) -> Result<(), api::ClientError> {
//! let done = client.call(api::endpoints::remove_member("db3")).await?;
//! # Ok(()) }
//! ```

pub mod openapi;
#[cfg(test)]
mod reference;

use std::fmt::Display;
use std::marker::PhantomData;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use crate::backups::{
    BackupBody, BackupHold, BackupList, BackupRun, RestoreBody, RestoreSummary, ResumeRestoreBody,
};
use crate::certificates::{self, ProxyCertificate, RotateCertificatesBody, RotateSecretsBody};
use crate::databases::{DatabasesBody, DatabasesOutcome};
use crate::diagnostics::{BundleFiles, Diagnostics};
use crate::history::HistoryEntry;
use crate::node_stats::{NodeStats, StatsHistory};
use crate::operations::{MaintenanceBody, OperationList, RestartBody, ScheduleBody};
use crate::proxies::clients::{ClientFilter, ClientList};
use crate::requests::hosts::{InviteBody, IssuedJoinToken};
use crate::requests::tokens::{IssuedToken, TokenBody, TokenSummary};
use crate::requests::{
    CommandOutcome, DrillProgress, FailoverBody, FaultBody, FaultSupport, MemberBody, NewStoreBody,
    SwitchoverBody, TagsBody,
};
use crate::settings;
use crate::standby::{FollowBody, LinkBody, PromoteBody, StandbyLink};
use crate::status::Status;
use crate::upgrade::{ExtensionUpdate, StartUpgradeBody, UpgradeBody, UpgradeCheck};
use crate::verification::{Verification, VerifyBody};
use AccessRole::{Anonymous, Operator, Reader};

/// The access level that a request has, or that a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AccessRole {
    /// No token.
    Anonymous,
    /// The read-only token. A host without one allows anonymous reads.
    Reader,
    /// A named token with the role `operate`.
    Operator,
    /// The cluster's token, or a named one with the role `admin`.
    Admin,
}

pub(crate) type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// One method of one path.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    /// The name shared by the endpoint's function in this module, its handler in the agent, and its OpenAPI
    /// operation.
    pub name: &'static str,
    pub method: &'static str,
    /// The path, with parameters in braces.
    pub path: &'static str,
    /// The required access level; `Admin` by default.
    pub access: AccessRole,
    /// Whether an RDS cluster accepts this mutating endpoint; false by default. Reads are always accepted.
    pub over_rds: bool,
    /// Whether the agent briefly holds the request until it has caught up with the cluster. By default it does.
    pub waits: bool,
    /// Whether the agent may do slow work before it responds, such as reading the backup repository.
    pub(crate) is_slow: bool,
    pub(crate) summary: &'static str,
    pub(crate) query: Option<(&'static str, SchemaFn)>,
    pub(crate) body: Option<SchemaFn>,
    pub(crate) response: SchemaFn,
    pub(crate) media_type: &'static str,
}

impl Endpoint {
    /// The endpoint that serves a request. `HEAD` counts as `GET`.
    #[must_use]
    pub fn find(method: &str, path: &str) -> Option<&'static Self> {
        let method = if method == "HEAD" { "GET" } else { method };
        ALL.iter().find(|endpoint| endpoint.method == method && endpoint.matches(path))
    }

    fn matches(&self, path: &str) -> bool {
        let mut given = path.split('/');
        let matches = |ours: &str| given.next().is_some_and(|part| part == ours || ours.starts_with('{'));
        self.path.split('/').all(matches) && given.next().is_none()
    }
}

/// A request that is answered by a `T`, ready for [`crate::Client::call`].
#[must_use]
pub struct Call<T> {
    pub(crate) method: &'static str,
    /// The path and the query.
    pub target: String,
    pub(crate) body: Vec<u8>,
    response: PhantomData<fn() -> T>,
}

// Implemented manually, because `derive(Clone)` would require `T: Clone`.
impl<T> Clone for Call<T> {
    fn clone(&self) -> Call<T> {
        Call { target: self.target.clone(), body: self.body.clone(), ..*self }
    }
}

/// The query parameter that [`Call::idempotent`] adds. Older agents would reject a new field in the body.
pub const IDEMPOTENT: &str = "idempotent=true";

impl<T> Call<T> {
    /// Asks for `changed: false` instead of an error if the cluster is already in the requested state.
    pub fn idempotent(mut self) -> Call<T> {
        self.target.push(if self.target.contains('?') { '&' } else { '?' });
        self.target.push_str(IDEMPOTENT);
        self
    }

    pub(crate) fn new(method: &'static str, target: String, body: &impl Serialize) -> Call<T> {
        let body = if method == "GET" { Vec::new() } else { serde_json::to_vec(body).unwrap_or_default() };
        Call { method, target, body, response: PhantomData }
    }
}

/// Expands to its first argument. `endpoints!` passes an optional value followed by its default.
macro_rules! first {
    ($first:expr $(, $default:expr)?) => {
        $first
    };
}

/// An entry is `/// Summary.` and `name: METHOD "path" [path parameter] ?(query: Type) (Body) -> Response {options};`.
/// The parts in brackets of any kind are optional; the options are fields of [`Endpoint`].
macro_rules! endpoints {
    ($(
        #[doc = $summary:literal]
        $name:ident: $method:ident $path:literal $([$param:ident])? $(?($query:ident: $query_type:ty))? $(($body:ty))?
            -> $response:ty $({ $($option:ident: $value:expr),* })?;
    )*) => {
        /// All endpoints.
        pub static ALL: &[Endpoint] = &[$(Endpoint {
            $($($option: $value,)*)?
            ..Endpoint {
                name: stringify!($name),
                method: stringify!($method),
                path: $path,
                access: AccessRole::Admin,
                over_rds: false,
                waits: true,
                is_slow: false,
                summary: $summary.trim_ascii(),
                query: first!($(Some((stringify!($query), SchemaGenerator::subschema_for::<$query_type>)),)? None),
                body: first!($(Some(SchemaGenerator::subschema_for::<$body>),)? None),
                response: SchemaGenerator::subschema_for::<$response>,
                media_type: "application/json",
            }
        }),*];

        $(
            #[doc = $summary]
            pub fn $name($($param: impl Display,)? $($query: $query_type,)? $(body: &$body)?) -> Call<$response> {
                let target = format!($path $(, $param = $param)?) $(+ &format!("?{}={}", stringify!($query), $query))?;
                Call::new(stringify!($method), target, first!($(body as &$body,)? &()))
            }
        )*

        /// The request and response bodies of each endpoint, as a pair. The agent's handlers must match them.
        #[allow(non_camel_case_types, unused_parens)]
        pub mod bodies {
            use super::*;
            $(#[doc = $summary] pub type $name = (($($body)?), $response);)*
        }

        /// Calls a macro with each endpoint's name and `[path parameter]`, in the order of [`ALL`](crate::endpoints::ALL).
        #[macro_export]
        macro_rules! with_endpoint_names {
            ($callback:ident) => { $callback!($($name $([$param])?)*) };
        }
    };
}

endpoints! {
    /// Returns the primary, the state of each member, and current problems.
    status: GET "/v1/status" -> Status { access: Reader };
    /// Returns the history events after revision `since`.
    history: GET "/v1/history" ?(since: u64) -> Vec<HistoryEntry> { access: Reader };
    /// Streams status, history and statistics as server-sent events.
    events: GET "/v1/events" -> EventStream { access: Reader, media_type: "text/event-stream" };
    /// Runs the diagnostics of `tanist doctor` on this member and returns the raw results.
    checkup: GET "/v1/checkup" -> Diagnostics { access: Reader };
    /// Returns this member's PostgreSQL, disk, agent and state store statistics.
    vitals: GET "/v1/vitals" -> NodeStats { access: Reader, waits: false };
    /// Get the statistics that this member recorded in the last 24 hours.
    vitals_history: GET "/v1/vitals/history" -> StatsHistory { access: Reader, waits: false };
    /// Get the recorded statistics of any member through this agent.
    member_vitals_history: GET "/v1/members/{node}/vitals/history" [node] -> StatsHistory { access: Reader, waits: false };
    /// Returns this member's part of a support bundle, without secrets.
    bundle: GET "/v1/bundle" ?(server_log: bool) -> BundleFiles { waits: false, is_slow: true };
    /// Sends a test notification from this member.
    test_notification: POST "/v1/notifications/test" -> CommandOutcome { access: Operator, over_rds: true, waits: false, is_slow: true };
    /// Returns the OpenAPI description of this API.
    openapi: GET "/v1/openapi.json" -> serde_json::Value { access: Reader, waits: false };

    /// Returns the cluster settings.
    show_settings: GET "/v1/settings" -> settings::SettingsDocument { access: Reader };
    /// Replaces the cluster settings.
    set_settings: PUT "/v1/settings" (settings::SettingsBody) -> settings::SettingsOutcome { is_slow: true };
    /// Creates or updates roles and databases, and waits until the changes are replicated. It drops nothing.
    apply_databases: POST "/v1/databases" (DatabasesBody) -> DatabasesOutcome { is_slow: true };
    /// Replaces the failover policy of an RDS cluster.
    set_rds_policy: PUT "/v1/rds/policy" (cluster::rds::Policy) -> CommandOutcome { over_rds: true };

    /// Starts or schedules a switchover.
    switchover: POST "/v1/switchover" (SwitchoverBody) -> CommandOutcome { access: Operator };
    /// Cancels the pending switchover.
    cancel_switchover: DELETE "/v1/switchover" -> CommandOutcome { access: Operator };
    /// Starts a manual failover.
    failover: POST "/v1/failover" (FailoverBody) -> CommandOutcome { over_rds: true };
    /// Pauses automatic failover.
    pause: POST "/v1/pause" (ScheduleBody) -> CommandOutcome { access: Operator, over_rds: true };
    /// Resumes automatic failover.
    resume: POST "/v1/resume" (ScheduleBody) -> CommandOutcome { access: Operator, over_rds: true };
    /// Reloads the PostgreSQL configuration on all members.
    reload: POST "/v1/reload" (ScheduleBody) -> CommandOutcome { access: Operator };
    /// Starts or schedules a rolling restart.
    restart: POST "/v1/restart" (RestartBody) -> CommandOutcome { access: Operator };
    /// Cancels the rolling restart.
    cancel_restart: DELETE "/v1/restart" -> CommandOutcome { access: Operator };
    /// Cancels a scheduled operation.
    cancel_plan: DELETE "/v1/plans/{id}" [id] -> CommandOutcome { access: Operator };
    /// Returns the latest cluster-wide operation of each kind.
    list_operations: GET "/v1/operations" -> OperationList { access: Reader };
    /// Cancels the running operation of this kind. The role `operate` may cancel a switchover, restart or verification.
    cancel_operation: DELETE "/v1/operations/{kind}" [kind] -> CommandOutcome { over_rds: true };
    /// Forces a new state store after a permanent loss of quorum.
    new_store: POST "/v1/store/new" (NewStoreBody) -> CommandOutcome { waits: false };

    /// Reads the backup repository and returns its backups, the periods that can be restored, and any gaps.
    list_backups: GET "/v1/backups" -> BackupList { access: Reader, is_slow: true };
    /// Requests a backup.
    start_backup: POST "/v1/backups/runs" (BackupBody) -> BackupRun { access: Operator };
    /// Returns the progress or result of a backup.
    show_backup_run: GET "/v1/backups/runs/{id}" [id] -> BackupRun { access: Reader };
    /// Exempts a backup from expiry.
    hold_backup: PUT "/v1/backups/holds/{label}" [label] -> BackupHold { access: Operator, is_slow: true };
    /// Lets a held backup expire again.
    release_backup: DELETE "/v1/backups/holds/{label}" [label] -> BackupHold { is_slow: true };
    /// Requests a restore test.
    start_restore_test: POST "/v1/backups/restore-tests" -> BackupRun { access: Operator };
    /// Returns the progress or result of a restore test.
    show_restore_test: GET "/v1/backups/restore-tests/{id}" [id] -> BackupRun { access: Reader };
    /// Starts a restore in place or its undo, which discards commits. Follow it as the operation `restore-in-place`.
    restore_in_place: POST "/v1/restore" (RestoreBody) -> RestoreSummary { is_slow: true };
    /// Lets a paused restore in place replace the database.
    resume_restore: POST "/v1/restore/resume" (ResumeRestoreBody) -> CommandOutcome;

    /// Starts or resumes a comparison of the members' data.
    start_verification: POST "/v1/verification" (VerifyBody) -> Verification { access: Operator, is_slow: true };
    /// Returns the progress or result of the latest verification.
    show_verification: GET "/v1/verification" -> Verification { access: Reader };
    /// Cancels the running verification.
    cancel_verification: DELETE "/v1/verification" -> CommandOutcome { access: Operator };

    /// Starts the checks and the rehearsal of a major upgrade. They change nothing.
    check_upgrade: POST "/v1/upgrade/checks" (UpgradeBody) -> UpgradeCheck;
    /// Returns the progress or result of the checks.
    show_upgrade_check: GET "/v1/upgrade/checks/{id}" [id] -> UpgradeCheck;
    /// Starts the major upgrade whose checks have passed.
    start_upgrade: POST "/v1/upgrade" (StartUpgradeBody) -> UpgradeCheck { is_slow: true };
    /// Returns the extensions that are not at their default version.
    list_extension_updates: GET "/v1/upgrade/extensions" -> Vec<ExtensionUpdate> { is_slow: true };
    /// Updates an extension in one database to its default version.
    update_extension: POST "/v1/upgrade/extensions" (ExtensionUpdate) -> CommandOutcome { is_slow: true };
    /// Removes the data directories that major upgrades and restores in place have replaced.
    remove_old_data: DELETE "/v1/old-data" -> CommandOutcome { is_slow: true };

    /// Adds a member.
    add_member: POST "/v1/members" (MemberBody) -> CommandOutcome { over_rds: true };
    /// Removes a member.
    remove_member: DELETE "/v1/members/{node}" [node] -> CommandOutcome { over_rds: true };
    /// Changes a member's tags.
    set_tags: POST "/v1/members/{node}/tags" [node] (TagsBody) -> CommandOutcome { over_rds: true };
    /// Begins or ends a member's maintenance.
    maintenance: POST "/v1/members/{node}/maintenance" [node] (MaintenanceBody) -> CommandOutcome { access: Operator, over_rds: true };
    /// Issues a one-time join token for a host.
    invite: POST "/v1/members/{node}/token" [node] (InviteBody) -> IssuedJoinToken { over_rds: true };
    /// Re-clones a member.
    reinit: POST "/v1/reinit/{node}" [node] -> CommandOutcome;

    /// Returns each member's certificate expiry and trusted CAs, by member name.
    show_certificates: GET "/v1/certificates" -> certificates::MemberCertificates { access: Reader };
    /// Renews the members' certificates, and optionally replaces the CA.
    rotate_certificates: POST "/v1/certificates/rotate" (RotateCertificatesBody) -> CommandOutcome { over_rds: true, is_slow: true };
    /// Issues a certificate for a standalone proxy.
    proxy_certificate: POST "/v1/certificates/proxy/{name}" [name] -> ProxyCertificate { over_rds: true };
    /// Replaces the passwords of Tanist's roles and the cluster's token.
    rotate_secrets: POST "/v1/secrets/rotate" (RotateSecretsBody) -> CommandOutcome { over_rds: true, is_slow: true };

    /// Returns the matching clients of all proxies, and the matching direct sessions.
    search_clients: POST "/v1/clients/search" (ClientFilter) -> ClientList { access: Operator, over_rds: true, waits: false, is_slow: true };
    /// Returns the oldest 100 open transactions as the servers see them, the root blockers and the costliest statements.
    show_activity: GET "/v1/activity" -> ClientList { access: Operator, waits: false, is_slow: true };
    /// Disconnects the matching clients and sessions. At least one field of the filter is required.
    disconnect_clients: POST "/v1/clients/disconnect" (ClientFilter) -> ClientList { access: Operator, over_rds: true, waits: false, is_slow: true };
    /// Forgets the routers of a `tanist steer` that was stopped for good.
    forget_routers: DELETE "/v1/routers/{name}" [name] -> CommandOutcome { access: Operator, over_rds: true };
    /// Returns the named API tokens.
    list_tokens: GET "/v1/tokens" -> Vec<TokenSummary>;
    /// Creates a named API token.
    create_token: POST "/v1/tokens/{name}" [name] (TokenBody) -> IssuedToken { over_rds: true };
    /// Revokes a named API token, and ends its dashboard sessions.
    revoke_token: DELETE "/v1/tokens/{name}" [name] -> CommandOutcome { over_rds: true };

    /// Issues a link: the addresses and credentials that a standby cluster needs to follow this one.
    link_site: POST "/v1/site/link" (LinkBody) -> StandbyLink;
    /// Makes this cluster a standby of another.
    follow_site: POST "/v1/site/follow" (FollowBody) -> CommandOutcome;
    /// Promotes this standby cluster.
    promote_site: POST "/v1/site/promote" (PromoteBody) -> CommandOutcome;

    /// Returns the expiry time of the dashboard session.
    show_session: GET "/v1/session" -> DashboardSession { access: Anonymous, waits: false };
    /// Exchanges a token for a session cookie. Requires an `X-Tanist` header.
    log_in: POST "/v1/session" (LoginBody) -> DashboardSession { access: Anonymous, over_rds: true, waits: false };
    /// Ends the dashboard session. Requires an `X-Tanist` header.
    log_out: DELETE "/v1/session" -> CommandOutcome { access: Anonymous, over_rds: true, waits: false };

    /// Returns the progress of the running drill, or null if there is none.
    show_drill: GET "/v1/drill" -> Option<DrillProgress> { access: Reader, waits: false };
    /// Reports the progress of the running drill.
    report_drill: PUT "/v1/drill" (DrillProgress) -> CommandOutcome { waits: false };
    /// Reserves this agent for a drill, unless another one is running.
    claim_drill: POST "/v1/drill" ?(claimant: &str) (DrillProgress) -> CommandOutcome { waits: false };
    /// Injects a fault on this member. Requires the host setting `allow_drills`.
    inject_fault: POST "/v1/drill/fault" (FaultBody) -> CommandOutcome { waits: false };
    /// Lists the faults and whether each can be injected on this member.
    list_faults: GET "/v1/drill/faults" -> Vec<FaultSupport> { waits: false };
}

/// A continuous stream of server-sent events, each with JSON data.
#[derive(JsonSchema)]
pub struct EventStream(pub String);

/// A dashboard login request.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginBody {
    /// The cluster's token, or a named one.
    pub token: String,
}

/// The state of a dashboard session.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DashboardSession {
    /// Expiry time in Unix milliseconds; null if not logged in.
    pub until_ms: Option<u64>,
    /// Whether the session's token has the role `operate` or `admin`.
    #[serde(default)]
    pub may_operate: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_lookup_matches_method_and_path_exactly() {
        for endpoint in ALL {
            let path = endpoint.path.replace(['{', '}'], "");
            assert_eq!(Endpoint::find(endpoint.method, &path).unwrap().name, endpoint.name);
        }
        assert_eq!(Endpoint::find("HEAD", "/v1/status").unwrap().name, "status");
        for (method, path) in
            [("POST", "/v1/status"), ("GET", "/v1/status/"), ("GET", "/v1"), ("POST", "/failover")]
        {
            assert!(Endpoint::find(method, path).is_none(), "{method} {path}");
        }
    }

    #[test]
    fn only_routine_operations_and_the_login_need_no_administrator() {
        let changes = |role| {
            let all = ALL.iter().filter(|endpoint| endpoint.method != "GET" && endpoint.access == role);
            all.map(|endpoint| endpoint.name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([Anonymous, Reader].map(changes), ["log_in log_out", ""]);
        assert_eq!(
            changes(Operator),
            "test_notification switchover cancel_switchover pause resume reload restart cancel_restart cancel_plan \
             start_backup hold_backup start_restore_test start_verification cancel_verification maintenance \
             search_clients disconnect_clients forget_routers"
        );
    }

    #[test]
    fn typed_call_encodes_path_query_and_body() {
        let call = remove_member("n1");
        assert_eq!((call.method, &*call.target, &*call.body), ("DELETE", "/v1/members/n1", &b"null"[..]));
        let call = history(7);
        assert_eq!((&*call.target, call.body.len()), ("/v1/history?since=7", 0));
        assert_eq!(log_in(&LoginBody { token: "t".into() }).body, br#"{"token":"t"}"#);
    }
}
