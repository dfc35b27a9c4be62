"""Limits the reads of this process and its children to those of a cloud volume."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

CONTROLLER = Path("/sys/fs/cgroup/blkio")
# The baseline of an Amazon EBS gp3 volume.
READS_PER_SECOND = 3000
BYTES_PER_SECOND = 125 << 20


def disk_of(folder: str) -> str:
    """The major and minor number of the whole disk, because a partition cannot be limited."""
    device = os.stat(folder).st_dev
    entry = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
    if not entry.exists():
        raise RuntimeError(f"{folder} is not on a block device")
    return ((entry.parent if (entry / "partition").exists() else entry) / "dev").read_text().strip()


@contextlib.contextmanager
def slow_disk(folder: str) -> Iterator[None]:
    """All children must have ended when the block does."""
    if not os.access(CONTROLLER, os.W_OK):
        raise RuntimeError("limiting the disk needs root and the blkio controller of cgroup v1")
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    former = CONTROLLER / next(path for _, names, path in lines if names == "blkio").lstrip("/")
    group, disk = former / f"tanist-bench-{os.getpid()}", disk_of(folder)
    group.mkdir()
    try:
        (group / "blkio.throttle.read_iops_device").write_text(f"{disk} {READS_PER_SECOND}")
        (group / "blkio.throttle.read_bps_device").write_text(f"{disk} {BYTES_PER_SECOND}")
        (group / "cgroup.procs").write_text(str(os.getpid()))
        yield
    finally:
        (former / "cgroup.procs").write_text(str(os.getpid()))
        group.rmdir()


def cached_share(file: Path) -> float:
    """The part of `file` that is in the page cache."""
    return int(subprocess.check_output(["fincore", "-bn", "-o", "RES", file])) / file.stat().st_size


def evict(folder: Path) -> None:
    """Removes the files in `folder` from the page cache."""
    os.sync()
    for path in folder.rglob("*"):
        with contextlib.suppress(IsADirectoryError, FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
