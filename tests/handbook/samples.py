"""Records what the blocks of a guide print, and turns the recordings into the samples that the guide shows."""

import hashlib
import itertools
import os
import re
import sys
import textwrap
from pathlib import Path

from blocks import Block, Output, matches, missing, read_blocks

CHECKOUT = Path(__file__).resolve().parents[2]
SAMPLE_LINES = 15
CUT = "[...]"
# Lines that the test environment causes, and that a user would not see.
NOISE = (
    r"bash: line \d+: +\d+ (Killed|Terminated)",
    r"(bash|perl): warning: ",
    r"could not change directory to ",
    r'time="[^"]*" level=',
)
REPLACEMENTS = (
    (r"\x1b\[[0-9;]*[A-Za-z]", ""),
    (r"[\w/.-]*/tanist/postgresql/(?:conda-forge-)?(\d+)[\w.-]*", r"/usr/lib/postgresql/\1"),
    (r"(?<![\w/.-])/(root|home/[\w.-]+)(?=/)", "~"),
    (r"tanist1-[\w-]{8,}", "<token>"),
    (r"\b[0-9a-f]{32,}\b", "<hidden>"),
    (r"SCRAM-SHA-256\$[\w$:+/=]+", "<verifier>"),
    (r"(?s)(?<=PRIVATE KEY-----\n).*?(?=\n-----END)", "<key>"),
    (r"(://[^\s/:@]+:)[^\s/@]+@", r"\1<password>@"),
    (r"""(?i)(password|secret|token)("?\s*[=:]\s*(["']))(?:(?!\3).)+""", r"\1\2<hidden>"),
    (r"""(?i)(password=|secret=|token=|Bearer )[^\s"'&]+""", r"\1<hidden>"),
)


def record(page_name: str, blocks: list[Block], block: Block, printed: str, stage: Path) -> None:
    """Saves the output of a block that passed, if TANIST_HANDBOOK_RECORD names a directory. An error is a warning."""
    directory = os.environ.get("TANIST_HANDBOOK_RECORD")
    if not directory or not block.outputs:
        return
    for actual, neutral in ((stage / "bin", "/usr/local/bin"), (stage, "/srv"), (CHECKOUT, "/usr/src/tanist")):
        printed = re.sub(rf"(?<![\w.-]){re.escape(str(actual))}(?![\w-])", neutral, printed)
    file = Path(directory, page_name, recording_name(blocks, block))
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        partial = file.with_suffix(f".{os.getpid()}")
        partial.write_text(printed, encoding="utf-8")
        partial.replace(file)
    except OSError as error:
        print(f"warning: could not record {page_name}, line {block.line}: {error}", file=sys.stderr)


def write_samples(directory: Path, page: Path, refresh: bool) -> None:
    """Replaces the visible patterns of a page with samples, and with `refresh` its samples too."""
    original = page.read_text()
    blocks = read_blocks(original)
    edits: list[tuple[Output, str]] = []
    for block in blocks:
        # A comment without a sample is meant to show nothing.
        wanted = [output for output in block.outputs if not output.is_hidden or (refresh and output.sample is not None)]
        if not wanted:
            continue
        recording = directory / page.name / recording_name(blocks, block)
        try:
            samples = zip(block.outputs, samples_of(block, recording), strict=True)
            edits += [(output, markdown(output, sample)) for output, sample in samples if output in wanted]
        except UnusableRecording as why:
            print(f"{page.name}: left the output of {first_command(block)!r} unchanged: {why}")
    text = original
    for output, replacement in reversed(edits):
        text = text[: output.start] + replacement + text[output.end :]
    if text != original:
        page.write_text(text)
        print(f"{page.name}: rewritten")


class UnusableRecording(Exception):
    """The reason why a block gets no sample."""


def recording_name(blocks: list[Block], block: Block) -> str:
    """Depends only on the block's commands and patterns, and on how many earlier blocks have the same."""
    digest = hashlib.sha256("\0".join([block.text, *block.patterns]).encode()).hexdigest()
    twins = [other for other in blocks if (other.text, other.patterns) == (block.text, block.patterns)]
    return f"{digest[:16]}-{sum(twin.line <= block.line for twin in twins)}.txt"


def samples_of(block: Block, recording: Path) -> list[list[str]]:
    """The lines to show for each of the block's outputs."""
    if not recording.exists():
        raise UnusableRecording("there is no recording")
    lines = presentable(recording.read_text(encoding="utf-8"))
    if absent := missing(block.patterns, "\n".join(lines)):
        raise UnusableRecording(f"without secrets and test paths, it does not contain: {absent}")
    samples = []
    for output in block.outputs:
        matched = [number for _, number in matches(output.patterns, lines) if number is not None]
        end = len(lines) if output is block.outputs[-1] else max(matched, default=-1) + 1
        samples.append(excerpt(lines[:end], matched))
        lines = lines[end:]
    return samples


def presentable(printed: str) -> list[str]:
    for expression, replacement in REPLACEMENTS:
        printed = re.sub(expression, replacement, printed)
    return [line.rstrip() for line in printed.splitlines() if not any(re.match(noise, line) for noise in NOISE)]


def excerpt(lines: list[str], matched: list[int]) -> list[str]:
    """The matched lines and those nearest to them. The first line stays too, because it is often a heading."""
    anchors = {0, *matched}
    by_distance = sorted(range(len(lines)), key=lambda number: min(abs(number - anchor) for anchor in anchors))
    kept = set(by_distance[: max(SAMPLE_LINES, len(anchors))])
    shown: list[str] = []
    for is_kept, numbers in itertools.groupby(range(len(lines)), kept.__contains__):
        run = [lines[number] for number in numbers]
        # A mark in place of one or two lines would save nothing.
        shown += run if is_kept or len(run) <= 2 else [CUT]
    return "\n".join(shown).strip("\n").splitlines()


def markdown(output: Output, sample: list[str]) -> str:
    if any("```" in line for line in sample) or any("-->" in pattern for pattern in output.patterns):
        raise UnusableRecording("it contains the end of a code block or of a comment")
    lines = ["```text", *sample, "```"]
    # Output that the page already shows exactly stays checked as it is.
    if output.is_hidden or sample != output.patterns:
        lines = ["<!-- expect", *output.patterns, "-->", "", *lines]
    return textwrap.indent("\n".join(lines), output.indent)


def first_command(block: Block) -> str:
    return next((line for line in block.text.splitlines() if not line.startswith("#")), "")
