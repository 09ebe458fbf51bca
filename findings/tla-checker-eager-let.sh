#!/usr/bin/env bash
# tla-checker 0.24.12.
# Expected: `LET d == e IN body` means `body` with `e` in place of `d`, so both invariants hold. TLC 2.15 accepts both.
# Behaviour: the checker evaluates `e` although the branch that uses `d` is not taken, and stops with an error.
set -euo pipefail

seen='Inline: Model checking complete. No errors found.
WithLet: error: CHOOSE found no satisfying value'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
cargo install --quiet --locked --debug --root . --version 0.24.12 --bin tla tla-checker
cat > Lazy.tla <<'END'
---- MODULE Lazy ----
VARIABLE set
Init == set = {}
Next == set' = {1}
Inline == IF set = {} THEN TRUE ELSE (CHOOSE x \in set : TRUE) = 1
WithLet == LET member == CHOOSE x \in set : TRUE IN IF set = {} THEN TRUE ELSE member = 1
====
END

output=$(for invariant in Inline WithLet; do
    echo "INIT Init NEXT Next INVARIANT $invariant" > Lazy.cfg
    echo "$invariant: $(bin/tla Lazy.tla --config Lazy.cfg 2>&1 | grep -E '^(Model checking|error)')"
done)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
