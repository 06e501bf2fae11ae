# shellcheck shell=bash
# Sourced by the scripts that run timed steps.

# Starts a step, and prints how long the one before took. The times are repeated at the end.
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
# Like `run`, but a failure is reported by `summary`, so that one run shows all of them.
failures=()
check() { run "$@" || failures+=("$current: $*"); }
fail() { printf '%s: %s\n' "$0" "$*" >&2; exit 1; }

summary() {
  step ""
  printf '\n'
  printf '%s\n' "${times[@]}" "$(printf '%5d s  total' "$SECONDS")"
  # User and system CPU time of the shell, then of its children. Half of that is the floor on two cores.
  builtin times
  ((${#failures[@]} == 0)) || fail "$(printf '\nFAILED %s' "${failures[@]}")"
}
