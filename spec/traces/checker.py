"""Runs one seed, translates its trace, and asks the model checker whether it accepts it."""

import importlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from direct_acks import protocol_lines
from regions import Regions
from translator import NoAction, tla

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
from check import CHECKER, WARNING, TlaChecker

# Seeds take these profiles in turn.
PROFILES = ["members", "swarm", "partition", "quorum", "disk", "members", "lease", "swarm", "stall", "clock"]
# Seeds also take these options in turn. Seven is prime to the periods of the profiles and of the loads.
OPTIONS = ["none", "direct-acks", "local-reads", "none", "direct-acks", "local-reads", "none"]
# The program `traces` refuses a shorter run; see LINES_MIN there.
LINES_MIN = 50
# A trace is one long path. TLC has checked it before its optimising compiler would pay off.
FLAGS = ["--max-depth", "5000000"] if CHECKER is TlaChecker else ["-workers", "1", "-fpmem", "0.05", "-checkpoint", "0"]
# TLC unpacks its standard modules into the temporary directory, so concurrent runs must not share it.
JAVA_OPTIONS = "-XX:TieredStopAtLevel=1 -Xss64m -Djava.io.tmpdir=."


class CheckerError(Exception):
    """The checker has stopped without accepting or rejecting the trace."""


@dataclass(frozen=True)
class Run:
    """The arguments of the program `traces`."""

    program: Path
    engine: str
    seed: int
    profile: str
    lines: int
    load: str = "light"
    option: str = "none"
    mutant: str | None = None

    def __str__(self):
        return f"{self.engine}, seed {self.seed} ({self.profile}{'' if self.option == 'none' else ', ' + self.option})"

    def execute(self, *more):
        """Returns the lines of the trace, as text."""
        arguments = [f"--{name}={getattr(self, name)}" for name in ("engine", "seed", "profile", "load")]
        arguments.append(f"--lines={max(self.lines, LINES_MIN)}")
        arguments += [] if self.option == "none" else [f"--with={self.option}"]
        environment = {**os.environ, "MUTANT": self.mutant or ""}
        process = subprocess.run([self.program, *arguments, *more], env=environment, capture_output=True, text=True)
        if process.returncode:
            raise CheckerError(f"{self.program.name} has failed with status {process.returncode}: {process.stderr}")
        return process.stdout


@dataclass
class Outcome:
    run: Run
    # The number of lines of the trace, and the failure with which the simulator's own checks have ended it.
    lines: int
    failure: str | None
    actions: Counter
    skipped: Counter
    # The line that is rejected, and why.
    rejected: dict | None = None
    reasons: list = field(default_factory=list)


def translator_of(engine):
    return importlib.import_module(engine).TRANSLATOR


def validate(run, keep=None, edit=lambda lines: None):
    """Returns the outcome of a run, after `edit` has changed its lines. The checker's files stay in `keep`, if given."""
    start, *lines, end = map(json.loads, run.execute().splitlines())
    edit(lines)
    of_protocol = protocol_lines(lines)
    outcome = Outcome(run, len(of_protocol), end["failure"], Counter(), Counter())
    for translator, its_lines in (translator_of(run.engine)(start), of_protocol), (Regions(start), lines):
        rejection = try_translator(translator, its_lines, keep)
        outcome.actions.update(step["action"] for _, step in translator.steps)
        outcome.skipped.update(translator.skipped)
        if rejection:
            outcome.rejected, outcome.reasons = rejection
            break
    return outcome


def try_translator(translator, lines, keep):
    """Returns the line that is rejected and the reasons, or None."""
    untranslated = None
    try:
        translator.translate(lines)
    except NoAction as error:
        untranslated = translator.line, [f"no action describes this: {error}"]
    if not translator.steps:
        return untranslated
    with tempfile.TemporaryDirectory(prefix="trace-") as name:
        output = check(translator, Path(name))
        if keep:
            shutil.copytree(name, keep / translator.MODULE, dirs_exist_ok=True)
    return find_rejection(output, translator.steps) or untranslated


def check(translator, directory):
    """Returns the checker's output."""
    for file in *HERE.glob("*.tla"), *HERE.parent.glob("*.tla"):
        shutil.copy(file, directory)
    names = {}
    steps = "".join(f"{tla(step, names)},\n" for _, step in translator.steps) + tla({"action": "End"})
    records = "".join(f"{name} == {definition}\n" for name, definition in names.values())
    (directory / "Steps.tla").write_text(f"---- MODULE Steps ----\nEXTENDS Integers, TLC\n{records}Steps == <<\n{steps}>>\n====\n")
    constants = "".join(f"    {name} = {tla(value)}\n" for name, value in translator.constants().items())
    (directory / "Trace.cfg").write_text(f"INIT TraceInit\nNEXT TraceNext\nVIEW TraceView\nCONSTANTS\n{constants}")
    command = [*CHECKER.command, *FLAGS, CHECKER.config, "Trace.cfg", f"{translator.MODULE}.tla"]
    environment = {**os.environ, "JDK_JAVA_OPTIONS": JAVA_OPTIONS}
    with open(directory / "output", "w") as output:
        subprocess.run(command, cwd=directory, env=environment, stdout=output, stderr=output)
    return (directory / "output").read_text()


def find_rejection(output, steps):
    """Returns the line of the first step that has not passed and the reasons, or None if all steps have passed."""
    passed = max(map(int, re.findall(r'<< ?"passed", (\d+) ?>>', output)), default=0)
    if not re.search(CHECKER.complete, output, re.M) or re.search(WARNING, output, re.M | re.I):
        error = re.sub(r'.*"passed", \d+.*\n', "", output[max(output.lower().find("error"), 0) :])
        place = f" at line {steps[passed][0]['line']}, {tla(steps[passed][1])[:500]}" if passed < len(steps) else ""
        raise CheckerError(f"the checker has stopped{place}:\n{error[:2000]}")
    if passed == len(steps):
        return None
    line, step = steps[passed]
    # TLC breaks a long value into indented lines.
    printed = re.sub(r"\n +", " ", output)
    found = re.findall(rf'<< ?"(differs|fails)", {passed + 1}, "(.*?)", (.*?) ?>>$', printed, re.M)
    reasons = [
        f"`{what}` differs; specification and engine: {values}" if kind == "differs" else f"{what}: {values}"
        for kind, what, values in dict.fromkeys(found)
    ]
    return line, reasons or [f"the action is not enabled: {tla(step)}"]
