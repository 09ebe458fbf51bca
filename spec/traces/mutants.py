"""Tries the traces of each mutant until one is rejected, and prints the results as a Markdown table.

ENGINE.toml names the mutants of testing/mutants/catalogue that need not be rejected, each with a reason: in `[not_safety]`
those that break no safety rule of the protocol, and in `[missed]` the others. Every other mutant must be rejected.
"""

import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import cache
from itertools import islice

from checker import HERE, CheckerError, Outcome, validate

CATALOGUE = HERE.parent.parent / "testing/mutants/catalogue"
# The most traces of one mutant that are checked. Only a trace that differs from the correct engine's counts.
CHECKS_MAX = 12


@cache
def hash_of_correct(run):
    return hash(run.execute())


@dataclass
class Search:
    engine: str
    mutant: str
    # How the simulator finds the mutant, according to the catalogue.
    found_by: str
    why_missed: str | None
    # The first trace that is rejected, and the first run that the simulator's own checks end.
    rejection: Outcome | None = None
    failure: Outcome | None = None

    def run(self, runs):
        changed = (run for run in runs if hash(replace(run, mutant=self.mutant).execute()) != hash_of_correct(run))
        for run in islice(changed, CHECKS_MAX):
            try:
                outcome = validate(replace(run, mutant=self.mutant))
            except CheckerError as error:
                print(f"{self.mutant}, {run}: {error}", file=sys.stderr)
                continue
            if outcome.failure and not self.failure:
                self.failure = outcome
            if outcome.rejected:
                # A trace that is also rejected without the mutant shows nothing.
                if validate(replace(run, lines=outcome.rejected["line"])).rejected:
                    raise CheckerError(f"{run} is rejected without any mutant; correct that first")
                self.rejection = outcome
                break
        return self

    def row(self):
        traces, simulator = "no", "not yet" if self.rejection else "no"
        if outcome := self.rejection:
            traces = f"seed {outcome.run.seed}, line {outcome.rejected['line']}"
        if outcome := self.failure:
            simulator = f"seed {outcome.run.seed}, line {outcome.lines}"
        remark = self.rejection.reasons[0].split(":")[0].split(";")[0] if self.rejection else self.why_missed
        found_by = "random runs" if self.found_by == "seeds" else "a written test"
        return f"| {self.engine} | `{self.mutant}` | {traces} | {simulator} | {found_by} | {remark or 'NOT REJECTED'} |"


def searches_of(engine):
    """Returns a search for each safety mutant of the engine."""
    catalogue = [mutant for file in sorted(CATALOGUE.glob("*.toml")) for mutant in tomllib.loads(file.read_text())["mutant"]]
    keys = f"{engine}-rules", engine
    names = {mutant["name"]: mutant["found_by"][key] for mutant in catalogue for key in keys if key in mutant["found_by"]}
    listed = tomllib.loads((HERE / f"{engine}.toml").read_text())
    if unknown := (listed["not_safety"].keys() | listed["missed"].keys()) - set(names):
        sys.exit(f"{engine}.toml: the catalogue has no mutant {', '.join(sorted(unknown))} for this engine; remove it")
    safety = [name for name in names if name not in listed["not_safety"]]
    return [Search(engine, name, names[name], listed["missed"].get(name)) for name in safety]


def check(runs, options):
    """Returns whether each selected mutant is rejected or listed as missed. `runs` has the runs of each engine."""
    searches = [search for engine in runs for search in searches_of(engine)]
    if unknown := set(options.mutants) - {search.mutant for search in searches}:
        sys.exit(f"no safety mutant of these engines is named {', '.join(sorted(unknown))}; see {CATALOGUE}")
    searches = [search for search in searches if search.mutant in options.mutants or not options.mutants]
    print("| engine | mutant | rejected at | the simulator's checks in these runs | `make mutants` needs | reason |")
    print("| --- " * 6 + "|")
    with ThreadPoolExecutor(options.jobs) as pool:
        for search in pool.map(lambda search: search.run(runs[search.engine]), searches):
            print(search.row(), flush=True)
    print(f"\n{sum(bool(search.rejection) for search in searches)} of {len(searches)} mutants are rejected.")
    return all(search.rejection or search.why_missed for search in searches)
