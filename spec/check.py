#!/usr/bin/env python3
"""Checks the models of the TLA+ specifications, and their planted bugs; see README.md in this directory."""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
import zipfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from accepted import digest_of, run_unless_accepted

HERE = Path(__file__).resolve().parent
MODELS = HERE / "models"
VERSION = "0.24.12"
TOOLS = HERE.parent / f"target/tools/tla-checker-{VERSION}"
JAR = os.environ.get("TLA2TOOLS")
# Any warning but the advice on TLC's garbage collector, and on further invariants that tla-checker could check.
WARNING = r"^ *warning\b(?!: Please run the Java VM|: these definitions look like boolean predicates).*"


class TlaChecker:
    """The command of tla-checker, and patterns for its output."""

    # The default limits are a million states and a depth of 100, and by default `Nat` ends at 100.
    command = [TOOLS / "bin/tla", *"--allow-deadlock --symbolic-integers --max-states 5000000 --max-depth 1000".split()]
    config = "--config"
    # The statistics have no counts per action, but the edges of the state graph carry the actions' names. An
    # edge is named after the outermost definition in its disjunct of the model's next-state relation. So `Next` itself
    # and `MCNext == \/ Bound /\ A(n) \/ ...` show that A is taken, but `MCNext == Bound /\ Next` shows only MCNext.
    graph = ["--export-dot", "graph.dot"]
    complete = r"^Model checking complete\. No errors found\."
    violated = r"^(?:Invariant \d+ \((\w+)\) violated!|(?:Action p|P)roperty (\w+) is violated)"
    states = r"^  (?:Reachable states|States explored): (\d+)"
    # Progress reports, and in a counter-example the variables that a step leaves unchanged and the former values.
    noise = r"^  (Progress: |\d+ states explored).*\n|(?<=\n)  \w+ += .*(?<! \*)\n(?![\s\S]*^State 1 of)|  \(was: .*"


class Tlc:
    """The command of TLC, and patterns for its output."""

    command = ["java", "-XX:+UseSerialGC", "-Xmx2g", "-cp", JAR and Path(JAR).resolve(), "tlc2.TLC", "-deadlock"]
    config = "-config"
    graph = []
    complete = r"^Model checking completed\. No error has been found\."
    violated = r"^Error: (?:Invariant|Action property|Property) (.+?) is violated"
    states = r"^\d+ states generated, (\d+) distinct states found"
    noise = r"^(Progress|Parsing file|Semantic processing).*\n"


CHECKER = Tlc if JAR else TlaChecker


class Failure(Exception):
    pass


@dataclass
class Check:
    """One run of the checker, for a `[[model]]` or a `[[bug]]` of a specification's TOML file."""

    spec: str
    kind: str
    entry: dict
    output: str = ""
    states: int = 0
    taken: set = field(default_factory=set)

    @property
    def config(self):
        return f"{self.spec}-{self.entry['name' if self.kind == 'model' else 'model']}.cfg"

    def run(self):
        """Returns whether the check has passed, and its line of the report."""
        start = time.monotonic()
        with tempfile.TemporaryDirectory(prefix="spec-") as name:
            for file in *HERE.glob("*.tla"), *MODELS.iterdir():
                shutil.copy(file, name)
            try:
                passed, remark = True, (self.check_model if self.kind == "model" else self.check_bug)(Path(name))
            except Failure as failure:
                passed, remark = False, str(failure)
        cost = f"{self.states:>9,} states {time.monotonic() - start:>4.0f} s"
        return passed, f"{self.kind:<6}{self.entry['name']:<32}{cost}  {remark}"

    def explore(self, directory, flags):
        """Returns the name of the violated property, or None after a complete search."""
        command = [*CHECKER.command, *flags, CHECKER.config, self.config, f"MC{self.spec}.tla"]
        process = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.output = process.stdout
        if states := re.search(CHECKER.states, self.output, re.M):
            self.states = int(states[1])
        # tla-checker ignores what it does not support, such as an ACTION_CONSTRAINT, with a warning and status 0.
        if warning := re.search(WARNING, self.output, re.M | re.I):
            raise Failure(warning[0].strip())
        violated = re.search(CHECKER.violated, self.output, re.M)
        complete = process.returncode == 0 and re.search(CHECKER.complete, self.output, re.M)
        if not complete and not violated:
            raise Failure("the checker stopped at an error or a limit")
        return violated and violated[violated.lastindex]

    def check_model(self, directory):
        if violated := self.explore(directory, CHECKER.graph):
            raise Failure(f"{violated} is violated")
        self.output = ""
        if CHECKER.graph:
            with open(directory / "graph.dot") as graph:
                edges = (re.match(r'  s\d+ -> s\d+ \[label="(.*?)"', line) for line in graph)
                self.taken = {action for edge in edges if edge for action in edge[1].split(", ")}
        # With symmetry, the two checkers may count differently.
        comparable = CHECKER is TlaChecker or "SYMMETRY" not in (directory / self.config).read_text()
        if comparable and self.states != self.entry["states"]:
            raise Failure(f"{self.spec}.toml expects {self.entry['states']:,} states")
        return ""

    def check_bug(self, directory):
        module = directory / f"{self.entry.get('module', self.spec)}.tla"
        text = module.read_text()
        if (count := text.count(self.entry["from"])) != 1:
            raise Failure(f"the text `from` occurs {count} times in {module.name}; it must occur once")
        module.write_text(text.replace(self.entry["from"], self.entry["to"]))
        if violated := self.explore(directory, []):
            return f"violates {violated}"
        self.output = ""
        raise Failure(f"the model {self.entry['model']} does not find the bug")


def actions_of(spec):
    """Returns the definitions that the specification's `Next` mentions and that refer to the next state."""
    text = re.sub(r"\(\*.*?\*\)|\\\*[^\n]*", "", (HERE / f"{spec}.tla").read_text(), flags=re.S)
    parts = re.split(r"^(\w+)(?:\([^=]*\))? *==", text, flags=re.M)
    actions, mentions = set(), {}
    for name, body in zip(parts[1::2], parts[2::2]):
        mentions[name] = set(re.findall(r"\w+", body))
        if "'" in body or mentions[name] & {"UNCHANGED", *actions}:
            actions.add(name)
    return mentions["Next"] & actions


def check_lists(spec, catalogue, checks):
    """Compares the TOML file with the cfg files, `Next` and the actions taken. Returns the same as `Check.run`."""
    listed, actions = set(catalogue["actions"]), actions_of(spec)
    models = {model["name"] for model in catalogue["model"]}
    configs = {file.stem.removeprefix(f"{spec}-") for file in MODELS.glob(f"{spec}-*.cfg")}
    problems = {
        "not listed as a model": (configs | {bug["model"] for bug in catalogue.get("bug", [])}) - models,
        "not listed as an action": actions - listed,
        "not an action of Next": listed - actions,
    }
    runs = [check for check in checks if check.spec == spec and check.kind == "model"]
    if not CHECKER.graph or len(runs) < len(models):
        remark = "whether each is taken is checked only when tla-checker runs all models"
    else:
        remark = "each is taken"
        problems["taken in no model"] = listed.difference(*(check.taken for check in runs))
    failure = "; ".join(f"{problem}: {', '.join(sorted(names))}" for problem, names in problems.items() if names)
    return not failure, f"{len(listed)} actions; {failure or remark}"


def parse_options():
    specs = sorted(file.stem for file in MODELS.glob("*.toml"))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("specs", nargs="*", default=specs, metavar="SPEC", help="the specifications; by default all")
    parser.add_argument("--model", action="append", default=[], help="run only this model; may be repeated")
    parser.add_argument("--bug", action="append", default=[], help="run only this bug, and print its counter-example")
    parser.add_argument("--quick", action="store_true", help="run only the models and bugs that are marked as quick")
    parser.add_argument("--if-changed", action="store_true", help="skip the checks if they have passed with these inputs")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="checks at a time; by default one per core")
    options = parser.parse_args()
    if unknown := set(options.specs) - set(specs):
        parser.error(f"there is no specification {', '.join(sorted(unknown))}; choose from {' '.join(specs)}")
    options.catalogues = {spec: tomllib.loads((MODELS / f"{spec}.toml").read_text()) for spec in options.specs}
    named = {(kind, name) for kind in ("model", "bug") for name in getattr(options, kind)}
    options.checks = [
        Check(spec, kind, entry)
        for spec, catalogue in options.catalogues.items()
        for kind in ("model", "bug")
        for entry in catalogue.get(kind, [])
        if ((kind, entry["name"]) in named if named else entry.get("quick") or not options.quick)
    ]
    for kind, name in named - {(check.kind, check.entry["name"]) for check in options.checks}:
        parser.error(f"there is no {kind} {name}")
    if not options.checks:
        parser.error("no model or bug is selected")
    return options


def checker_name():
    return "TLC" if JAR else f"tla-checker {VERSION}"


def install_checker():
    if JAR and not zipfile.is_zipfile(JAR):
        sys.exit(f"TLA2TOOLS is {JAR}, which is not a jar file; set it to the path of tla2tools.jar, or unset it")
    if JAR and not shutil.which("java"):
        sys.exit("TLC needs `java`, which is not in PATH; install Java, or unset TLA2TOOLS to use tla-checker")
    if CHECKER is Tlc or CHECKER.command[0].exists():
        return
    print(f"installing tla-checker {VERSION} in {TOOLS}; this takes minutes, once", flush=True)
    command = ["cargo", "install", "--quiet", "--locked", "--root", TOOLS, "--version", VERSION, "--bin", "tla"]
    # Its dependencies serve the terminal interface and a server. Optimising them would take most of the time.
    settings = ['profile.release.lto="off"', 'profile.release.package."*".opt-level=0']
    subprocess.run([*command, *(f"--config={setting}" for setting in settings), "tla-checker"], check=True)


def run_checks(options):
    install_checker()
    start, results = time.monotonic(), []

    def report(spec, passed, line):
        results.append(passed)
        print(f"{'ok' if passed else 'FAILED':<7}{spec:<11} {line}".rstrip(), flush=True)

    with ThreadPoolExecutor(options.jobs) as pool:
        for check, (passed, line) in zip(options.checks, pool.map(Check.run, options.checks)):
            report(check.spec, passed, line)
            if check.output and (options.bug or not passed):
                print(re.sub(CHECKER.noise, "", check.output, flags=re.M), flush=True)
    if not options.model and not options.bug:
        for spec, catalogue in options.catalogues.items():
            report(spec, *check_lists(spec, catalogue, options.checks))
    print(f"{sum(results)} of {len(results)} checks passed in {time.monotonic() - start:.0f} s with {checker_name()}")
    return all(results)


def main():
    options = parse_options()
    # The digests do not cover the version of TLC.
    if not options.if_changed or JAR:
        return 0 if run_checks(options) else 1
    digest = digest_of(MODELS, checker_name(), options.specs, options.model, options.bug, options.quick)
    return 0 if run_unless_accepted("models", digest, lambda: run_checks(options)) else 1


if __name__ == "__main__":
    sys.exit(main())
