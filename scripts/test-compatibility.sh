#!/usr/bin/env bash
# Checks that what the last release's README and docs/ show works with this checkout and with its programs in the
# directory BIN, except for the named breaks below.
# Usage: scripts/test-compatibility.sh BIN [PART..]. The parts are:
#   rust       compiles and runs the pages' Rust programs, and the examples that they name
#   interface  checks their subcommands, flags and variables, and the defaults in the broker's table of options
#   manual     runs their procedures with that release's scripts/test-manual.sh, and has its prerequisites
# Each part first shows that it finds a planted break. A named break is an error if its check no longer fails that
# way, or if the changelog lacks its quotation.
# Needs jq, Python and the git history. The logs of failures stay in target/compatibility.
set -euo pipefail
shopt -s nullglob
(($#)) || { echo "usage: $0 BIN [PART..]" >&2; exit 2; }
bin=$(realpath "$1")
parts=("${@:2}")
((${#parts[@]})) || parts=(rust interface manual)
cd "$(dirname "$0")/.."
. scripts/steps.sh
work=$PWD/target/compatibility

release=3dbff9ce # 0.1.6
# The named breaks since that release: FAILED CHECK|TEXT IN ITS LOG|TEXT IN CHANGELOG.md
# shellcheck disable=SC2016 # The backquotes are Markdown.
breaks=(
  'manual: three_hosts|allow_plaintext|CORELOG_ALLOW_PLAINTEXT=true'
  'manual: tiered_backup|exit status 0 from: unset CORELOG_TIER|add `--link --refer-to-bucket`'
  'interface: default of direct_io|direct_io|--direct-io required'
  'interface: corelog-broker --backup|--backup|Replace `--backup DEST` with `backup DEST`'
  'rust: tail|name_hash|ConsumerKey::numbered(id)'
  'rust: tail|tail_blocking|tail(..).into_iter()'
  'rust: mirror|append_blocking|client.append(..).wait()'
  'rust: recover|poll_blocking|client.poll(..).wait()'
  'rust: replay|send_blocking|producer.send(..).wait()'
)

# Each part takes a tree with a release's files, and leaves the log of each failed check in TREE/failed.
export_release() {
  mkdir -p "$1"/{failed,programs,target}
  git archive "$release" README.md docs scripts crates/{broker/interop/python,engine/examples,format/tests/vectors} |
    tar x -C "$1"
  ln -s "$PWD"/target/{interop,seaweedfs} "$1/target"
}

# run_program NAME: runs ./NAME, with the arguments that its documentation asks for.
run_program() {
  case $1 in
    mirror) timeout 120 ./mirror source copy ;;
    replay) timeout 120 ./replay ../../crates/format/tests/vectors/iggy-0.11/partition-0/*.log ;;
    embed_tokio) (
      coproc timeout 120 ./embed_tokio log 127.0.0.1:0
      trap 'kill $!; wait' EXIT
      read -r banner <&"${COPROC[0]}" && exec 3<>"/dev/tcp/127.0.0.1/${banner##*:}" &&
        printf 'APPEND orders hello\nREAD orders 0 1\n' >&3 && head -n 3 <&3 | grep -x 'MSG 0 hello'
    ) ;;
    *) timeout 120 "./$1" ;;
  esac
}

check_rust() {
  local libraries page source name
  # These options reuse the build of the tests, and include the dependencies of the examples.
  cargo build --locked --workspace --examples --message-format json-render-diagnostics >"$work/build.json"
  jq -r 'select(.reason == "compiler-artifact") | .target.name as $name
    | select($name | IN("corelog", "tempfile", "tokio")) | .filenames[] | select(endswith(".rlib"))
    | [$name, .] | @tsv' "$work/build.json" | sort -uk1,1 |
    awk -F '\t' '{ print "--extern=" $1 "=" $2; sub("[^/]*$", "", $2); print "-Ldependency=" $2 }' >"$work/libraries"
  libraries=@$work/libraries

  for page in "$1"/README.md "$1"/docs/*.md; do
    awk -v prefix="$1/programs/$(basename "$page" .md)" '
      /^ *```/ { file = /```rust$/ ? prefix "_" ++count ".rs" : ""; next }
      file { print > file }' "$page"
  done
  for source in "$1"/crates/engine/examples/*.rs; do
    if grep -qwF "${source##*/}" "$1"/README.md "$1"/docs/*.md; then cp "$source" "$1/programs"; fi
  done
  for source in "$1"/programs/*.rs; do
    name=$(basename "$source" .rs)
    echo "$name"
    mkdir "${source%.rs}"
    # The second run finds the data of the first.
    if {
      rustc --edition 2024 --cap-lints allow -C strip=debuginfo "$libraries" -o "${source%.rs}/$name" "$source" &&
        (cd "${source%.rs}" && run_program "$name" && run_program "$name")
    } >"$1/failed/rust: $name" 2>&1; then
      rm -r "$1/failed/rust: $name" "${source%.rs}"
    fi
  done
}

check_interface() {
  local problem
  PYTHONPATH=crates/broker/interop/python python3 -B -m manual.interface "$bin" "$1" >"$1/interface.log"
  while read -r problem; do
    echo "the programs differ from the manual: $problem" >"$1/failed/interface: $problem"
  done <"$1/interface.log"
}

# The scenarios come from the release too, because they address its pages by heading and position.
check_manual() {
  local name log
  command -v weed >/dev/null || [ -x target/seaweedfs/bin/weed ] || scripts/test-s3.sh true
  "$1/scripts/test-manual.sh" "$bin" "${@:2}" | tee "$1/manual.log" | grep -E '^\w+: (ok in|FAILED with) ' ||
    grep -q ': FAILED with' "$1/manual.log" || fail "the scenarios did not run"
  sed -nE 's/^(\w+): FAILED with .*; see /\1 /p' "$1/manual.log" | while read -r name log; do
    tail -n 40 "$log" >"$1/failed/manual: $name"
  done
}

# differences TREE PART BREAK..: prints where the failures of a part and the named breaks do not match.
differences() {
  local entry name symptom quote log
  local -A named=()
  for entry in "${@:3}"; do
    IFS='|' read -r name symptom quote <<<"$entry"
    [[ $name =~ ^(rust|interface|manual):\  && $symptom && $quote ]] || echo "malformed entry: $entry"
    [[ $name == "$2: "* ]] || continue
    named[$name]=1
    # Only the sections of later releases count. A quotation may span lines.
    [[ $(sed "/^## $version\$/,\$d" CHANGELOG.md | tr -s ' \n' ' ') == *"$quote"* ]] ||
      echo "$name: CHANGELOG.md lacks \"$quote\""
    grep -qsF -- "$symptom" "$1/failed/$name" || echo "$name: does not fail with \"$symptom\"; correct the list"
  done
  for log in "$1/failed/$2: "*; do
    [ -n "${named[${log##*/}]:-}" ] || echo "${log##*/}: is not a named break; see $log"
  done
}
only_named_breaks() { ! differences "$@" | grep .; }
# finds TEXT TREE PART BREAK..: requires a difference that contains TEXT.
finds() { [[ $(differences "${@:2}") == *"$1"* ]] || fail "a planted fault was not found: $1"; }

version=$(git show "$release:Cargo.toml" | sed -n 's/^version = "\(.*\)"/\1/p')
rm -rf "$work"
planted=$work/planted
export_release "$work/release"
export_release "$planted"
rm "$planted"/crates/engine/examples/*
sed -i 's/^```rust/&-omitted/; s/^[$] corelog-dump ls/& --planted/' "$planted"/README.md "$planted"/docs/*.md
cat >"$planted/docs/planted.md" <<'END'
`CORELOG_PLANTED=1 corelog-broker tier planted` and `--planted`
```rust
fn main() { corelog::Engine::planted(); }
```
```rust
fn main() { corelog::Engine::open("/dev/null/log").unwrap(); }
```
END

for part in "${parts[@]}"; do
  step "$part: planted breaks are found"
  case $part in
    rust)
      check_rust "$planted"
      finds "planted_1: is not a named break" "$planted" rust
      run grep -F 'panicked at' "$planted/failed/rust: planted_2"
      ;;
    interface)
      check_interface "$planted"
      for name in CORELOG_PLANTED "corelog-broker "{"tier planted",--planted} "corelog-dump ls --planted"; do
        finds "$name: is not a named break" "$planted" interface
      done
      finds "CHANGELOG.md lacks" "$planted" interface "interface: CORELOG_PLANTED|PLANTED|a planted quotation"
      finds "does not fail" "$planted" interface "interface: CORELOG_DATA|DATA|Changelog"
      ;;
    manual)
      check_manual "$planted" readme
      run grep -F "unexpected argument '--planted'" "$planted/failed/manual: readme"
      ;;
    *) fail "unknown part: $part" ;;
  esac
  step "$part: $version has only the named breaks"
  "check_$part" "$work/release"
  check only_named_breaks "$work/release" "$part" "${breaks[@]}"
done
summary
