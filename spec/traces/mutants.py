"""Tries the traces of each mutant until one is rejected, and prints the results as a Markdown table.

ENGINE.toml names the mutants of testing/mutants/catalogue that need not be rejected, each with a reason: in `[not_safety]`
those that break no safety rule of the protocol, and in `[missed]` the others. Every other mutant must be rejected.
"""

import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from verdict import HERE, CheckerError, Verdict, validate

CATALOGUE = HERE.parent.parent / "testing/mutants/catalogue"


@dataclass
class Search:
    engine: str
    mutant: str
    why_missed: str | None
    seeds_tried: int = 0
    # The first trace that is rejected, and the first run that the simulator's own checks end.
    rejection: Verdict | None = None
    failure: Verdict | None = None

    def run(self, runs):
        for run in runs:
            self.seeds_tried += 1
            try:
                verdict = validate(replace(run, mutant=self.mutant))
            except CheckerError as error:
                print(f"{self.mutant}, {run}: {error}", file=sys.stderr)
                continue
            if verdict.failure and not self.failure:
                self.failure = verdict
            if verdict.rejected:
                # A trace that is also rejected without the mutant shows nothing.
                if validate(replace(run, lines=verdict.rejected["line"])).rejected:
                    raise CheckerError(f"{run} is rejected without any mutant; correct that first")
                self.rejection = verdict
                break
        return self

    def row(self):
        traces = simulator = "no"
        if verdict := self.rejection:
            traces = f"seed {verdict.run.seed}, line {verdict.rejected['line']}"
        if verdict := self.failure:
            simulator = f"seed {verdict.run.seed}, line {verdict.lines}"
        remark = self.rejection.reasons[0].split(":")[0].split(";")[0] if self.rejection else self.why_missed
        return f"| {self.engine} | `{self.mutant}` | {traces} | {simulator} | {remark or 'NOT REJECTED'} |"


def searches_of(engine):
    """Returns a search for each safety mutant of the engine."""
    catalogue = [mutant for file in sorted(CATALOGUE.glob("*.toml")) for mutant in tomllib.loads(file.read_text())["mutant"]]
    names = [mutant["name"] for mutant in catalogue if {engine, f"{engine}-rules"} & mutant["found_by"].keys()]
    listed = tomllib.loads((HERE / f"{engine}.toml").read_text())
    if unknown := (listed["not_safety"].keys() | listed["missed"].keys()) - set(names):
        sys.exit(f"{engine}.toml: the catalogue has no mutant {', '.join(sorted(unknown))} for this engine; remove it")
    return [Search(engine, name, listed["missed"].get(name)) for name in names if name not in listed["not_safety"]]


def check(runs, options):
    """Returns whether each selected mutant is rejected or listed as missed. `runs` has the runs of each engine."""
    searches = [search for engine in runs for search in searches_of(engine)]
    if unknown := set(options.mutants) - {search.mutant for search in searches}:
        sys.exit(f"no safety mutant of these engines is named {', '.join(sorted(unknown))}; see {CATALOGUE}")
    searches = [search for search in searches if search.mutant in options.mutants or not options.mutants]
    print("| engine | mutant | rejected at | the simulator's checks, in the same runs | reason |\n" + "| --- " * 5 + "|")
    with ThreadPoolExecutor(options.jobs) as pool:
        for search in pool.map(lambda search: search.run(runs[search.engine]), searches):
            print(search.row(), flush=True)
    print(f"\n{sum(bool(search.rejection) for search in searches)} of {len(searches)} mutants are rejected.")
    return all(search.rejection or search.why_missed for search in searches)
