//! Downloads archived WAL segments, and verifies their checksums.

use std::fs::File;
use std::io::{self, Read as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use cluster::{Lineage, Lsn};
use failover::backup::{Catalog, RestorePlan};
use futures_util::future::try_join_all;
use postgres::blocking::off_loop;

use crate::error::{Error, Result, reports_damage};
use crate::pgbackrest::Pgbackrest;
use crate::process;

const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// Limits on the segments that are downloaded at once.
const BATCH_BYTES_MAX: u64 = 64 << 20;
const BATCH_FILES_MAX: usize = 4;

/// Downloads a segment, which `archive-get` cannot do without a data directory, and prints its name in the repository.
/// The first step removes what killed runs have left.
const DOWNLOAD: &str = r#"find "${dir%/*}" -maxdepth 1 -name 'wal-*' -mmin +15 -exec rm -rf {} + || true
mkdir "$dir"
file=$("$@" repo-ls "$archive" --filter="^$segment-[0-9a-f]*(\.[a-z0-9]*)?\$")
"$@" repo-get "$archive/$file" >"$dir/packed"
case $file in *.gz) unpack=gzip ;; *.lz4) unpack=lz4 ;; *.bz2) unpack=bzip2 ;; *) unpack= ;; esac
if [ -n "$unpack" ]; then $unpack -dc <"$dir/packed" >"$dir/$segment" || exit 0; else mv "$dir/packed" "$dir/$segment"; fi
echo "$file""#;

/// An unpacked segment in a directory of its own, which is removed with this value.
pub(super) struct Download {
    pub path: PathBuf,
    /// Its name in the repository, which includes the checksum.
    file: String,
}

impl Drop for Download {
    fn drop(&mut self) {
        let _ = self.path.parent().map(std::fs::remove_dir_all);
    }
}

#[derive(PartialEq, Eq)]
enum Verdict {
    Intact,
    Damaged,
    /// This host cannot unpack the segment.
    Unreadable,
}

impl Pgbackrest {
    /// Returns the name of the last segment of `plan` if it fails its checksum. Recovery to the end of the
    /// archive would mistake that damage for the end of the WAL. Recovery itself detects other damage,
    /// including a segment that cannot be unpacked.
    pub async fn damaged_end(
        &self,
        catalog: &Catalog,
        lineage: &Lineage,
        plan: &RestorePlan,
    ) -> Result<Option<String>> {
        let (info, last) = (self.info(&[]).await?, catalog.segments_backward(lineage, &plan.window).next());
        let Some((database, (timeline, number))) = info.database_of(&plan.backup.label).zip(last) else {
            return Ok(None);
        };
        let name = catalog.segment_name(timeline, number);
        let verdict = self.examine(&database.archive(&self.stanza), &name).await?;
        Ok(if verdict == Verdict::Damaged { Some(name) } else { None })
    }

    /// Returns the first segment of `range` that cannot be unpacked or fails its checksum.
    pub async fn damaged_segment(
        &self,
        catalog: &Catalog,
        lineage: &Lineage,
        range: Range<Lsn>,
    ) -> Result<Option<String>> {
        let archive = self.archive().await?;
        for batch in catalog.segment_files(lineage, &range).chunks(batch_size(catalog)) {
            let checks: Vec<_> = batch.iter().map(|(name, _)| self.examine(&archive, name)).collect();
            if let Some(index) =
                try_join_all(checks).await?.iter().position(|verdict| *verdict != Verdict::Intact)
            {
                return Ok(Some(batch[index].0.clone()));
            }
        }
        Ok(None)
    }

    async fn examine(&self, archive: &str, name: &str) -> Result<Verdict> {
        let segment = match self.download(archive, name).await {
            Ok(Some(segment)) => segment,
            Ok(None) => return Ok(Verdict::Unreadable),
            Err(Error::Repository(why)) if reports_damage(&why) => return Ok(Verdict::Damaged),
            Err(why) => return Err(why),
        };
        let sum = self.script(r#"sha1sum <"$path""#, &[("path", &segment.path.to_string_lossy())]).await?;
        let matches = sum.get(..40).is_some_and(|sum| segment.file.contains(sum));
        Ok(if matches { Verdict::Intact } else { Verdict::Damaged })
    }

    /// Returns `None` if the segment was downloaded, but this host cannot unpack it.
    pub(super) async fn download(&self, archive: &str, name: &str) -> Result<Option<Download>> {
        let (dir, archive) = (self.dir.join(process::unique("wal-")), format!("{archive}/{}", &name[..16]));
        let mut segment = Download { path: dir.join(name), file: String::new() };
        segment.file = self
            .script(DOWNLOAD, &[("dir", &dir.to_string_lossy()), ("archive", &archive), ("segment", name)])
            .await?;
        if segment.file.ends_with(".zst\n") {
            let (path, owner) = (segment.path.clone(), self.run_as);
            if off_loop(move || Ok(owner.with_file_permissions(|| unpack_zstd(&path)).is_err())).await? {
                return Ok(None);
            }
        }
        Ok((!segment.file.is_empty()).then_some(segment))
    }
}

/// Decompresses the file in place. Uses a library because many hosts lack the `zstd` program.
fn unpack_zstd(path: &Path) -> io::Result<()> {
    let packed = std::fs::read(path)?;
    let decoder = ruzstd::decoding::StreamingDecoder::new(&packed[..]).map_err(io::Error::other)?;
    io::copy(&mut decoder.take(SEGMENT_BYTES_MAX), &mut File::create(path)?).map(drop)
}

pub(super) fn batch_size(catalog: &Catalog) -> usize {
    usize::try_from(BATCH_BYTES_MAX / catalog.segment_bytes.max(1))
        .map_or(1, |files| files.clamp(1, BATCH_FILES_MAX))
}
