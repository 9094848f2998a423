#!/usr/bin/env bash
# What `make test` runs: every check and every test, once. Any failure fails the gate.
#
# The tests run in three passes, each with one worker per core. `acceptance` starts real processes and
# has deadlines, so nothing of equal priority runs beside it. The static checks and `simulated` (pure code,
# and code in virtual time) use the time in which it waits: they do not care how slowly they run.
set -uo pipefail
cd "$(dirname "$0")/.."

bin=${1:-.venv/bin}
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
failed=()
cores=$(nproc)
simulated=(
  tests/simulated tests/test_architecture.py tests/raft/test_*.py tests/raft/{core,storage,transport}
  tests/registry/{compat,config,config_entries,filter,fsm,hcl,membership,snapshots,state}
  tests/connect/{discovery,intentions,proxycfg} tests/connect/proxy/policy
)
not_simulated=("${simulated[@]/#/--ignore=}")

run_tests() {
  local niceness=$1 workers=$2
  shift 2
  nice -n "$niceness" "$bin/pytest" -q -n "$workers" --dist loadfile --no-loadscope-reorder --durations 10 -rfEs "$@"
}

"$bin/ruff" format --check . && "$bin/ruff" check . || exit 1

tests/acceptance/get_peers.sh &
peers=$!
run_tests 0 "$cores" --timeout 120 -m "not acceptance" --ignore tests/acceptance "${not_simulated[@]}" |
  tee "$logs/unit" || failed+=(unit)
wait "$peers" # a failure is reported by the script, and the tests that need a peer are skipped

tests/registry/ui/lint.sh --install >/dev/null || failed+=(npm) # the browser tests need axe-core
{ nice -n 19 "$bin/lint-imports" && nice -n 19 "$bin/mypy" && nice -n 19 tests/registry/ui/lint.sh; } >"$logs/static" 2>&1 &
static=$!
run_tests 19 "$cores" --timeout 900 "${simulated[@]}" >"$logs/simulated" 2>&1 &
background=$!
run_tests 0 "$cores" --timeout 180 -m acceptance "${not_simulated[@]}" | tee "$logs/acceptance" || failed+=(acceptance)
wait "$background" || failed+=(simulated)
wait "$static" || failed+=(static)
cat "$logs/simulated" "$logs/static"

if ((${#failed[@]})); then
  echo "make test: FAILED: ${failed[*]}"
else
  tests/acceptance/get_peers.sh --summary
fi
# The closing lines of the passes; those of failed passes come last.
for pass in unit simulated acceptance; do
  [[ " ${failed[*]} " == *" $pass "* ]] || tail -n 1 "$logs/$pass"
done
for pass in "${failed[@]}"; do
  tail -n 1 "$logs/$pass"
done
((${#failed[@]} == 0))
