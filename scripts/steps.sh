# shellcheck shell=bash
# Sourced by the scripts that run timed steps.

# `step NAME` starts a step, and prints how long the previous step took. `summary` repeats the times.
times=()
step() {
  if [ -n "${current:-}" ]; then
    times+=("$(printf '%5d s  %s' $((SECONDS - began)) "$current")")
    printf '== %s\n' "${times[-1]}"
  fi
  current=$* began=$SECONDS
  [ -z "$current" ] || printf '\n== %s\n' "$current"
}
run() { printf '+ %s\n' "$*"; "$@"; }
# `check` is like `run`, but leaves a failure for `summary` to report, so that one run shows all failures.
failures=() logs=()
check() {
  local log
  log=$(mktemp)
  if run "$@" > >(tee "$log") 2>&1; then
    rm "$log"
  else
    failures+=("$current: $*") logs+=("$log")
  fi
}
# Prints the lines of a log that show which tests failed and why, or else its last lines.
causes() {
  { grep -a -A2 --no-group-separator 'panicked at' "$1" | head -12 || true; } | grep . ||
    tail -5 "$1"
  grep -aE '^test .* FAILED$|^ +(FAIL|TIMEOUT|SIG[A-Z]+) \[|^timeout: ' "$1" | sort -u | head -10 || true
}
fail() { printf '%s: %s\n' "$0" "$*" >&2; exit 1; }

summary() {
  step ""
  printf '\n'
  printf '%s\n' "${times[@]}" "$(printf '%5d s  total' "$SECONDS")"
  # User and system CPU time of the shell, then of its children. On two cores, a run takes at least half their sum.
  builtin times
  # The causes come last, because often only the end of a log is kept.
  for i in "${!failures[@]}"; do
    printf '\nFAILED %s\n' "${failures[i]}"
    causes "${logs[i]}" | cut -c-400
    rm "${logs[i]}"
  done
  ((${#failures[@]} == 0)) || fail "${#failures[@]} check(s) failed"
}
