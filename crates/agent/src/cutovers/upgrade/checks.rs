//! Runs the checks that precede a major upgrade, cheapest first: the cluster, every host, and a rehearsal.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::times::millis;
use api::units::span;
use api::upgrade::{CHECK_EXPIRED, UpgradeBody, UpgradeCheck};
use cluster::command::Kind;
use cluster::epoch::{CutoverPlan, Purpose, UpgradePlan};
use cluster::operation::INSPECTION_LEVEL;
use cluster::{CodedError, NodeId, Term};
use futures_util::future::join_all;
use os::sync::Mutex;
use postgres::upgrade_check::{self, HostFindings, Needs, Survey};
use postgres::{consumers, unlogged};
use tokio::time::timeout;

use super::consequences;
use crate::backups;
use crate::backups::service::BackupService;
use crate::base::context::AgentContext;
use crate::cutovers::plan;
use crate::rpc::{CutoverCall, PeerCall, SLOW_CALL_LIMIT, UpgradeCall, call_other_member};

/// How long after its end a check can start an upgrade.
const VALIDITY: Duration = Duration::from_secs(3600);
const HOST_LIMIT: Duration = Duration::from_secs(600);
const UNLOGGED_SEARCH_LIMIT: Duration = Duration::from_secs(30);
/// The part of the pause that the rehearsal lacks: the shutdown, the start and the promotion.
const RESTART_TIME: Duration = Duration::from_secs(1);

pub(super) struct Checks {
    pub request: UpgradeBody,
    context: Arc<AgentContext>,
    backups: Arc<BackupService>,
    upgrade: UpgradePlan,
    report: Mutex<UpgradeCheck>,
    passed: Mutex<Option<(Instant, Premises)>>,
    /// How long the shutdown may wait for the consumers of logical slots.
    consumer_delay: Mutex<Duration>,
}

/// What must not change between the checks and the start of the upgrade.
#[derive(PartialEq, Eq)]
struct Premises {
    term: Term,
    settings_since: u64,
    /// The reachable data members.
    hosts: Vec<NodeId>,
    extensions: BTreeSet<String>,
    libraries: BTreeSet<String>,
}

impl Checks {
    pub fn new(
        context: Arc<AgentContext>,
        backups: Arc<BackupService>,
        id: u64,
        from: u32,
        request: UpgradeBody,
    ) -> Self {
        let (to, step) = (request.to, Some("checking the cluster".to_string()));
        Self {
            upgrade: UpgradePlan {
                from,
                to,
                pg_bin: request.pg_bin.clone(),
                runs_sql: request.sql.is_some(),
            },
            report: Mutex::new(UpgradeCheck { id, from, to, step, ..UpgradeCheck::default() }),
            passed: Mutex::default(),
            consumer_delay: Mutex::default(),
            request,
            context,
            backups,
        }
    }

    pub fn report(&self) -> UpgradeCheck {
        self.report.lock().clone()
    }

    pub async fn run(&self) {
        if let Err(why) = self.run_steps().await {
            self.refuse([why]);
        }
        self.report.lock().step = None;
    }

    /// Starts the upgrade if the checks have passed and still apply.
    pub async fn start_upgrade(&self) -> Result<UpgradeCheck, CodedError> {
        let (now, _, refusals) = self.check_cluster().await?;
        refusals.into_iter().next().map_or(Ok(()), Err)?;
        if !self.passed.lock().as_ref().is_some_and(|(at, then)| at.elapsed() < VALIDITY && *then == now) {
            let why = "the upgrade check has not passed, is more than an hour old, or predates a change of the \
                members, settings or extensions. Repeat the command";
            return Err(CodedError::new(CHECK_EXPIRED, why));
        }
        let (term, plan) = self.plan()?;
        let operation = Some(plan::start(&self.context, term, plan).await?);
        Ok(UpgradeCheck { operation, ..self.report() })
    }

    async fn run_steps(&self) -> Result<(), CodedError> {
        let (premises, survey, refusals) = self.check_cluster().await?;
        self.refuse(refusals);
        self.show(format!("trying PostgreSQL {} on every host", self.upgrade.to));
        let hosts = self.check_hosts(&premises.hosts, &survey);
        let ((), measured) = tokio::join!(hosts, consumers::measure(&self.context.local.pg));
        let confirmations = measured.map_err(|why| self.on_this_host(why))?;
        *self.consumer_delay.lock() = confirmations.delay;
        self.refuse(consequences::slow_consumers(&confirmations.slow_slots));
        if !self.report().refusals.is_empty() {
            return Ok(());
        }
        let warnings = self.warnings(&survey).await?;
        self.report.lock().warnings = warnings;
        self.check_way_back().await;
        self.rehearse(&survey).await?;
        *self.passed.lock() = Some((Instant::now(), premises));
        Ok(())
    }

    /// The checks that need no new programs. The error is a refusal that makes further checks pointless.
    async fn check_cluster(&self) -> Result<(Premises, Survey, Vec<CodedError>), CodedError> {
        let (term, _) = self.plan()?;
        let survey =
            upgrade_check::survey(&self.context.local.pg).await.map_err(|why| self.on_this_host(why))?;
        let snapshot = self.context.shared.aged();
        let (mut refusals, mut hosts) =
            (consequences::refusals(&survey, self.upgrade.from, &self.request), Vec::new());
        for (node, member) in snapshot.state.members.iter().filter(|(_, member)| member.has_membership()) {
            if snapshot.forecast_input().alive(node).is_some() {
                hosts.extend((member.kind == Kind::Data).then(|| node.clone()));
            } else if !self.request.skip_unreachable {
                let remedy =
                    "Start or remove it, or use --skip-unreachable to have it rebuilt when it returns";
                refusals.push(CodedError::new("TAN1130", format!("{node} is unreachable. {remedy}")));
            }
        }
        let (Needs { extensions, libraries, .. }, settings_since) =
            (survey.needs(), snapshot.state.settings_since);
        Ok((Premises { term, settings_since, hosts, extensions, libraries }, survey, refusals))
    }

    async fn check_hosts(&self, hosts: &[NodeId], survey: &Survey) {
        let (state, needs) = (self.context.store.state(), survey.needs());
        let asked: Vec<_> = hosts.iter().map(|node| self.check_host(node, &needs)).collect();
        let answers = join_all(asked).await;
        for (node, answer) in hosts.iter().zip(answers) {
            let found = answer.unwrap_or_else(HostFindings::failed);
            self.refuse(found.refusals.iter().map(|why| on_host(node, why)));
            if state.is_led_by(node) {
                self.report.lock().extension_updates =
                    consequences::extension_updates(survey, &found.default_versions);
            }
        }
    }

    async fn check_host(&self, node: &NodeId, needs: &Needs) -> Result<HostFindings, String> {
        let checking = async {
            if *node == self.context.config.name {
                return Ok(check_this_host(&self.context, &self.backups, &self.upgrade, needs).await);
            }
            let call = PeerCall::Cutover(CutoverCall::Upgrade(UpgradeCall::CheckHost {
                check: self.report().id,
                plan: self.upgrade.clone(),
                needs: Box::new(needs.clone()),
            }));
            loop {
                if let Some(found) = call_other_member(&self.context, node, &call, SLOW_CALL_LIMIT).await? {
                    return Ok(found);
                }
            }
        };
        timeout(HOST_LIMIT, Box::pin(checking)).await.map_err(|_| {
            format!(
                "the checks timed out after {HOST_LIMIT:?}. Repeat the command when the host is less busy"
            )
        })?
    }

    async fn warnings(&self, survey: &Survey) -> Result<Vec<String>, CodedError> {
        let (local, shared) = (&self.context.local, &self.context.shared);
        let unlogged = unlogged::find(&local.site().dir, local.pg.config().port, UNLOGGED_SEARCH_LIMIT).await;
        let unlogged = unlogged.map_err(|why| self.on_this_host(why))?.describe();
        let mut warnings = consequences::warnings(survey, &self.upgrade, &shared.aged());
        warnings.extend(unlogged.map(|tables| format!("the upgrade discards the rows of {tables}")));
        if self.context.store.state().level < INSPECTION_LEVEL {
            warnings
                .push("members with an earlier Tanist skip some checks, and may expire the way back".into());
        }
        let pinned: u64 = shared.proxy_statuses_of(|_| true).iter().map(|proxy| proxy.immovable).sum();
        warnings.extend(
            (pinned > 0).then(|| format!("the proxies will disconnect {pinned} of their pinned clients")),
        );
        Ok(warnings)
    }

    async fn check_way_back(&self) {
        let found = backups::way_back::before_upgrade(&self.backups).await;
        let mut report = self.report.lock();
        match found {
            Ok(label) => report.way_back = Some(label),
            Err(why) => report
                .warnings
                .push(format!("there is no way back to PostgreSQL {}, because {why}", self.upgrade.from)),
        }
    }

    async fn rehearse(&self, survey: &Survey) -> Result<(), CodedError> {
        let (pg, show) = (&self.context.local.pg, |step: &str| self.show(step.to_string()));
        let rehearsal = upgrade_check::rehearse(pg, &self.upgrade, survey, &show).await;
        let expected =
            rehearsal.map_err(|why| self.on_this_host(why))? + RESTART_TIME + *self.consumer_delay.lock();
        let hold = plan::hold_time(&self.context);
        let mut report = self.report.lock();
        (report.expected_pause_ms, report.hold_ms) = (Some(millis(expected)), millis(hold));
        report.pause_limit_ms = Some(millis(plan::pause_limit(expected, hold)));
        if plan::fits(expected, hold) {
            return Ok(());
        }
        let risk = format!(
            "writes would pause for about {}, which is too long for proxies that hold clients for {}",
            span(millis(expected)),
            span(report.hold_ms)
        );
        if !self.request.accept_pause {
            let remedy =
                "Raise proxy.hold.timeout_s and proxy.timeouts.client_login_s, or use --accept-pause";
            return Err(CodedError::new("TAN1129", format!("{risk}. {remedy}")));
        }
        report.warnings.push(risk);
        Ok(())
    }

    fn plan(&self) -> Result<(Term, CutoverPlan), CodedError> {
        let expected = Duration::from_millis(self.report().expected_pause_ms.unwrap_or_default());
        let (term, mut plan) = plan::plan(&self.context, Purpose::Upgrade(self.upgrade.clone()), expected)?;
        // The limit counts from the end of the shutdown.
        plan.pause_limit_ms = plan.pause_limit_ms.saturating_sub(millis(*self.consumer_delay.lock()));
        Ok((term, plan))
    }

    fn show(&self, step: String) {
        self.report.lock().step = Some(step);
    }

    fn refuse(&self, refusals: impl IntoIterator<Item = CodedError>) {
        self.report.lock().refusals.extend(refusals.into_iter().map(|why| why.to_string()));
    }

    fn on_this_host(&self, why: postgres::Error) -> CodedError {
        on_host(&self.context.config.name, &CodedError::of(why))
    }
}

pub(super) async fn check_this_host(
    context: &AgentContext,
    backups: &Arc<BackupService>,
    plan: &UpgradePlan,
    needs: &Needs,
) -> HostFindings {
    let (mut found, trial) = match upgrade_check::check_host(&context.local.pg, plan, needs).await {
        Ok(checked) => checked,
        Err(why) => return HostFindings::failed(why),
    };
    if let Err(why) = backups::epoch::check_upgrade(backups, &trial.workspace).await {
        found.refusals.push(CodedError::of(why));
    }
    found
}

fn on_host(node: &NodeId, why: &CodedError) -> CodedError {
    CodedError::new(why.code().unwrap_or("TAN1121"), format!("{node}: {}", why.message()))
}
