"""Reads the command blocks of a guide and what each must print, as docs/internals/writing-guides.md describes."""

import re
from dataclasses import dataclass, field

PARTS = re.compile(
    r"""^(?P<indent>\ *)(?:
        ```(?P<language>sh|text)\n(?P<fenced>.*?)^\ *```
      | <!--\ (?P<directive>run|expect)\n(?P<hidden>.*?)^\ *-->
      | <!--\ exit\ (?P<status>[1-9][0-9]*)\ -->$
    )""",
    re.MULTILINE | re.DOTALL | re.VERBOSE,
)
# Variables carry over to later blocks, so this one is removed.
CHECK_STATUS = """
if [ "${last_status:-0}" != EXPECTED ]; then
  echo "the last command exited with ${last_status:-0} instead of EXPECTED" >&2
  exit 1
fi
unset last_status
"""


@dataclass
class Output:
    """A `text` block, or an `expect` comment with its sample, and its position in the page."""

    patterns: list[str]
    is_hidden: bool
    indent: str
    start: int
    end: int
    sample: str | None = None


@dataclass
class Block:
    line: int
    text: str
    outputs: list[Output] = field(default_factory=list)
    exit_status: int = 0
    exit_comment_start: int | None = None

    @property
    def script(self) -> str:
        """The commands, changed to succeed only if the last one exits with the status that the page expects."""
        if not self.exit_status:
            return self.text
        return f"{self.text.rstrip()} || last_status=$?\n{CHECK_STATUS.replace('EXPECTED', str(self.exit_status))}"

    @property
    def patterns(self) -> list[str]:
        return [pattern for output in self.outputs for pattern in output.patterns]

    def host(self) -> str | None:
        named = re.match(r"# on ([\w-]+)", self.text)
        return named[1] if named else None


def read_blocks(page: str) -> list[Block]:
    blocks: list[Block] = []
    for part in PARTS.finditer(page):
        kind = part["language"] or part["directive"]
        body = re.sub(f"^{part['indent']}", "", part["fenced"] or part["hidden"] or "", flags=re.MULTILINE)
        if kind in ("sh", "run"):
            blocks.append(Block(line_at(page, part.start()), body))
        elif not blocks:
            continue
        elif part["status"]:
            blocks[-1].exit_status = int(part["status"])
            blocks[-1].exit_comment_start = part.start()
        elif kind == "text" and awaits_sample(blocks[-1], page[: part.start()]):
            blocks[-1].outputs[-1].sample = body
            blocks[-1].outputs[-1].end = part.end()
        else:
            blocks[-1].outputs.append(Output(body.splitlines(), kind == "expect", part["indent"], *part.span()))
    return blocks


def mistakes(page: str) -> list[str]:
    """What is wrong with a page, as far as that can be seen without running it."""
    found = []
    blocks = read_blocks(page)
    outputs = [output for block in blocks for output in block.outputs]
    understood = {output.start for output in outputs} | {block.exit_comment_start for block in blocks}
    for comment in re.finditer(r"^ *<!-- *(expect|exit)", page, re.MULTILINE):
        if comment.start() not in understood:
            found.append((comment.start(), f"this '{comment[1]}' comment is malformed or follows no command block"))
    for output in outputs:
        if output.is_hidden and any("-->" in pattern for pattern in output.patterns):
            found.append((output.start, "a pattern contains '-->', which ends the comment"))
        if output.sample is not None and (absent := missing(output.patterns, output.sample)):
            found.append((output.start, f"the sample does not contain: {absent}"))
    return [f"line {line_at(page, position)}: {what}" for position, what in sorted(found)]


def missing(patterns: list[str], printed: str) -> str | None:
    """The first pattern that was not printed after the ones before it."""
    for pattern, number in matches(patterns, printed.splitlines()):
        if number is None:
            return pattern
    return None


def matches(patterns: list[str], lines: list[str]) -> list[tuple[str, int | None]]:
    """Each pattern with the index of its line. `…` matches anything, and a space matches any run of spaces."""
    remaining = enumerate(lines)
    found = []
    for pattern in patterns:
        if pattern.strip(" …"):
            words = [r"\s+".join(map(re.escape, part.split())) for part in pattern.split("…")]
            expression = re.compile(r"\s*.*\s*".join(words))
            found.append((pattern, next((number for number, line in remaining if expression.search(line)), None)))
    return found


def awaits_sample(block: Block, text_before: str) -> bool:
    if not block.outputs:
        return False
    last = block.outputs[-1]
    return last.is_hidden and last.sample is None and not text_before[last.end :].strip()


def line_at(page: str, position: int) -> int:
    return page.count("\n", 0, position) + 1
