"""Runs the stories of this folder, each in an account and a folder of its own: see tools/rds."""

import argparse
import signal
import sys
import time
import traceback
from pathlib import Path

import failovers
import moto_verbs
import routine
import verbs
from stage import CHECKOUT, Stage


def passes(story, binary):
    began = time.monotonic()
    try:
        with Stage(binary) as stage:
            story(stage)
    except Exception:
        traceback.print_exc()
        print(f"FAILED {story.__name__}", flush=True)
        return False
    print(f"ok     {story.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
    return True


def main():
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("names", nargs="*")
    options.add_argument("--binary", type=Path, default=CHECKOUT / "target/debug/tanist")
    options.add_argument("--soak", action="store_true", help="the long stories instead of the others")
    options.add_argument("--names", dest="only_names", action="store_true", help="print their names instead")
    args = options.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    usual = verbs.STORIES + moto_verbs.STORIES + failovers.STORIES + routine.STORIES
    long = failovers.LONG_STORIES + routine.LONG_STORIES
    stories = long if args.soak else usual
    if args.names:
        stories = [story for name in args.names for story in usual + long if name in story.__name__]
    if args.only_names:
        return print(*(story.__name__ for story in stories), sep="\n")
    passed = sum(passes(story, args.binary.resolve()) for story in stories)
    is_good = 0 < passed == len(stories)
    print(f"test result: {'ok' if is_good else 'FAILED'}. {passed} passed; {len(stories) - passed} failed; 0 ignored")
    sys.exit(not is_good)


main()
