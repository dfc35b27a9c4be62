//! A sample of each message and file that another version may read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use agent::{JoinRequest, JoinResponse};
use api::routes::{DrainAck, LocalStatus, routes};
use api::verifier::VerifierLookup;
use cluster::command::StandbyChange;
use cluster::command::{
    Addresses, Ballot, Change, Evidence, Invitation, Kind, Member, MemberState, Registration, Tags, Trigger,
};
use cluster::election_state::{PendingPromotion, RebuildMethod};
use cluster::epoch::{
    Cutover, CutoverChange, CutoverPlan, CutoverUpdate, Epoch, Purpose, RestorePlan, RevertUpdate,
    ShutdownPoint, UpgradePlan,
};
use cluster::incident::{Incident, IncidentSubject};
use cluster::operation::{OperationChange, OperationKind, Outcome, RestoredCopy, RotationStep, Update};
use cluster::plan::{ScheduledTask, Task};
use cluster::policy::token::{ApiToken, TokenRole};
use cluster::report::{
    Abbreviation, Grant, GrantRound, HistoryPrefix, LeaderReport, Progress, RecruitReply, Report,
    ServerReport, ServerState, StandbyProgress, Suspicion, WalDamage,
};
use cluster::standby_cluster::{self, Source, SourceEnd, WalPoint};
use cluster::state::{Election, HistoryEvent, Leadership, OldSettings, Opening, Phase, StoreId, Switchover};
use cluster::{
    ActiveRule, ClusterState, Command, Durability, ElectionState, Lineage, Lsn, MemberId, NodeId, Position,
    Reason, Settings, SyncRule, Term, Timeline,
};
use guard::protocol::{
    Fault, FaultRequest, GuardCommand, GuardEvent, GuardResponse, GuardStatus, NumberedRequest, ShutdownWait,
    StartRequest,
};
use postgres::RunAs;
use serde::Serialize;
use serde_json::Value;

/// Each sample, with the name of its kind.
pub fn all() -> Vec<(&'static str, Value)> {
    let mut all = vec![
        sample("state", &state()),
        sample("state", &promoted_state()),
        sample("report", &report()),
        sample("report", &Report::first(id("n1"))),
        sample("vows", &sample_election_state()),
        sample("vows", &ElectionState::default()),
        sample("seat asked for", &membership()),
        sample("seat given", &JoinResponse::Welcome(Box::new(state()))),
        sample("seat given", &JoinResponse::Refused("why".into())),
        sample("seat given", &JoinResponse::Removed),
        sample("seat given", &JoinResponse::StillMember),
        sample(
            "routes",
            &routes(
                &state(),
                &BTreeMap::from([(node("n1"), (report(), 5))]),
                &node("n1"),
                LocalStatus::default(),
            ),
        ),
        sample("drained", &DrainAck { term: 7 }),
        sample("verifier", &VerifierLookup::Unavailable),
        sample("verifier", &VerifierLookup::NoVerifier),
        sample("verifier", &VerifierLookup::Scram("SCRAM-SHA-256$4096:c2FsdA==$a:b".into())),
    ];
    all.extend(operations());
    all.extend(cutovers());
    all.extend(
        changes().into_iter().map(|change| sample("command", &Command { at_ms: 9, by: node("n1"), change })),
    );
    all.extend(
        guard_commands().into_iter().map(|ask| sample("to the guard", &NumberedRequest { number: 3, ask })),
    );
    all.extend(guard_events().iter().map(|event| sample("from the guard", event)));
    all.extend(crate::over_rds::all());
    all.extend(crate::backups::all());
    all
}

fn sample(kind: &'static str, what: &impl Serialize) -> (&'static str, Value) {
    (kind, serde_json::to_value(what).unwrap())
}

fn store() -> StoreId {
    StoreId { generation: 1, id: u64::MAX }
}

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn id(name: &str) -> MemberId {
    MemberId::new(node(name), 1)
}

fn rule() -> SyncRule {
    SyncRule::new(BTreeSet::from([id("n2"), id("n3")]), 1).unwrap()
}

fn position() -> Position {
    Position { term: Term(6), lsn: Lsn(0x16_0000_0028) }
}

fn lineage() -> Lineage {
    let ancestors = vec![cluster::lineage::Branch { timeline: Timeline(2), end: Lsn(0x500) }];
    Lineage { ancestors, timeline: Timeline(4) }
}

fn addresses() -> Addresses {
    Addresses { peers: "10.0.0.1:8009".into(), api: "10.0.0.1:8008".into(), postgres: "10.0.0.1:5432".into() }
}

fn tags() -> Tags {
    let (zone, upstream) = ("a".to_string(), Some(node("n3")));
    Tags {
        no_failover: true,
        priority: 2,
        zone,
        no_sync: true,
        no_vote: true,
        delay_s: 3600,
        upstream,
        moving_to: vec![node("n4")],
    }
}

fn settings() -> Settings {
    let mut settings = Settings { hba: vec!["host all all all scram-sha-256".into()], ..Settings::default() };
    settings.parameters.insert("work_mem".into(), "8MB".into());
    settings.proxy.insert("pool.size".into(), "40".into());
    settings.member_parameters.insert(node("n2"), settings.parameters.clone());
    (settings.memory_mb, settings.wal_volume_mb) = (4096, 20_480);
    settings
}

fn api_token() -> ApiToken {
    ApiToken { role: TokenRole::Operate, sha256: "ab".repeat(32), created_ms: 1, expires_ms: Some(2) }
}

fn tasks() -> Vec<Task> {
    vec![
        Task::Restart { nodes: BTreeSet::from([node("n2")]), leader_first: true, anyway: true },
        Task::Reload,
        Task::Pause,
        Task::Resume,
        Task::Maintain { node: node("n2"), on: true },
    ]
}

fn triggers() -> Vec<Trigger> {
    vec![
        Trigger::Resigned { leader: id("n1"), term: Term(6), killed_because: None },
        Trigger::HandedOver { leader: id("n1"), term: Term(6) },
        Trigger::Missed { by: BTreeSet::from([node("n2"), node("n3")]), silent_ms: 600 },
        Trigger::Operator { to: Some(node("n2")), accept_loss: BTreeSet::from([node("n1")]) },
        Trigger::Stuck { phase: Phase::Elected, waited_ms: 9000 },
    ]
}

fn member_states() -> Vec<MemberState> {
    vec![
        MemberState::Registered,
        MemberState::Clone,
        MemberState::Catchup,
        MemberState::Voter,
        MemberState::Removed,
        MemberState::Quarantined { why: "its past is another".into() },
        MemberState::WrittenOff,
    ]
}

fn ballot() -> Ballot {
    let evidence = Evidence {
        member: id("n2"),
        promise: Term(7),
        resigned: Term(6),
        position: Some(position()),
        lineage: lineage(),
        time_fenced: false,
    };
    let (parent_tli, tli) = (Timeline(4), Timeline(6));
    Ballot { term: Term(7), leader: id("n2"), evidence: vec![evidence], rule: rule(), parent_tli, tli }
}

fn registration() -> Registration {
    Registration { kind: Kind::WalWitness, addresses: addresses(), tags: tags() }
}

fn ticket() -> Invitation {
    Invitation { sha256: "ab".repeat(32), until_ms: 1_800_000_000_000 }
}

fn changes() -> Vec<Change> {
    let (term, lsn) = (Term(7), Lsn(0x16_0000_0028));
    let members = BTreeMap::from([(node("n1"), registration())]);
    let mut all = vec![
        Change::Claim {
            cluster: "shop".into(),
            settings: Box::new(settings()),
            members,
            store: 5,
            rds: None,
            adopts: Some(Timeline(7)),
        },
        Change::Fetched { term, node: node("n2"), to: Some(lsn) },
        Change::Elect(ballot()),
        Change::BeginAndElect(ballot()),
        Change::Opened {
            term,
            sysid: 1 << 62,
            timeline: Timeline(6),
            switch_lsn: lsn,
            next_xid: 800,
            rule_number: 9,
        },
        Change::RuleBegin {
            term,
            from_rule_number: 9,
            rule: rule(),
            agreed_by: BTreeSet::from([node("n2")]),
        },
        Change::RuleEnd { term, keep: 10, drop: 9, lsn },
        Change::AddMember { node: node("n4"), registration: registration() },
        Change::RemoveMember { node: node("n4") },
        Change::Join { node: node("n4"), addresses: addresses(), nonce: u64::MAX },
        Change::Reincarnate { member: id("n4") },
        Change::Reinit { node: node("n2") },
        Change::Switchover { to: Some(node("n2")), at_ms: Some(5), grace_ms: Some(2000) },
        Change::ChooseSwitchoverTarget { to: node("n2") },
        Change::CancelSwitchover { why: "asked".into() },
        Change::Pause,
        Change::Resume,
        Change::SetSettings { settings: Box::new(settings()), from: Some(3) },
        Change::SetTags { node: node("n2"), tags: tags() },
        Change::Maintain { node: node("n2"), on: true },
        Change::Restart { servers: BTreeMap::from([(node("n2"), 4711)]), leader_first: true, anyway: true },
        Change::RestartForSlots { node: node("n2"), pid: 4711 },
        Change::Restarted { member: id("n2") },
        Change::CancelRestart { why: Some("words".into()) },
        Change::RunScheduledTask { id: 1, change: Box::new(Change::Pause) },
        Change::Reload,
        Change::UnscheduleTask { id: 1, outcome: Some("done".into()) },
        Change::CreateToken { name: "deploy".into(), token: api_token() },
        Change::ClientsDisconnected { filter: "words".into(), count: 2 },
        Change::RevokeToken { name: "deploy".into() },
        Change::AddRouter { name: "app1".into(), kind: "haproxy".into() },
        Change::ForgetRouters { name: "app1".into() },
        Change::Requested { requester: "words".into(), change: Box::new(Change::Pause) },
        Change::Invite { node: node("n4"), ticket: ticket() },
        Change::Redeem { node: node("n4"), sha256: "ab".repeat(32), addresses: addresses() },
        Change::Raise { level: 2 },
        Change::Contest { rival: store() },
    ];
    all.extend(incidents().into_iter().map(Change::Record));
    all.extend(steps().into_iter().map(Change::Standby));
    all.extend(triggers().into_iter().map(|trigger| Change::BeginTerm { term, trigger }));
    all.extend(tasks().into_iter().map(|task| Change::Plan { at_ms: 5, task }));
    let standing = |state| Change::SetMemberState { member: id("n2"), state, attached: term, rebuilt: None };
    all.extend(member_states().into_iter().map(standing));
    all
}

fn reasons() -> Vec<Reason> {
    let (to, lsn, plan) = (node("n2"), Lsn(0x500), ScheduledTask { id: 1, at_ms: 5, task: Task::Reload });
    let mut all = vec![
        Reason::Claimed { leader: node("n1"), durability: Durability::QuorumRelaxed },
        Reason::Elected {
            leader: node("n2"),
            position: position(),
            evidence: vec![node("n2")],
            rule: rule(),
            planned: true,
        },
        Reason::Opened { leader: node("n2"), timeline: Timeline(6), switch_lsn: lsn },
        Reason::RuleBegan {
            from: rule(),
            to: SyncRule::leader_only(),
            agreed_by: BTreeSet::from([node("n2")]),
        },
        Reason::RuleInForce { rule: rule(), lsn },
        Reason::MemberAdded(node("n4")),
        Reason::MemberLeaving(node("n4")),
        Reason::MemberRemoved(node("n4")),
        Reason::MemberJoined(id("n4")),
        Reason::MemberStateChanged { member: id("n4"), state: "voter".into(), rebuilt: None },
        Reason::ReinitAsked(node("n2")),
        Reason::SwitchoverAsked { to: Some(to), at_ms: Some(5) },
        Reason::SwitchoverCancelled("asked".into()),
        Reason::Paused,
        Reason::Resumed,
        Reason::SettingsChanged { what: vec!["work_mem".into()] },
        Reason::TagsChanged { node: node("n2"), tags: tags() },
        Reason::Maintenance { node: node("n2"), on: false },
        Reason::RestartAsked { nodes: vec![node("n2")], leader_first: false },
        Reason::Restarted(node("n2")),
        Reason::RestartCancelled { nodes: vec![node("n2")], why: Some("words".into()) },
        Reason::ReloadAsked,
        Reason::Planned(plan.clone()),
        Reason::Unplanned { plan, outcome: None },
        Reason::TokenCreated { name: "deploy".into(), role: TokenRole::Read },
        Reason::ClientsDisconnected { filter: "words".into(), count: 2 },
        Reason::TokenRevoked("deploy".into()),
        Reason::Invited(node("n4")),
        Reason::Redeemed(node("n4")),
        Reason::Raised { level: 2 },
        Reason::NewStoreForced { generation: 2, dead: BTreeSet::from([node("n2")]) },
        Reason::Contested { own: store(), rival: store() },
        Reason::MayBeLost { leader: node("n1"), beyond: lsn, time_ms: 300 },
    ];
    let began = |trigger| Reason::TermBegan { trigger, old_leader: Some(node("n1")) };
    all.extend(triggers().into_iter().map(began));
    all.extend(incidents().into_iter().map(Reason::Incident));
    all
}

fn incidents() -> Vec<Incident> {
    let of =
        |subject, ended_ms| Incident { subject, why: "words".into(), began_ms: 5, ended_ms, relapses: 1 };
    vec![
        of(IncidentSubject::Writes, None),
        of(IncidentSubject::Standby(node("n2")), Some(9)),
        of(IncidentSubject::Proxies, None),
    ]
}

fn steps() -> Vec<StandbyChange> {
    let (term, source, leader) = (Term(7), Source::default(), ballot().evidence.remove(0));
    let least = WalPoint { timeline: Timeline(4), lsn: Lsn(0x500) };
    let order =
        standby_cluster::PromotionOrder { least, end: SourceEnd::Final(least.lsn), fork: Some(Lsn(0x400)) };
    vec![
        StandbyChange::Begin { claim: Box::new(Change::Pause), source: source.clone() },
        StandbyChange::Follow {
            term,
            source: source.clone(),
            rewinds_below: Timeline(35),
            abandons_own: false,
        },
        StandbyChange::Follow { term, source, rewinds_below: Timeline(2), abandons_own: true },
        StandbyChange::Demoted(leader.clone()),
        StandbyChange::Promote { term, order },
        StandbyChange::TakeOver { leader, rule: rule() },
        StandbyChange::Yield { term, to: "west".into() },
        StandbyChange::Links(["tanist_link_west".into()].into()),
    ]
}

fn promoted_state() -> ClusterState {
    let former = standby_cluster::FormerSource { source: Source::default(), promoted_ms: 9 };
    let links = ["tanist_link_west".into()].into();
    ClusterState { former_source: Some(Box::new(former)), links, ..ClusterState::default() }
}

fn event(reason: Reason) -> HistoryEvent {
    HistoryEvent { at_ms: 9, revision: 8, term: Term(7), by: node("n1"), reason, requester: None }
}

fn state() -> ClusterState {
    let leadership = Leadership {
        term: Term(7),
        phase: Phase::Open,
        leader: Some(id("n1")),
        coordinator: Some(node("n2")),
        preferred: Some(node("n1")),
        asked: true,
        target: Some(Switchover { to: Some(node("n2")), at_ms: Some(5), asked_ms: 4, grace_ms: Some(2000) }),
        paused: true,
        written_off: BTreeSet::from([id("n3")]),
        gives_up_damaged_wal: true,
        fetched: BTreeMap::from([(node("n2"), Lsn(0x16_0000_0028))]),
        since_ms: 1_700_000_000_000,
    };
    let member = |(n, state)| {
        let member = Member {
            incarnation: 1,
            raft_id: n,
            nonce: 77,
            kind: Kind::Data,
            addresses: addresses(),
            tags: tags(),
            state,
            restart: Some(4711),
            ticket: Some(ticket()),
            redeemed_at: "db4:8009".into(),
            ..Member::default()
        };
        (node(&format!("n{n}")), member)
    };
    let (mode, election) = (Durability::Quorum, ballot());
    ClusterState {
        cluster: "shop".into(),
        sysid: 7_400_000_000_000_000_001,
        revision: 1234,
        leadership,
        rules: vec![ActiveRule { term: Term(7), leader: id("n1"), rule_number: 9, rule: rule(), mode }],
        trimmed: cluster::state::Trimmed { elections: 3, incarnation: 2, members_peak: 4, restore_ms: 5 },
        restart_yields: true,
        tokens: [("deploy".into(), api_token())].into(),
        elections: vec![Election {
            term: Term(7),
            leader: id("n1"),
            tli: election.tli,
            parent_tli: election.parent_tli,
            adopts_parent: true,
            base: position(),
            rule: rule(),
            opened: Some(Opening { switch_lsn: Lsn(0x500), next_xid: 800 }),
        }],
        members: (1..).zip(member_states()).map(member).collect(),
        settings: settings(),
        old_settings: VecDeque::from([OldSettings {
            since: 1,
            until_ms: 2,
            by: node("n1"),
            settings: settings(),
        }]),
        plans: tasks().into_iter().map(|task| ScheduledTask { id: 1, at_ms: 5, task }).collect(),
        store: store(),
        contested: Some(store()),
        level: 1,
        history: reasons().into_iter().map(event).collect(),
        ..ClusterState::default()
    }
}

fn sample_election_state() -> ElectionState {
    ElectionState {
        member: Some(id("n1")),
        sysid: 7_400_000_000_000_000_001,
        promise: Term(7),
        resigned: Term(6),
        resigned_at: Some(position()),
        resigned_lineage: Some(lineage()),
        resigned_clean: true,
        promoting: Some(PendingPromotion { term: Term(7), next_xid: 800 }),
        attached: Term(6),
        last_rule_seen: Some((Term(7), 9, rule())),
        opened: Term(7),
        quarantine: Some("restored".into()),
        rebuilding: Some(RebuildMethod::Rewind),
    }
}

fn damaged_copy() -> cluster::report::CopyCondition {
    cluster::report::CopyCondition {
        is_damaged: true,
        is_in_doubt: true,
        damage: vec![cluster::report::Damage {
            file: "base/5/16384".into(),
            relation: "public.orders in database shop".into(),
            block: Some(3),
            kind: cluster::report::DamageKind::Zeroed,
            is_certain: true,
            found_ms: 9,
        }],
        verified_ms: Some(9),
    }
}

fn report() -> Report {
    let (term, end, replay) = (Term(7), Lsn(0x600), Lsn(0x580));
    let standby = StandbyProgress {
        member: id("n2"),
        streaming: true,
        sent: end,
        write: end,
        flush: end,
        replay,
        reply_age_ms: 12,
        replay_lag_ms: 3,
        replay_rate: 0,
    };
    let server = ServerReport {
        state: ServerState::Primary,
        lineage: lineage(),
        end,
        replay,
        streaming: Some(term),
        pending_restart: vec!["max_connections".into()],
        limit_falls: true,
        is_draining: true,
        copy: Some(Box::new(damaged_copy())),
        replay_conflict: Some(Box::new(cluster::report::ReplayConflict {
            pid: 7,
            waiting: vec![8],
            ..Default::default()
        })),
        restart_restores_slots: true,
        restart_lowers_limits: true,
        unsynced_slots: vec!["cdc".into()],
        missing_extensions: vec!["vector".into()],
        cannot_serve: Some("words".into()),
        sorts_differently: true,
        wal_damage: Some(WalDamage { at: replay, reached: end, timeline: Timeline(5) }),
        timeline_has_no_commits: true,
        ran_as_primary: true,
        trouble: Some("none".into()),
        ..ServerReport::default()
    };
    let known = [Lineage { ancestors: lineage().ancestors.repeat(3), ..lineage() }];
    let prefix = HistoryPrefix::of(&known[0]);
    let abbreviation =
        prefix.and_then(|prefix| Abbreviation::apply(prefix, known.iter(), [lineage()].iter_mut()));
    Report {
        hears: BTreeMap::from([(node("n2"), 20)]),
        suspects: Some(Suspicion { term, silent_ms: 600 }),
        leader_server_silent_ms: Some(5),
        promises: sample_election_state(),
        recruited: Some(RecruitReply { term, position: Some(position()), lineage: lineage(), replay }),
        acknowledged: Some(position()),
        grant_request: Some(GrantRound { term, round: 3, valid_ms: 500 }),
        grant: Some(Grant { term, boot: u64::MAX, round: 3 }),
        server: Some(server),
        leading: Some(LeaderReport { term, end, standbys: vec![standby], ..LeaderReport::default() }),
        progress: Some(Progress { what: "clone".into(), percent: Some(40), detail: "4 of 10 GB".into() }),
        known_history: prefix,
        jobs: vec![Progress { what: "backup".into(), percent: Some(7), detail: "copying files".into() }],
        address: Some("db1:8009".into()),
        notified: Some(Box::new(cluster::report::Notified {
            sequence: 2,
            open: [cluster::Problem::new("TAN0612", "", "").on("n2").key()].into(),
            revision: 8,
            yields: true,
        })),
        abbreviation: abbreviation.map(Box::new),
        ..Report::first(id("n1"))
    }
}

fn membership() -> JoinRequest {
    JoinRequest {
        cluster: "shop".into(),
        addresses: addresses(),
        nonce: u64::MAX,
        raft_id: 0,
        level: 1,
        store: store(),
        incarnation: 2,
    }
}

fn guard_commands() -> Vec<GuardCommand> {
    let run_as = RunAs { uid: 100, gid: 100 };
    let env = vec![("LANG".into(), "C".into())];
    vec![
        GuardCommand::Hello,
        GuardCommand::Arm { deadline_ms: Some(5), silence_ms: None },
        GuardCommand::Status,
        GuardCommand::Start(StartRequest {
            argv: vec!["postgres".into()],
            env,
            log: "/log".into(),
            run_as,
            groups: Vec::new(),
        }),
        GuardCommand::Signal { signal: 2 },
        GuardCommand::Kill,
        GuardCommand::Fault(FaultRequest::plain(Fault::FreezeAgent, 5)),
        GuardCommand::Drill { runs: true },
        GuardCommand::WaitFor(ShutdownWait::Switchover),
        GuardCommand::WaitFor(ShutdownWait::Clients),
        GuardCommand::WaitFor(ShutdownWait::Nothing),
        GuardCommand::Fence,
    ]
}

fn guard_events() -> Vec<GuardEvent> {
    let status = GuardStatus { postmaster: Some(7), deadline_ms: Some(5), fired: false };
    let answers = vec![
        GuardResponse::Done,
        GuardResponse::Started(7),
        GuardResponse::Status(status),
        GuardResponse::Failed("why".into()),
    ];
    let mut all: Vec<GuardEvent> =
        answers.into_iter().map(|answer| GuardEvent::Numbered { number: 3, answer }).collect();
    all.push(GuardEvent::PostmasterEnded { pid: 7, how: "exited".into() });
    all.extend([GuardEvent::DeadlineFired, GuardEvent::Stopping]);
    all
}

/// The commands of a CA rotation, and the state that they lead to.
fn operations() -> Vec<(&'static str, Value)> {
    let mut state = ClusterState { level: 5, ..ClusterState::default() };
    state.leadership.term = Term(1);
    let update = |step_revision, update| OperationChange::Update { step_revision, update };
    let changes = [
        OperationChange::Start { fingerprint: "ab".into(), needs_confirmation: true },
        OperationChange::Confirm,
        OperationChange::Cancel,
        update(3, Update::Advance(RotationStep::Distribute)),
        update(4, Update::Error("why".into())),
        update(4, Update::Finish(Outcome::Failed)),
    ];
    let commands = changes.map(|change| Command {
        at_ms: 9,
        by: node("n1"),
        change: Change::Operation(OperationKind::CaRotation, change),
    });
    let state = commands.iter().fold(state, |state, command| state.apply(command).unwrap());
    commands.iter().map(|command| sample("command", command)).chain([sample("state", &state)]).collect()
}

/// A cluster that has been upgraded, and is being restored in place.
fn cutovers() -> Vec<(&'static str, Value)> {
    let (id, term, member) = (7, Term(2), MemberId::new(node("n1"), 1));
    let at = ShutdownPoint { sysid: 42, lineage: Lineage::initdb(), end: Lsn(4096) };
    let plan = |purpose| CutoverPlan {
        purpose,
        source: member.clone(),
        partners: [MemberId::new(node("n2"), 1)].into(),
        pause_limit_ms: 45_000,
    };
    let upgrade = plan(Purpose::Upgrade(UpgradePlan {
        from: 15,
        to: 18,
        pg_bin: Some("/opt/18/bin".into()),
        runs_sql: true,
    }));
    let restore = plan(Purpose::Restore(RestorePlan {
        target: "latest".into(),
        history: Lineage::initdb(),
        backup: "F".into(),
        keeps_superuser_password: true,
        pause: true,
        needs_search: true,
    }));
    let updates = [
        CutoverUpdate::Restored(restored_copy()),
        CutoverUpdate::Confirmed,
        CutoverUpdate::Prepared { member: member.clone(), base: None },
        CutoverUpdate::Stopped { term, at: at.clone() },
        CutoverUpdate::Staged { member: member.clone(), base: Some(at.clone()) },
        CutoverUpdate::RollBack { why: "why".into() },
        CutoverUpdate::Finished { problem: Some("why".into()) },
    ];
    let reverts = [
        RevertUpdate::Begin { why: "why".into() },
        RevertUpdate::Retracted { member: member.clone() },
        RevertUpdate::Resume,
    ];
    let updates =
        updates.into_iter().chain(reverts.map(|update| CutoverUpdate::Revert { step_revision: 8, update }));
    let retracted = Some([member.clone()].into());
    let start = CutoverChange::Start { term, plan: Box::new(upgrade.clone()) };
    let changes = updates.map(|update| CutoverChange::Update { id, update }).chain([start]);
    let reason = Reason::EpochBegan(Box::new(upgrade.purpose.clone()));
    let (base, previous) = (Some(at.clone()), Some(at.clone()));
    let state = ClusterState {
        cutover: Some(Box::new(Cutover {
            id,
            plan: restore,
            timeline: Timeline(6),
            ready: [member].into(),
            base,
            previous,
        })),
        epochs: vec![Epoch {
            id: 3,
            term,
            at_ms: 9,
            plan: upgrade,
            base: at.clone(),
            previous: at,
            retracted,
        }],
        history: [HistoryEvent { requester: Some("words".into()), revision: 6, term, ..event(reason) }]
            .into(),
        ..ClusterState::default()
    };
    let commands =
        changes.map(|change| Command { at_ms: 9, by: node("n1"), change: Change::Cutover(change) });
    commands.map(|command| sample("command", &command)).chain([sample("state", &state)]).collect()
}

fn restored_copy() -> RestoredCopy {
    RestoredCopy {
        member: node("n1"),
        last_commit: Some("noon".into()),
        backup_ended: "ten".into(),
        host: Some("/s".into()),
    }
}
