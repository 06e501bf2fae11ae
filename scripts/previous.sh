# Sourced from the repository's root. Builds the release $previous from git and exports the directory of its
# programs as CORELOG_OLD_BIN, unless that is set.
previous=${previous:-a39515c7}

if [ -z "${CORELOG_OLD_BIN:-}" ]; then
  source=$PWD/target/rollback/$previous
  mkdir -p "$source"
  git archive "$previous" | tar x -C "$source"
  cargo build --locked --manifest-path "$source/Cargo.toml" --target-dir "$source/target" \
    -p corelog-broker -p corelog-dump
  export CORELOG_OLD_BIN=$source/target/debug
fi
