"""Prints each result, and the summary of a run."""

import re

from jobs import NOT_TESTS, Result

SLOWEST = 20
REPEATED_LINES = 40


def print_result(result: Result) -> None:
    verdict = "ok" if result.passed else "FAILED"
    print(f"{verdict:6} {result.seconds:6.1f} s {result.cpu_seconds:6.1f} s CPU  {result.job.name}", flush=True)
    if not result.passed:
        print(result.output, flush=True)


def print_summary(results: list[Result], seconds: float) -> None:
    print_slowest([result for result in results if result.job.is_test()])
    print_steps(results, seconds)
    for result in results:
        if not result.passed:
            print_failure(result)
    print_counts(results)


def print_failure(result: Result) -> None:
    """Repeats the messages of failed Rust tests and the failed checks of scripts, or else the end of the output."""
    panics = re.findall(r"^thread '.* panicked at (?:.*\n){1,6}", result.output, re.MULTILINE)
    checks = re.findall(r"^FAIL .*\n(?: .*\n)*", result.output, re.MULTILINE)
    print(f"\n== FAILED: {result.job.name}")
    for line in ("".join(panics + checks) or result.output).splitlines()[-REPEATED_LINES:]:
        print(line[:500])


def print_slowest(tests: list[Result]) -> None:
    if tests:
        print("\n  wall s   CPU s  slowest tests")
    for result in sorted(tests, key=lambda result: result.seconds, reverse=True)[:SLOWEST]:
        print(f"{result.seconds:8.0f}{result.cpu_seconds:8.0f}  {result.job.name}")


def print_steps(results: list[Result], seconds: float) -> None:
    print("\n  wall s   CPU s  step (sums over its jobs, which overlap)")
    for step in dict.fromkeys(result.job.step for result in results):
        own = [result for result in results if result.job.step == step]
        print(f"{sum(r.seconds for r in own):8.0f}{sum(r.cpu_seconds for r in own):8.0f}  {step}")
    print(f"{seconds:8.0f}{sum(r.cpu_seconds for r in results):8.0f}  the whole run")


def print_counts(results: list[Result]) -> None:
    """A job that does not count its tests as Cargo does is one test."""
    passed = failed = skipped = 0
    print()
    for result in results:
        counts = re.findall(r"^test result: .* (\d+) passed; (\d+) failed", result.output, re.MULTILINE)
        if counts:
            passed += sum(int(count) for count, _ in counts)
        elif result.passed and result.job.step not in NOT_TESTS:
            passed += 1
        if not result.passed:
            failed += max(1, sum(int(count) for _, count in counts))
        for line in re.findall(r"^(?:test \S+ \.\.\. )?(skipped: .*)", result.output, re.MULTILINE):
            skipped += 1
            print(line)
    print(f"tests: {passed} passed, {failed} failed, {skipped} skipped")
