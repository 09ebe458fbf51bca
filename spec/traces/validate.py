#!/usr/bin/env python3
"""Checks runs of the simulator against the engines' specifications; see README.md in this directory."""

import argparse
import json
import os
import re
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import mutants
from checker import HERE, LINES_MIN, OPTIONS, PROFILES, CheckerError, Run, translator_of, validate
from accepted import digest_of, run_unless_accepted
from check import JAR, checker_name, install_checker

ENGINES = ["raft", "paxos", "quepaxa"]
SPOILED_LINES = 300
TARGET = HERE.parent.parent / "target"


def seed_range(text):
    if not re.fullmatch(r"\d{1,19}(\.\.\d{1,19})?", text):
        raise argparse.ArgumentTypeError(f"{text} is not a seed or a range of seeds; write 7 or 100..200")
    first, _, end = text.partition("..")
    seeds = range(int(first), int(end) if end else int(first) + 1)
    if not seeds:
        raise argparse.ArgumentTypeError(f"{text} has no seed; END is excluded")
    return seeds


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", choices=ENGINES, action="append", help="may be repeated; by default all")
    parser.add_argument("--seeds", type=seed_range, default="1..4", metavar="FIRST[..END]", help="END is excluded")
    parser.add_argument("--profile", help="the simulator's profile; by default it depends on the seed")
    parser.add_argument("--with", dest="option", choices=sorted(set(OPTIONS)), help="by default it depends on the seed")
    parser.add_argument("--lines", type=int, help="end each run after this many lines; by default 6,000")
    parser.add_argument("--load", choices=["light", "full"], default="light", help="`full` is the seed's own load")
    parser.add_argument("--mutants", nargs="*", metavar="NAME", help="try the seeds on these mutants, or on all")
    parser.add_argument("--program", type=Path, help="a built `traces`; by default the one in target/debug")
    parser.add_argument("--keep", type=Path, metavar="DIRECTORY", help="keep the checker's files for the last seed")
    parser.add_argument("--if-changed", action="store_true", help="skip an engine whose traces were accepted before")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="runs at a time; by default one per core")
    options = parser.parse_args()
    if options.lines is not None and options.lines < LINES_MIN:
        parser.error(f"--lines is {options.lines}; it must be at least {LINES_MIN}")
    if options.jobs < 1:
        parser.error(f"--jobs is {options.jobs}; it must be at least 1")
    if options.keep and options.keep.is_file():
        parser.error(f"--keep is the file {options.keep}; name a directory")
    if mutant := os.environ.get("MUTANT"):
        parser.error(f"the variable MUTANT has no effect here; unset it, and pass `--mutants {mutant}`")
    if not options.program and options.mutants is not None:
        command = "cargo run --quiet --bin mutants -- --traces".split()
        options.program = Path(subprocess.run(command, cwd=HERE, check=True, stdout=subprocess.PIPE, text=True).stdout.strip())
    options.program = options.program or TARGET / "debug/traces"
    if not options.program.is_file() or not os.access(options.program, os.X_OK):
        parser.error(f"{options.program} is not an executable file; `make spec-traces` builds the program")
    return options


def runs_of(engine, options):
    profile = lambda seed: options.profile or PROFILES[seed % len(PROFILES)]
    option = lambda seed: options.option or OPTIONS[seed % len(OPTIONS)]
    lines = options.lines or translator_of(engine).LINES
    return [Run(options.program, engine, seed, profile(seed), lines, options.load, option(seed)) for seed in options.seeds]


def check_program(run):
    """Starts a short run, so that a wrong program or profile gives one error, and not one for each seed."""
    if '"Start"' not in replace(run, lines=LINES_MIN).execute():
        raise CheckerError(f"{run.program} prints no trace; pass the program `traces` as --program")


def describe_rejection(outcome):
    """Names the line and what differs, and draws the messages before it."""
    run, line = outcome.run, outcome.rejected
    page = TARGET / f"traces/{run.engine}-{run.profile}-{run.seed}.html"
    page.parent.mkdir(parents=True, exist_ok=True)
    replace(run, lines=line["line"]).execute(f"--page={page}")
    details = [*outcome.reasons, f"the line: {json.dumps(line)}", f"the diagram: {page.as_uri()}"]
    heading = f"REJECTED {run} at line {line['line']}, {line['kind']} of node {line['node']}"
    return "\n  ".join([heading, *(detail[:2000] for detail in details)])


def try_run(run, keep):
    """Returns the outcome if the trace is accepted, and the report on the run."""
    try:
        outcome = validate(run, keep)
    except CheckerError as error:
        return None, f"FAILED {run}: {error}"
    if outcome.rejected:
        return None, describe_rejection(outcome)
    if outcome.failure:
        return None, f"FAILED {run}: the simulator has ended the run after {outcome.lines:,} lines: {outcome.failure[:2000]}"
    return outcome, f"ok     {run}: {outcome.lines:,} lines, {outcome.actions.total():,} steps"


def check_spoiled(run):
    """Returns whether a trace is rejected at the line in which a node commits an entry that no node has."""
    spoiled = []

    def spoil(lines):
        spoiled.append(next(line for line in reversed(lines) if line["kind"] == "Output"))
        spoiled[0]["commit"] = spoiled[0]["state"]["commit"] = 1 + max(line.get("state", {}).get("last", 0) for line in lines)

    is_rejected = validate(replace(run, lines=SPOILED_LINES), edit=spoil).rejected is spoiled[0]
    print(f"ok     {run}: a spoiled copy is rejected" if is_rejected else f"FAILED {run}: a spoiled line is not rejected")
    return is_rejected


def check_engine(engine, options):
    """Returns whether all traces are accepted, and a spoiled trace is rejected."""
    install_checker()
    accepted, start = [], time.monotonic()
    keep = lambda run: options.keep if run.seed == options.seeds[-1] else None
    with ThreadPoolExecutor(options.jobs) as pool:
        for outcome, report in pool.map(lambda run: try_run(run, keep(run)), runs_of(engine, options)):
            accepted += [outcome] if outcome else []
            print(report, flush=True)
    is_spoiled_rejected = not accepted or check_spoiled(accepted[0].run)
    for name in "actions", "skipped":
        total = sum((getattr(outcome, name) for outcome in accepted), Counter())
        print(f"{engine}, {name}: {', '.join(f'{kind} {count:,}' for kind, count in sorted(total.items()))}")
    seconds = time.monotonic() - start
    print(f"{engine}: {len(accepted)} of {len(options.seeds)} traces accepted in {seconds:.0f} s by {checker_name()}")
    return len(accepted) == len(options.seeds) and is_spoiled_rejected


def check_engine_if_changed(engine, options):
    digest = digest_of(HERE, checker_name(), *(run.execute() for run in runs_of(engine, options)))
    return run_unless_accepted(f"traces of {engine}", digest, lambda: check_engine(engine, options))


def main():
    options = parse_options()
    engines = options.engine or ENGINES
    check_program(runs_of(engines[0], options)[0])
    if options.mutants is not None:
        install_checker()
        return 0 if mutants.check({engine: runs_of(engine, options) for engine in engines}, options) else 1
    check = check_engine_if_changed if options.if_changed and not JAR else check_engine
    return 0 if all([check(engine, options) for engine in engines]) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except CheckerError as error:
        sys.exit(str(error).strip())
