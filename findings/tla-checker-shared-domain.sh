#!/usr/bin/env bash
# tla-checker 0.24.12.
# Expected: in `{e : a, b \in S}` both names range over S, as they do after a quantifier. The set equals the long form.
# Behaviour: the checker parses the long form and the quantifier, but reports a syntax error for the short form.
set -euo pipefail

seen='long: accepted
quantifier: accepted
short: syntax error'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
cargo install --quiet --locked --debug --root . --version 0.24.12 --bin tla tla-checker
echo 'INIT Init NEXT Next INVARIANT Holds' > Pairs.cfg

check() {
    printf '%s\n' '---- MODULE Pairs ----' 'VARIABLE x' 'Init == x = {1, 2}' 'Next == UNCHANGED x' "Holds == $2" '====' > Pairs.tla
    report=$(bin/tla Pairs.tla --config Pairs.cfg 2>&1) || true
    case $report in
    *'No errors found'*) echo "$1: accepted" ;;
    *expected*) echo "$1: syntax error" ;;
    *) echo "$1: $report" ;;
    esac
}

output=$(
    check long '{{a, b} : a \in x, b \in x} = {{1}, {2}, {1, 2}}'
    check quantifier '\A a, b \in x : {a, b} \subseteq x'
    check short '{{a, b} : a, b \in x} = {{1}, {2}, {1, 2}}'
)
echo "$output"
[ "$output" = "$seen" ] || { echo "the behaviour has changed" >&2; exit 1; }
