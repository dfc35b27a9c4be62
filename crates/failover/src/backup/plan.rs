//! Chooses the backup and the timeline for a restore target, or explains why the target cannot be reached.

use alloc::string::{String, ToString};
use core::str::FromStr;

use cluster::{Lineage, Lsn, Timeline};
use derive_more::Display;

use super::catalog::{Backup, Catalog};
use super::coverage::{BackupStatus, Coverage, Window, consistent_at, history_name};
use super::timestamp::{Timestamp, ambiguous_zone};

/// PostgreSQL's limit for the name of a restore point.
const NAME_BYTES_MAX: usize = 63;

/// Where recovery stops. `Display` gives the value of the corresponding PostgreSQL parameter.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum Target {
    /// At the end of the archive.
    #[display("latest")]
    Latest,
    /// After the last commit at or before this time.
    Time(Timestamp),
    /// At this WAL position.
    Lsn(Lsn),
    /// At the restore point of this name.
    Name(String),
    /// As soon as the backup with this label is consistent.
    Backup(String),
}

/// How to reach a target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePlan {
    pub backup: Backup,
    pub target: Target,
    /// The recovery target timeline. If it is the backup's own timeline, set `recovery_target_timeline` to
    /// `current`, because the history file may be missing.
    pub timeline: Timeline,
    /// The window that contains the backup and the target.
    pub window: Window,
}

/// Why a restore cannot be planned.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum PlanError {
    #[display(
        "invalid restore target {_0:?}: expected a time such as '2026-03-01 14:30:00+01', an LSN, a backup \
         label, 'latest', or a restore point, which can be written as 'name:NAME'"
    )]
    BadTarget(String),
    #[display("restore target '{_0}' has no time zone; append one, as in '{_0}+00' for UTC")]
    NoTimeZone(String),
    /// The target's time zone abbreviation is ambiguous. The second field lists the possible offsets.
    #[display("the time zone of restore target '{_0}' is ambiguous; replace it with {_1}")]
    AmbiguousTimeZone(String, &'static str),
    /// Files that the backup with this label needs are damaged.
    #[display("backup '{_0}' is damaged; run 'tanist backup list' and choose a usable one")]
    Damaged(String),
    /// The restore target can be reached only from the backup with this label, which has pages with invalid
    /// checksums.
    #[display(
        "the restore needs backup '{_0}', which has pages with invalid checksums; use --backup {_0} to restore it anyway"
    )]
    ChecksumErrors(String),
    #[display("the repository has no usable backup; run 'tanist backup list' to see its contents")]
    NoBackup,
    #[display("backup '{_0}' does not exist; run 'tanist backup list' to see the labels")]
    NoSuchBackup(String),
    /// The target precedes this time or position.
    #[display(
        "the restore target is before {_0}, the earliest point that can be restored; choose a later target"
    )]
    TooEarly(String),
    /// The target does not precede this time or position.
    #[display(
        "the restore target is not before {_0}, where the archive ends. If the source is running, run \
         'SELECT txid_current()' and then 'SELECT pg_switch_wal()' on its primary, or wait for \
         archive_timeout after a commit, and try again. Otherwise, 'latest' restores all that was archived"
    )]
    TooLate(String),
    /// Recovery would stop at this missing file.
    #[display(
        "the restore target cannot be reached because WAL file {_0} is missing, damaged or expired; run \
         'tanist backup list' and choose a target in one of the windows"
    )]
    MissingWal(String),
    /// The requested backup (label, timeline) is not in the history of the timeline chosen for the restore.
    #[display("backup '{_0}' is on an abandoned timeline; use --timeline {_1} to restore it anyway")]
    Abandoned(String, Timeline),
    #[display("timeline {_0} does not exist in the repository; omit --timeline to use the newest one")]
    NoSuchTimeline(Timeline),
    /// The name, and the label of the backup after which it was searched for.
    #[display(
        "restore point '{_0}' was not found in the WAL archived after backup {_1}. Check its name and its --timeline; \
         if it is recent, run 'SELECT pg_switch_wal()' on the source and try again"
    )]
    NoSuchPoint(String, String),
    /// The states that the target fits, and how to choose among them.
    #[display("{_0}")]
    Ambiguous(String),
}

impl core::error::Error for PlanError {}

impl PlanError {
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::BadTarget(_) | Self::NoTimeZone(_) | Self::AmbiguousTimeZone(..) => "TAN1003",
            Self::NoBackup | Self::NoSuchBackup(_) => "TAN1004",
            Self::TooEarly(_) | Self::TooLate(_) => "TAN1005",
            Self::MissingWal(_) => "TAN1006",
            Self::Damaged(_) | Self::ChecksumErrors(_) => "TAN1008",
            Self::Abandoned(..) | Self::NoSuchTimeline(_) => "TAN1007",
            Self::NoSuchPoint(..) => "TAN1022",
            Self::Ambiguous(_) => "TAN1009",
        }
    }
}

impl FromStr for Target {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("latest") {
            Ok(Self::Latest)
        } else if let Some(name) = text.strip_prefix("name:") {
            if is_name(name) { Ok(Self::Name(name.into())) } else { Err(PlanError::BadTarget(text.into())) }
        } else if let Some(time) = Timestamp::parse(text) {
            Ok(Self::Time(time))
        } else if Timestamp::parse(&alloc::format!("{text}Z")).is_some() {
            Err(PlanError::NoTimeZone(text.into()))
        } else if let Some(offsets) = ambiguous_zone(text) {
            Err(PlanError::AmbiguousTimeZone(text.into(), offsets))
        } else if let Ok(lsn) = text.parse() {
            Ok(Self::Lsn(lsn))
        } else if !is_name(text) || resembles_other_target(&text.to_ascii_lowercase()) {
            Err(PlanError::BadTarget(text.into()))
        } else if is_label(text) {
            Ok(Self::Backup(text.into()))
        } else {
            Ok(Self::Name(text.into()))
        }
    }
}

fn is_name(text: &str) -> bool {
    let unquotable = text.contains(|c: char| c.is_control() || matches!(c, '\'' | '\\'));
    (1..=NAME_BYTES_MAX).contains(&text.len()) && !unquotable
}

/// Whether `text` looks like a mistyped time, LSN or `latest`. It must not be taken for a restore point,
/// because a missing one is detected only after all WAL has been read.
fn resembles_other_target(text: &str) -> bool {
    const CALENDAR: &str = "january february march april may june july august september october november \
                            december monday tuesday wednesday thursday friday saturday sunday utc gmt";
    let is_calendar = |word: &str| word.len() >= 3 && CALENDAR.split(' ').any(|name| name.starts_with(word));
    let mut words = text.split(|c: char| !c.is_alphabetic());
    let date = words.all(|word| matches!(word, "" | "t" | "z" | "am" | "pm") || is_calendar(word));
    let clock = text.as_bytes().windows(3).any(|part| matches!(part, [b'0'..=b'9', b':', b'0'..=b'9']));
    let mistyped = text.starts_with(|c: char| c.is_ascii_digit()) && text.contains([':', '/']);
    let relative = text.split(' ').any(|word| matches!(word, "now" | "today" | "yesterday" | "ago"));
    date || clock || mistyped || relative || resembles_latest(text)
}

/// Whether `text` is a synonym of `latest`, or that word with one letter added, dropped, changed or swapped
/// with the next.
fn resembles_latest(text: &str) -> bool {
    let (typed, word) = (text.as_bytes(), b"latest".as_slice());
    let same = typed.iter().zip(word).take_while(|(a, b)| a == b).count();
    let (typed, word) = (&typed[same..], &word[same..]);
    let same = typed.iter().rev().zip(word.iter().rev()).take_while(|(a, b)| a == b).count();
    match (&typed[..typed.len() - same], &word[..word.len() - same]) {
        ([] | [_], [] | [_]) => true,
        ([a, b], [c, d]) => a == d && b == c,
        _ => matches!(text, "last" | "newest"),
    }
}

/// Whether `text` is a backup label. Every label begins with that of a full backup, such as
/// `20260301-020000F`.
fn is_label(text: &str) -> bool {
    let shape = text.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    shape.take(16).eq(*b"00000000-000000F")
}

impl Catalog {
    /// Plans a restore along the timeline history `lineage`. If `label` is given, it selects the backup.
    ///
    /// Only the WAL can tell whether a restore point exists. If the archive's last commit is unknown, it is
    /// left to recovery to check that a commit follows the target time.
    pub fn plan(
        &self,
        lineage: &Lineage,
        target: &Target,
        label: Option<&str>,
    ) -> Result<RestorePlan, PlanError> {
        let label = if let Target::Backup(label) = target { Some(label.as_str()) } else { label };
        // A backup with invalid pages is better than none, but it is used only if the operator selects it by
        // label.
        let mut tolerant = self.clone();
        tolerant.backups.iter_mut().for_each(|backup| backup.has_invalid_pages = false);
        let fallback = tolerant.plan_from_usable(lineage, target, label);
        if label.is_some() {
            return fallback;
        }
        self.plan_from_usable(lineage, target, None)
            .map_err(|why| fallback.map_or(why, |plan| PlanError::ChecksumErrors(plan.backup.label)))
    }

    /// Plans a restore test up to `lsn`. It uses the newest backup that ended no later than `before_ms`, or
    /// else the oldest in the restore window.
    ///
    /// A test right after a backup thus measures how long a restore would have taken just before that backup.
    pub fn plan_test(&self, lineage: &Lineage, lsn: Lsn, before_ms: u64) -> Result<RestorePlan, PlanError> {
        let (target, coverage) = (Target::Lsn(lsn), self.coverage(lineage));
        let from = self.plan(lineage, &target, None)?.window.from_lsn;
        let candidates = || coverage.usable().filter(|backup| (from..=lsn).contains(&backup.stop_lsn));
        let chosen =
            candidates().rfind(|backup| backup.stopped_ms <= before_ms).or_else(|| candidates().next());
        self.plan(lineage, &target, chosen.map(|backup| &*backup.label))
    }

    fn plan_from_usable(
        &self,
        lineage: &Lineage,
        target: &Target,
        label: Option<&str>,
    ) -> Result<RestorePlan, PlanError> {
        if self.backups.is_empty() {
            return Err(PlanError::NoBackup);
        }
        let has_history = self.history(lineage.timeline).is_some() || !lineage.ancestors.is_empty();
        if !has_history && !self.timelines().any(|timeline| timeline == lineage.timeline) {
            return Err(PlanError::NoSuchTimeline(lineage.timeline));
        }
        let coverage = self.coverage(lineage);

        let backup = match label {
            Some(label) => labeled(&coverage, label)?,
            None if !has_history && self.backups.iter().all(|backup| backup.timeline < lineage.timeline) => {
                return Err(PlanError::MissingWal(history_name(lineage.timeline)));
            }
            None => choose(&coverage, target)?,
        };
        let window = coverage.windows.iter().find(|window| backup.stop_lsn <= window.to_lsn);
        let window = window.ok_or(PlanError::NoBackup)?;
        // Use the timeline of the last archived segment. If the target timeline had no WAL, PostgreSQL would
        // replay the parent timeline's segment past the switch point.
        let last = self.file_timeline(lineage, self.segment_of(window.to_lsn).saturating_sub(1));
        let gap = blocked(&coverage, backup).or_else(|| self.abandoned_wal_error(lineage, window, last));
        check_reach(&coverage, backup, window, target, gap)?;
        let timeline = if last == backup.timeline { Some(last) } else { self.target_timeline(lineage, last) };
        // The WAL must reach the start of the target timeline. Otherwise PostgreSQL writes a timeline history
        // that looks invalid, and the server cannot be promoted.
        let is_reached = |timeline: Timeline| {
            lineage.ancestors.iter().all(|branch| branch.timeline >= timeline || branch.end <= window.to_lsn)
        };
        let timeline = timeline.filter(|timeline| *target != Target::Latest || is_reached(*timeline));
        let timeline = timeline.ok_or_else(|| PlanError::MissingWal(history_name(last)))?;
        Ok(RestorePlan { backup: backup.clone(), target: target.clone(), timeline, window: window.clone() })
    }

    /// Returns an error if recovery would run past the end of `window` into WAL that a former primary
    /// archived and a failover discarded. `last` is the timeline on which the window ends.
    fn abandoned_wal_error(&self, lineage: &Lineage, window: &Window, last: Timeline) -> Option<PlanError> {
        let next = self.segment_of(window.to_lsn);
        let mut following = self.segments.iter().filter(|range| (range.first..=range.last).contains(&next));
        following
            .any(|range| range.timeline >= last && lineage.contains(range.timeline))
            .then(|| PlanError::MissingWal(self.segment_name(self.file_timeline(lineage, next), next)))
    }
}

fn labeled<'a>(coverage: &'a Coverage, label: &str) -> Result<&'a Backup, PlanError> {
    match coverage.backups.iter().find(|(backup, _)| backup.label == label) {
        Some((backup, BackupStatus::Usable | BackupStatus::ChecksumErrors)) => Ok(backup),
        Some((_, BackupStatus::Damaged)) => Err(PlanError::Damaged(label.into())),
        Some((backup, BackupStatus::Abandoned)) => Err(PlanError::Abandoned(label.into(), backup.timeline)),
        Some((backup, BackupStatus::MissingWal)) => {
            Err(blocked(coverage, backup).unwrap_or(PlanError::NoBackup))
        }
        None => Err(PlanError::NoSuchBackup(label.into())),
    }
}

/// The newest usable backup that certainly precedes the target, or else the oldest.
fn choose<'a>(coverage: &'a Coverage, target: &Target) -> Result<&'a Backup, PlanError> {
    let precedes = |backup: &&Backup| match target {
        Target::Latest | Target::Backup(_) => true,
        Target::Time(time) => consistent_at(backup) <= *time,
        Target::Lsn(lsn) => backup.stop_lsn <= *lsn,
        Target::Name(_) => coverage.windows.last().is_some_and(|window| backup.stop_lsn <= window.from_lsn),
    };
    let chosen = coverage.usable().rfind(precedes).or_else(|| coverage.usable().next());
    chosen.ok_or_else(|| {
        coverage.gaps.first().map_or(PlanError::NoBackup, |gap| PlanError::MissingWal(gap.file.clone()))
    })
}

fn check_reach(
    coverage: &Coverage,
    backup: &Backup,
    window: &Window,
    target: &Target,
    gap: Option<PlanError>,
) -> Result<(), PlanError> {
    let error = match target {
        Target::Latest => gap,
        Target::Time(time) if *time < consistent_at(backup) => {
            Some(PlanError::TooEarly(consistent_at(backup).to_string()))
        }
        Target::Time(time) => match window.to {
            Some(end) if *time < end => None,
            Some(end) => gap.or_else(|| Some(PlanError::TooLate(end.to_string()))),
            // No commit time is known. The target is then known to precede the gap only if a backup in this
            // window started after the target time.
            None => gap.filter(|_| {
                !coverage
                    .usable()
                    .any(|later| later.stop_lsn <= window.to_lsn && time.as_ms() < later.started_ms)
            }),
        },
        Target::Lsn(lsn) if *lsn < backup.stop_lsn => Some(PlanError::TooEarly(backup.stop_lsn.to_string())),
        Target::Lsn(lsn) if *lsn >= window.to_lsn => {
            gap.or_else(|| Some(PlanError::TooLate(window.to_lsn.to_string())))
        }
        Target::Lsn(_) | Target::Name(_) | Target::Backup(_) => None,
    };
    error.map_or(Ok(()), Err)
}

fn blocked(coverage: &Coverage, backup: &Backup) -> Option<PlanError> {
    coverage.gap_after(backup).map(|gap| PlanError::MissingWal(gap.file.clone()))
}
