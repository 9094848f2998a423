#!/usr/bin/env bash
# What `make test` and `make test-long` run. support/passes.py puts each test into one pass.
#
#   gate.sh BIN test
#   gate.sh BIN test-long GROUP    all, consul, envoy, browser, or core for what needs none of the three
set -uo pipefail
cd "$(dirname "$0")/.."

bin=$1 target=$2 group=${3:-all}
case $group in
all) selected="" ;;
core) selected="not (needs_consul or needs_envoy or needs_browser)" ;;
consul | envoy | browser) selected=needs_$group ;;
*) echo "GROUP must be all, core, consul, envoy or browser" >&2 && exit 2 ;;
esac
logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
cores=$(nproc)

# check NAME COMMAND...: run the command, and note the name if it fails.
check() {
  "${@:2}" || echo "$1" >>"$logs/failed"
}

plan() {
  "$bin/pytest" -qq --collect-only -m "$selected" --write-plan="$logs/plan" "$@" >"$logs/collection" 2>&1 && return
  tee "$logs/collection.log" <"$logs/collection"
  echo collection >>"$logs/failed"
}

run_pass() {
  local name=$1 workers=$2 timeout=$3 niceness=${4:-0}
  [[ -e $logs/plan/$name ]] || return 0 # the group has no test in this pass
  check "$name" nice -n "$niceness" "$bin/pytest" -q -rfEs --pass="$name" --plan="$logs/plan" -m "$selected" \
    -n "$workers" --dist loadfile --no-loadscope-reorder --timeout "$timeout" --cpu-times=20 2>&1 | tee "$logs/$name.log"
}

run_quick() {
  check format "$bin/ruff" format --check .
  check lint "$bin/ruff" check .
  { check imports "$bin/lint-imports" && check types "$bin/mypy"; } >"$logs/static" 2>&1 &
  plan --pass=quick
  run_pass quick "$cores" 120
  wait
  cat "$logs/static"
}

run_long() {
  # A program that cannot be had is reported by the tests that need it.
  tests/acceptance/get_peers.sh
  if command -v npm >/dev/null; then tests/registry/ui/lint.sh --install; fi
  plan
  # Tests in real time wait for much of it. Simulations have no deadlines, and use what is left.
  run_pass simulated "$cores" 1800 19 >"$logs/background" &
  run_pass real-time $((cores * 2 + 1)) 400
  run_pass alone 0 600
  wait
  cat "$logs/background"
}

summarize() {
  printf '\nSummary of make %s\n' "$target"
  for log in "$logs"/*.log; do
    echo "$(basename "$log" .log): $(tail -n 1 "$log")"
  done
  # pytest's "SKIPPED [count] place: reason", summed by reason
  sed -nE 's/^SKIPPED \[([0-9]+)\] [^ ]+ /\1\t/p' "$logs"/*.log |
    awk -F'\t' '{ count[$2] += $1 } END { for (why in count) printf "%6d skipped: %s\n", count[why], why }' | sort -rn
  grep -hE '^(FAILED|ERROR) tests/' "$logs"/*.log
  if [[ -e $logs/failed ]]; then
    echo "make $target: FAILED after $SECONDS s: $(paste -sd ' ' "$logs/failed")"
    return 1
  fi
  echo "make $target: passed in $SECONDS s"
}

SECONDS=0
if [[ $target == test ]]; then run_quick; else run_long; fi
summarize
