#!/usr/bin/env bash
# tla-checker 0.24.12.
# Expected: `..` binds more tightly than `\cap` ("Specifying Systems", table 6), so both invariants hold.
# Behaviour: without parentheses, the checker intersects the set with the lower bound, and stops with an error.
set -euo pipefail

seen='Grouped: Model checking complete. No errors found.
Plain: error: type mismatch: expected Set, got Int'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
cargo install --quiet --locked --debug --root . --version 0.24.12 --bin tla tla-checker
cat > Range.tla <<'END'
---- MODULE Range ----
EXTENDS Naturals
VARIABLE set
Init == set = {2, 5}
Next == set' = set
Grouped == (set \cap (1..3)) = {2}
Plain == (set \cap 1..3) = {2}
====
END

output=$(for invariant in Grouped Plain; do
    echo "INIT Init NEXT Next INVARIANT $invariant" > Range.cfg
    echo "$invariant: $(bin/tla Range.tla --config Range.cfg 2>&1 | grep -E '^(Model checking|error)')"
done)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
