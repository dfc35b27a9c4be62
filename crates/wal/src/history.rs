//! Timeline history files, such as `00000007.history`, with one line per ancestor.
//!
//! PostgreSQL trusts any history file that it finds, so the one that a promotion writes is verified.
//! [`crate::timelines`] decides which files a server must have.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cluster::lineage::Branch;
use cluster::{Lineage, Lsn, Timeline};
use os::{Error, RunAs, durable};

/// The reason that PostgreSQL records for a requested promotion.
pub const PROMOTED: &str = "no recovery target specified";
/// Enough for 100,000 promotions.
const HISTORY_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error("could not {operation} {}: {source}", path.display())]
    File {
        /// A verb for the message, such as "read".
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error(transparent)]
    NotDurable(#[from] Error),
    #[error("the history file of timeline {timeline} is corrupt at line {line}: {why}")]
    Damaged {
        timeline: Timeline,
        /// Counted from 1.
        line: usize,
        why: &'static str,
    },
    /// A promotion wrote a different history than expected.
    #[error(
        "timeline {timeline} does not branch from timeline {parent} at {switch} according to its \
         history file"
    )]
    Unexpected { timeline: Timeline, parent: Timeline, switch: Lsn },
}

#[must_use]
pub fn file_name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.0)
}

/// Parses the history file of `timeline` by PostgreSQL's rules: blank and `#` lines are ignored, and
/// timelines must increase. A switch point may precede the previous one only at a recovery target.
pub fn parse(timeline: Timeline, text: &[u8]) -> Result<Lineage, HistoryError> {
    let mut ancestors: Vec<Branch> = Vec::new();
    for (i, line) in text.split(|b| *b == b'\n').enumerate() {
        let damaged = |why| HistoryError::Damaged { timeline, line: i + 1, why };
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let branch = parse_line(line).map_err(damaged)?;
        let rises = |b: &Branch| b.timeline < branch.timeline && (b.end <= branch.end || has_target(line));
        if !ancestors.last().is_none_or(rises) {
            return Err(damaged("entries are not in increasing order"));
        }
        if branch.timeline.0 == 0 || branch.timeline >= timeline {
            return Err(damaged("invalid parent timeline"));
        }
        ancestors.push(branch);
    }
    // A point-in-time recovery copies the whole history of its target timeline, even if it stopped on an
    // ancestor. PostgreSQL then lets the newer entry prevail.
    for i in (1..ancestors.len()).rev() {
        ancestors[i - 1].end = ancestors[i - 1].end.min(ancestors[i].end);
    }
    Ok(Lineage { ancestors, timeline })
}

/// Whether the reason in `line` is one that PostgreSQL gives for stopping at a recovery target.
fn has_target(line: &[u8]) -> bool {
    let reason = line.splitn(3, |b| *b == b'\t').nth(2).unwrap_or_default();
    let targets = ["before ", "after ", "at restore point ", "reached consistency"];
    targets.iter().any(|target| reason.starts_with(target.as_bytes()))
}

fn parse_line(line: &[u8]) -> Result<Branch, &'static str> {
    // Only the first two fields must be ASCII.
    let mut fields = line.split(u8::is_ascii_whitespace).filter(|f| !f.is_empty());
    let mut field = || fields.next().and_then(|f| std::str::from_utf8(f).ok());
    let timeline = field().and_then(|f| f.parse().ok()).ok_or("expected a timeline ID")?;
    let end = field().and_then(|f| f.parse().ok()).ok_or("expected a switch point")?;
    Ok(Branch { timeline: Timeline(timeline), end })
}

/// Appends to `parent` the entry that `timeline` ended at `end`, after a blank line as PostgreSQL does.
#[must_use]
pub fn extend(parent: Option<&[u8]>, timeline: Timeline, end: Lsn, reason: &str) -> Vec<u8> {
    let mut text = parent.map(<[u8]>::to_vec).unwrap_or_default();
    if parent.is_some() {
        text.push(b'\n');
    }
    text.extend_from_slice(format!("{}\t{end}\t{reason}\n", timeline.0).as_bytes());
    text
}

/// A whole history file for `lineage`, as if PostgreSQL had written each step.
/// Empty for a timeline without ancestors.
#[must_use]
pub fn format(lineage: &Lineage, reason: &str) -> Vec<u8> {
    let entries: Vec<_> = lineage.ancestors.iter().map(|b| extend(None, b.timeline, b.end, reason)).collect();
    entries.join(&b'\n')
}

/// Checks that the history `text` of the new `timeline` branches directly from `base`, at or after `end`, the
/// end of the last record. After an error, the server must be stopped and its term abandoned.
pub fn verify(timeline: Timeline, text: &[u8], base: &Lineage, end: Lsn) -> Result<(), HistoryError> {
    match parse(timeline, text)?.ancestors.split_last() {
        Some((last, older))
            if older == base.ancestors && last.timeline == base.timeline && last.end >= end =>
        {
            Ok(())
        }
        Some(_) | None => Err(HistoryError::Unexpected { timeline, parent: base.timeline, switch: end }),
    }
}

/// The history file of `timeline` in `pg_wal`; `None` when there is none, as
/// for the timeline that `initdb` makes.
pub fn read(pg_wal: &Path, timeline: Timeline) -> Result<Option<Vec<u8>>, HistoryError> {
    let path = pg_wal.join(file_name(timeline));
    match fs::read(&path) {
        Ok(text) if text.len() > HISTORY_BYTES_MAX => {
            Err(file_error("read", path)(io::ErrorKind::FileTooLarge.into()))
        }
        Ok(text) => Ok(Some(text)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(file_error("read", path)(e)),
    }
}

/// Reads the ancestry of `timeline`. As in PostgreSQL, a timeline without a history file has no ancestors.
pub fn lineage(pg_wal: &Path, timeline: Timeline) -> Result<Lineage, HistoryError> {
    parse(timeline, &read(pg_wal, timeline)?.unwrap_or_default())
}

/// Every timeline that has a history file in `pg_wal`, lowest first.
pub fn list(pg_wal: &Path) -> Result<Vec<Timeline>, HistoryError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(pg_wal).map_err(file_error("read", pg_wal))? {
        let name = entry.map_err(file_error("read", pg_wal))?.file_name();
        let timeline = name.to_str().and_then(|n| n.strip_suffix(".history"));
        let timeline = timeline.filter(|n| n.len() == 8).and_then(|n| u32::from_str_radix(n, 16).ok());
        found.extend(timeline.map(Timeline));
    }
    found.sort_unstable();
    Ok(found)
}

/// Writes a history file atomically and durably.
pub fn install(pg_wal: &Path, timeline: Timeline, text: &[u8], owner: RunAs) -> Result<(), HistoryError> {
    Ok(durable::replace(&pg_wal.join(file_name(timeline)), text, owner)?)
}

fn file_error(operation: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> HistoryError {
    let path = path.into();
    move |source| HistoryError::File { operation, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by PostgreSQL 15 after two promotions.
    const REAL: &[u8] =
        b"1\t0/3000148\tno recovery target specified\n\n2\t0/5000060\tno recovery target specified\n";

    fn real() -> Lineage {
        let branch = |t, end| Branch { timeline: Timeline(t), end: Lsn(end) };
        Lineage { ancestors: vec![branch(1, 0x300_0148), branch(2, 0x500_0060)], timeline: Timeline(3) }
    }

    #[test]
    fn a_real_history_is_read_and_written_byte_for_byte() {
        assert_eq!(parse(Timeline(3), REAL).unwrap(), real());
        assert_eq!(format(&real(), PROMOTED), REAL);
        assert_eq!(parse(Timeline(1), b"").unwrap(), Lineage::initdb());
    }

    #[test]
    fn recovery_target_on_an_ancestor_timeline_moves_its_switch_point_back() {
        let text = extend(Some(REAL), Timeline(3), Lsn(0x400_0000), "before 2026-01-01 12:00:00+00");
        let lineage = parse(Timeline(4), &text).unwrap();
        assert_eq!(lineage.end_of(Timeline(1)), Some(Lsn(0x300_0148)));
        assert_eq!(lineage.owner_of(Lsn(0x3FF_FFFF)), Timeline(2));
        assert_eq!(lineage.owner_of(Lsn(0x400_0000)), Timeline(4));
    }

    #[test]
    fn damaged_histories_are_refused() {
        for bad in [
            "x\t0/1\tr\n",
            "1\n",
            "1\tzz\tr\n",
            "2\t0/5\tr\n1\t0/6\tr\n",
            "1\t0/6\tr\n2\t0/5\tr\n",
            "3\t0/1\tr",
            "0\t0/1",
        ] {
            assert!(matches!(parse(Timeline(3), bad.as_bytes()), Err(HistoryError::Damaged { .. })), "{bad}");
        }
        assert!(parse(Timeline(3), b"# why\n\n 1  0/00000006 any \xff words\n").is_ok());
    }

    #[test]
    fn promotion_must_branch_from_the_end_of_the_elected_wal() {
        let (base, end) = (real(), Lsn(0x600_0000));
        let check = |text: &[u8]| verify(Timeline(6), text, &base, end).is_ok();
        let plain = extend(Some(REAL), Timeline(3), end, PROMOTED);
        assert!(check(&plain));
        assert!(check(&[REAL, b"\n3\t0/06000000\tno recovery target specified\n"].concat()), "a padded LSN");
        assert!(!check(&[REAL, b"\n3\t0/05FFFFF8\tno recovery target specified\n"].concat()));
        assert!(!check(&extend(Some(REAL), Timeline(3), Lsn(0x5FF_FFF8), PROMOTED)), "a record is left out");
        assert!(!check(&extend(Some(&plain), Timeline(4), end, PROMOTED)), "through another timeline");
        assert!(!check(&extend(None, Timeline(3), end, PROMOTED)), "without its ancestors");
        assert!(!check(REAL) && !check(b""));
    }
}
