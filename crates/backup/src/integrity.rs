//! Reads every file of the repository, and compares it with its checksum.
//!
//! The exit status of `pgbackrest verify` does not show its result, so its log is parsed. It ignores timeline
//! histories and missing segments, which are checked here.

use std::collections::BTreeSet;
use std::path::Path;

use cluster::backup::Marker;
use cluster::{Lineage, Timeline};
use failover::backup::Catalog;
use os::sync::Mutex;
use postgres::command::watchdog::{STALL_LIMIT, Watchdog};
use postgres::command::watched::{self, progress};
use wal::history;

use crate::catalog::Scope;
use crate::error::{CONNECTION_ERRORS, Error, Result, reports_damage};
use crate::pgbackrest::{Pgbackrest, Report, WARNING};
use crate::process;

/// `verify` aborts if it cannot read the header of the oldest segment. If that file can be downloaded but not unpacked,
/// this renames it to `SEGMENT.damaged`, which expires like a segment, and prints the segment's name.
const SET_ASIDE_OLDEST: &str = r#"trap 'rm -f "$copy" "$copy.raw" "${copy%/*}"/*.damaged' EXIT
for dir in $("$@" repo-ls "$archive" --filter='^[0-9A-F]{16}$'); do
    file=$("$@" repo-ls "$archive/$dir" --filter='^[0-9A-F]{24}-[0-9a-f]{40}(\.[a-z0-9]*)?$' | sed -n 1p)
    [ -z "$file" ] || break
done
[ -n "$file" ] || exit 0
"$@" repo-get --raw "$archive/$dir/$file" >"$copy.raw"
if said=$("$@" archive-get "${file%%-*}" "$copy" 2>&1); then
    case $file in *-"$(sha1sum <"$copy" | cut -c -40)"*) exit 0 ;; esac
else
    if printf %s "$said" | grep -Eq "$connection_errors"; then exit 0; fi
    case $said in *"$file [FormatError]"* | *"$file [CryptoError]"*) ;; *) exit 0 ;; esac
fi
mv "$copy.raw" "${copy%/*}/${file%%-*}.damaged"
"$@" archive-push --no-archive-async --reset-pg1-path "${copy%/*}/${file%%-*}.damaged"
"$@" repo-rm "$archive/$dir/$file"
echo "${file%%-*}""#;
/// The maximum number of damaged segments at the start of the archive that one verification renames to
/// `*.damaged`.
const SET_ASIDE_MAX: usize = 16;

/// What the log of `pgbackrest verify` has shown.
#[derive(Default)]
struct Findings {
    damaged_segments: BTreeSet<String>,
    valid_backups: BTreeSet<String>,
    /// The backups that were verified with the second copy of their manifest.
    read_from_copy: BTreeSet<String>,
    has_summary: bool,
    has_unread_manifest: bool,
    /// The first error, such as a timeout, that does not indicate whether a file is damaged.
    error: Option<String>,
}

impl Pgbackrest {
    /// Returns the names of the damaged or missing backups and WAL files up to `marker`. Damaged history files are
    /// archived again from `pgdata`.
    ///
    /// # Errors
    /// `Failed` or `Repository` if not everything could be read.
    pub async fn verify_files(
        &self,
        pgdata: &Path,
        marker: &Marker,
        report: Report<'_>,
    ) -> Result<BTreeSet<String>> {
        report(progress("verify", None, "verifying the files in the repository"));
        let (archive, before) = (self.archive().await?, self.backups().await?);
        let copy = self.dir.join("oldest-segment").display().to_string();
        let mut names = BTreeSet::new();
        for _ in 0..SET_ASIDE_MAX {
            match self
                .script(
                    SET_ASIDE_OLDEST,
                    &[("archive", &archive), ("copy", &copy), ("connection_errors", CONNECTION_ERRORS)],
                )
                .await?
                .trim()
            {
                "" => break,
                name => names.insert(name.to_string()),
            };
        }
        let Findings { damaged_segments, mut valid_backups, has_unread_manifest, .. } =
            self.run_verify(&archive, report).await?;
        names.extend(damaged_segments);
        // The log does not tell a damaged manifest from a failed download.
        if has_unread_manifest {
            valid_backups.extend(self.run_verify(&archive, &drop).await?.valid_backups);
        }
        let (mut catalog, pg_wal) = (self.catalog(Scope::Unmarked).await?, pgdata.join("pg_wal"));
        let lineage = history::lineage(&pg_wal, marker.timeline).map_err(postgres::Error::from)?;
        self.repair_histories(&mut catalog, &archive, &lineage, &pg_wal, report).await?;
        // A backup may have completed or expired meanwhile.
        let remains = |label: &String| catalog.backups.iter().any(|backup| backup.label == *label);
        names.extend(
            before
                .into_iter()
                .map(|backup| backup.label)
                .filter(|label| remains(label) && !valid_backups.contains(label)),
        );
        // The "(missing)" suffix keeps a missing segment from being marked as damaged, because a former
        // primary may still archive it.
        catalog.ignore_pending(&lineage, marker.lsn);
        names.extend(
            catalog
                .coverage(&lineage)
                .unexpected_gaps()
                .filter(|gap| gap.from_lsn < marker.lsn)
                .map(|gap| format!("{} (missing)", gap.file)),
        );
        Ok(names)
    }

    async fn run_verify(&self, archive: &str, report: Report<'_>) -> Result<Findings> {
        let command = self.command(&[
            "verify",
            "--verbose",
            "--output=text",
            "--log-level-console=detail",
            "--log-level-stderr=off",
        ]);
        let (findings, id) =
            (Mutex::new(Findings::default()), archive.rsplit('/').next().unwrap_or_default());
        let watchdog = Watchdog::counting_reads(STALL_LIMIT);
        let ran = watched::run("pgbackrest", command, &watchdog, |line| {
            // A damaged info file or manifest is only a warning, because pgBackRest falls back to its second
            // copy.
            if let Some((_, detail)) = line
                .split_once("DETAIL: ")
                .filter(|(_, detail)| detail.contains(".info") || detail.contains("using copy"))
            {
                report(progress(WARNING, None, detail));
            }
            findings.lock().read(line, id);
            true
        })
        .await;
        let mut findings = std::mem::take(&mut *findings.lock());
        if let Some(why) = findings.error {
            return Err(Error::Failed("verify", why));
        }
        if !findings.has_summary {
            ran?;
            return Err(Error::Failed("verify", "it printed no result".into()));
        }
        // Only `verify` accepts the copy of a missing manifest. The next backup or expiry forgets such a backup.
        for label in &findings.read_from_copy {
            if !self.has_readable_manifest(label).await? {
                findings.valid_backups.remove(label);
            }
        }
        Ok(findings)
    }

    async fn repair_histories(
        &self,
        catalog: &mut Catalog,
        archive: &str,
        lineage: &Lineage,
        pg_wal: &Path,
        report: Report<'_>,
    ) -> Result<()> {
        let oldest = catalog.backups.iter().map(|backup| backup.timeline).min().unwrap_or(lineage.timeline);
        let coverage = catalog.coverage(lineage);
        let retained = coverage.expired_gaps().last().map_or(oldest, |gap| lineage.owner_of(gap.to_lsn));
        let entries = self.request(&["repo-ls", archive], process::TRANSFER_LIMIT).await?;
        for timeline in (oldest.0..=lineage.timeline.0).map(Timeline) {
            let name = history::file_name(timeline);
            let Some(own) = std::fs::read(pg_wal.join(&name))
                .ok()
                .and_then(|bytes| history::parse(timeline, &bytes).ok())
            else {
                continue;
            };
            let archived = catalog.histories.iter().find(|history| history.timeline == timeline);
            // Recovery also fetches the history files of timelines that it skips, so those must be readable,
            // but their contents do not matter.
            let is_damaged = if lineage.contains(timeline) && timeline >= retained {
                archived != Some(&own)
            } else {
                archived.is_none() && entries.contains(&name)
            };
            if is_damaged {
                self.push(&pg_wal.join(&name)).await?;
                report(progress(
                    WARNING,
                    None,
                    &format!("{name} was damaged or missing, and was archived again"),
                ));
                catalog.histories.push(own);
            }
        }
        Ok(())
    }
}

impl Findings {
    /// `archive_id` names the directory of the current major version's WAL.
    fn read(&mut self, line: &str, archive_id: &str) {
        self.has_unread_manifest |= line.contains("status: invalid, total files checked: 0,");
        if let Some((label, rest)) =
            line.strip_prefix("backup: ").and_then(|rest| rest.split_once(", status: "))
        {
            self.valid_backups.extend(rest.starts_with("valid").then(|| label.to_string()));
        }
        self.has_summary |= line.starts_with("backup: ");
        let message = line.split_once(": ").map_or("", |(_, message)| message);
        if let Some(label) = message.strip_suffix("/backup.manifest is missing or unusable, using copy") {
            self.read_from_copy.insert(label.to_string());
        }
        let is_unreadable = message.starts_with("invalid result") && !reports_damage(message);
        if is_unreadable || line.contains("ERROR: ") && !self.has_summary || line.starts_with("No usable") {
            self.error.get_or_insert_with(|| process::summary(line));
        } else if ["invalid ", "duplicate WAL"].iter().any(|start| message.starts_with(start))
            && message.split(['\'', '/', ' ']).any(|word| word == archive_id)
        {
            let mut words = message.split(|c: char| !c.is_ascii_hexdigit());
            self.damaged_segments.extend(words.find(|word| word.len() == 24).map(String::from));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_download_counts_as_an_error_but_not_as_a_damaged_segment() {
        let read = |error: &str| {
            let mut findings = Findings::default();
            findings.read(
                &format!(
                    "P01   INFO: invalid result 15-1/0000000100000000/000000010000000000000003-ab.gz: {error}"
                ),
                "15-1",
            );
            (findings.damaged_segments.len(), findings.error.is_some())
        };
        assert_eq!(
            ["[29] unexpected eof in compressed data", "[49] unable to connect"].map(read),
            [(1, false), (0, true)]
        );
    }
}
