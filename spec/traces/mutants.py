"""Tries the traces of each mutant until one is rejected, and prints the results as a Markdown table.

ENGINE.toml names the mutants of testing/mutants/catalogue that need not be rejected, each with a reason: in `[not_safety]`
those that break no safety rule of the protocol, and in `[missed]` the others. Every other mutant must be rejected.
regions.toml has a further `[not_safety]` for all engines, and in `[option]` the mutants that run with an option.
"""

import json
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import cache

from checker import HERE, CheckerError, Outcome, validate

CATALOGUE = HERE.parent.parent / "testing/mutants/catalogue"
# The checker sees a trace only if it differs from the correct engine's, and only this many lines after the first difference.
LINES_AFTER_DIFFERENCE = 1500
# A mutant that is listed as missed gets fewer seeds, because it would otherwise take most of the time.
MISSED_SEEDS_MAX = 10


@cache
def correct_hashes(run):
    return [hash(line) for line in run.execute().splitlines()]


@dataclass
class Search:
    engine: str
    mutant: str
    # How `make mutants` finds the mutant, according to the catalogue.
    found_by: str
    why_missed: str | None
    option: str
    rejection: Outcome | None = None
    # The seed and the line at which the simulator's own checks have first ended a run.
    failure: tuple | None = None

    def run(self, runs):
        for run in runs[: MISSED_SEEDS_MAX if self.why_missed else None]:
            run = replace(run, option=self.option)
            try:
                outcome = self.try_run(run)
            except CheckerError as error:
                print(f"{self.mutant}, {run}: {error}", file=sys.stderr)
                continue
            if outcome and outcome.rejected:
                # A trace that is also rejected without the mutant shows nothing.
                if validate(replace(run, lines=outcome.rejected["line"])).rejected:
                    raise CheckerError(f"{run} is rejected without any mutant; correct that first")
                self.rejection = outcome
                break
        return self

    def try_run(self, run):
        """Returns the outcome with the mutant, or None if the mutant changes no line."""
        mutated = replace(run, mutant=self.mutant)
        lines = mutated.execute().splitlines()
        pairs = enumerate(zip(map(hash, lines), correct_hashes(run)))
        first = next((number for number, (line, correct) in pairs if line != correct), None)
        if first is None:
            return None
        # The lines outside the protocol share their numbers, and the end has no number.
        number_at = lambda place: json.loads(lines[min(place, len(lines) - 2)]).get("line", 0)
        if json.loads(lines[-1])["failure"] and not self.failure:
            self.failure = run.seed, number_at(len(lines))
        return validate(replace(mutated, lines=min(run.lines, number_at(first) + LINES_AFTER_DIFFERENCE)))

    def row(self):
        place = "seed {}, line {}".format
        traces, simulator, remark = "no", "no", self.why_missed or "NOT REJECTED"
        if outcome := self.rejection:
            traces, simulator = place(outcome.run.seed, outcome.rejected["line"]), "not yet"
            remark = outcome.reasons[0].split(":")[0].split(";")[0]
        simulator = place(*self.failure) if self.failure else simulator
        found_by = "random runs" if self.found_by in ("seeds", "service-seeds") else "a written test"
        return f"| {self.engine} | `{self.mutant}` | {traces} | {simulator} | {found_by} | {remark} |"


def searches_of(engine):
    """Returns a search for each safety mutant of the engine."""
    catalogue = [mutant for file in sorted(CATALOGUE.glob("*.toml")) for mutant in tomllib.loads(file.read_text())["mutant"]]
    keys = f"{engine}-rules", engine
    names = {mutant["name"]: mutant["found_by"][key] for mutant in catalogue for key in keys if key in mutant["found_by"]}
    listed = tomllib.loads((HERE / f"{engine}.toml").read_text())
    if unknown := (listed["not_safety"].keys() | listed["missed"].keys()) - set(names):
        sys.exit(f"{engine}.toml: the catalogue has no mutant {', '.join(sorted(unknown))} for this engine; remove it")
    regions = tomllib.loads((HERE / "regions.toml").read_text())
    safety = [name for name in names if name not in listed["not_safety"] | regions["not_safety"]]
    return [Search(engine, it, names[it], listed["missed"].get(it), regions["option"].get(it, "none")) for it in safety]


def check(runs, options):
    """Returns whether each selected mutant is rejected or listed as missed. `runs` has the runs of each engine."""
    searches = [search for engine in runs for search in searches_of(engine)]
    if unknown := set(options.mutants) - {search.mutant for search in searches}:
        sys.exit(f"no safety mutant of these engines is named {', '.join(sorted(unknown))}; see {CATALOGUE}")
    searches = [search for search in searches if search.mutant in options.mutants or not options.mutants]
    print("| engine | mutant | trace rejected | simulator's checks fail | `make mutants` finds it by | reason |")
    print("| --- " * 6 + "|")
    with ThreadPoolExecutor(options.jobs) as pool:
        for search in pool.map(lambda search: search.run(runs[search.engine]), searches):
            print(search.row(), flush=True)
    print(f"\n{sum(bool(search.rejection) for search in searches)} of {len(searches)} mutants are rejected.")
    return all(search.rejection or search.why_missed for search in searches)
