//! Deliberate bugs in the decision code, which prove that the simulator's invariants detect them.
//!
//! Only the simulator enables the feature `mutants`. Without it, [`on`] is always false.

macro_rules! mutants {
    ($($name:ident $text:literal $what:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $(#[doc = $what] $name,)*
        }

        impl Mutant {
            pub const ALL: &[Mutant] = &[$(Mutant::$name,)*];

            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Mutant::$name => $text,)* }
            }

            /// A one-sentence description of the bug.
            #[must_use]
            pub fn what(self) -> &'static str {
                match self { $(Mutant::$name => $what,)* }
            }
        }
    };
}

mutants! {
    LsnBeforeTerm "lsn-before-term" "Positions are compared by LSN first.",
    JudgedByOpened "judged-by-opened" "Timeline histories are validated against opened terms only.",
    OldRuleDropped "old-rule-dropped" "Elect drops the rules of older terms.",
    NewestRuleOnly "newest-rule-only" "The election condition is checked for the newest rule only.",
    AnyoneBlocks "anyone-blocks" "A single synchronous standby blocks any rule.",
    CandidateBehind "candidate-behind" "A candidate need not have every acknowledged commit.",
    TailUnresigned "tail-unresigned" "The old primary's position counts although it has not resigned.",
    AnyStep "any-step" "Any rule change is allowed in a single reload.",
    AloneShrinks "alone-shrinks" "The primary drops a standby without another agent's confirmation.",
    PauseIgnored "pause-ignored" "Automatic failover happens while it is paused.",
    OpenedUnproven "opened-unproven" "A term opens before its barrier is acknowledged.",
    EndUnproven "end-unproven" "The old rule is dropped before every walsender has applied the new one.",
    EndBackwards "end-backwards" "A rule change may go back to the older rule.",
    BoundRebuilds "bound-rebuilds" "A member is rebuilt while an active rule needs its WAL.",
    Uncheckpointed "uncheckpointed" "A rewind does not wait for the primary's checkpoint.",
    CrashUnfenced "crash-unfenced" "A primary whose server died does not resign.",
    QuietPast "quiet-past" "A recruited member does not resign a term that it won earlier.",
    StuckForever "stuck-forever" "A term that does not open is not ended.",
    RecoveryDeadline "recovery-deadline" "An elected server is replaced while its recovery advances.",
    NowhereForever "nowhere-forever" "A rule change that cannot complete is never abandoned.",
    SeveredForever "severed-forever" "A primary that no standby can reach never resigns.",
    LinkedIsNoWord "linked-is-no-word" "Contact with another member does not let the primary drop a standby.",
    NobodyStandsIn "nobody-stands-in" "Only the coordinator of a term may propose its election.",
    TornForever "torn-forever" "A standby that gets no WAL is not restarted.",
    QuorumAlone "quorum-alone" "In quorum mode, a term may open without a synchronous standby.",
    SecondClaim "second-claim" "An existing cluster can be created again.",
    LossUnheard "loss-unheard" "After an accepted loss, the election does not wait for all survivors.",
    MissedByEither "missed-by-either" "A silent WAL stream alone makes a member suspect the primary.",
    HearersIgnored "hearers-ignored" "A pre-vote passes although a member still reaches the primary.",
    LateIsSilent "late-is-silent" "A loop that ran late counts the time as silence.",
    GrantsUnneeded "grants-unneeded" "The guard's deadline is extended without contact with the standbys.",
    OlderGrants "older-grants" "Standbys of a possibly dropped rule extend the guard's deadline.",
    StalePosition "stale-position" "A position counts though its node has promised nothing for this term.",
    NoPatience "no-patience" "A primary without heartbeats is never suspected while its server answers.",
    PausedRule "paused-rule" "The synchronous standbys do not change while failover is paused.",
    AsyncUnwaited "async-unwaited" "An async election does not wait for the lease to run out.",
    LeaseUnread "lease-unread" "An async lease needs no read of the store.",
    AnyTiming "any-timing" "Settings are accepted without validation.",
    OldNews "old-news" "A restarted primary applies a rule from an outdated cluster state.",
    PreferredStays "preferred-stays" "An operator's choice of candidate carries over to the next term.",
    AskedStays "asked-stays" "An operator's failover request overrides a pause in later terms too.",
    LossLeast "loss-least" "After an accepted loss, the lowest surviving position suffices.",
    LeaseBySettings "lease-by-settings" "The settings, not the active rules, decide whether a lease is needed.",
    HungForever "hung-forever" "A postmaster that hangs is left alone.",
    SeveredImpatient "severed-impatient" "An unreachable primary does not wait longer after terms that failed to open.",
    SeveredPaused "severed-paused" "A primary that no standby reaches gives up while paused.",
    StuckWhileLate "stuck-while-late" "An agent that was itself stalled ends a term as stuck.",
    NoPause "no-pause" "A failover can follow another without a pause.",
    NotReasserted "not-reasserted" "A restarted primary does not prove its rule again.",
    GrantUnwaited "grant-unwaited" "A recruited member answers before its read grants have expired.",
    GrantForgotten "grant-forgotten" "A restarted agent ignores read grants from before its restart.",
    GrantsHeld "grants-held" "A lease is based on grants that preceded its request.",
    LeaseByOlder "lease-by-older" "During a rule change, leases are issued under the older rule.",
    EndUnwaited "end-unwaited" "A rule is dropped before its leases have expired.",
    FreshUnwaited "fresh-unwaited" "A fresh read does not wait for its standby to catch up.",
    MoveUnwaited "move-unwaited" "A reader moves to another standby without waiting for it.",
    PositionReused "position-reused" "A fresh read takes a position that was queried before it arrived.",
    RebornTrusted "reborn-trusted" "A member with a new disk keeps its incarnation.",
    RestoredTrusted "restored-trusted" "The position of WAL that may be an older copy counts like any other.",
    EpochUnstaged "epoch-unstaged" "An epoch begins as soon as the source has staged its directory.",
    EpochKeepsVoters "epoch-keeps-voters" "Members that staged nothing remain voters in a new epoch.",
    EpochWeakensRule "epoch-weakens-rule" "The first rule of an epoch requires at most one acknowledgment.",
    EpochUnpromised "epoch-unpromised" "A member enters an epoch without promising its first term.",
    CutoverOutlivesTerm "cutover-outlives-term" "A new term does not roll a cutover back.",
    FormerIsForeign "former-is-foreign" "A directory from before an upgrade counts as another cluster's.",
    InstallAbandoned "install-abandoned" "A staged directory is given up although it may be the only one.",
    DamageIsEnd "damage-is-end" "The readable part of damaged WAL counts as all of it.",
    AckForgotten "ack-forgotten" "An election ignores the position that the primary reported as acknowledged.",
    DamageUnrepaired "damage-unrepaired" "A member does not fetch the damaged part of its WAL from another.",
    DamagedFollows "damaged-follows" "WAL beyond damage is ignored in the check for divergence.",
    HandicapIgnored "handicap-ignored" "A member that cannot serve or sorts differently ranks like any other.",
    FailureForgotten "failure-forgotten" "A member whose promotion failed ranks like any other.",
    PassedOverLost "passed-over-lost" "In async mode, the WAL of a member that is passed over is not fetched.",
    FetchOvertaken "fetch-overtaken" "A member is elected while another one installs WAL beyond its position.",
    FetchAwaitedForever "fetch-awaited-forever" "The announcement of fetched WAL is never withdrawn.",
    RewindTrusted "rewind-trusted" "A rewound member is not checked for divergence.",
    ManualDiscarded "manual-discarded" "Commits after a manual promotion are rewound without a request.",
    ManualUnplaced "manual-unplaced" "A manually promoted member has no position.",
    ManualPassedOver "manual-passed-over" "An election ignores commits after a manual promotion.",
    LinksAssumed "links-assumed" "The status counts on members that cannot reach each other.",
    StallHidden "stall-hidden" "The status does not report commits that wait for standbys.",
}

#[cfg(feature = "mutants")]
static ON: core::sync::atomic::AtomicU8 = core::sync::atomic::AtomicU8::new(0);

/// Enables one bug, or none, for the whole process.
#[cfg(feature = "mutants")]
pub fn set(mutant: Option<Mutant>) {
    ON.store(mutant.map_or(0, |m| m as u8 + 1), core::sync::atomic::Ordering::Relaxed);
}

/// Whether this bug is enabled.
#[cfg(feature = "mutants")]
#[must_use]
pub fn on(mutant: Mutant) -> bool {
    ON.load(core::sync::atomic::Ordering::Relaxed) == mutant as u8 + 1
}

/// Always false in a build without the feature `mutants`.
#[cfg(not(feature = "mutants"))]
#[must_use]
pub const fn on(_: Mutant) -> bool {
    false
}
