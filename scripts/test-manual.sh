#!/usr/bin/env bash
# Runs the commands of the manual word for word, on the programs in the directory BIN, and fails each of their steps.
# Usage: scripts/test-manual.sh BIN [SCENARIO..]
# Needs root, iproute2, loop devices, xfsprogs, openssl, and what `scripts/interop.sh --build` and scripts/test-s3.sh have installed.
set -euo pipefail
(($#)) || { echo "usage: $0 BIN [SCENARIO..]" >&2; exit 2; }
bin=$(realpath "$1")
cd "$(dirname "$0")/.."
python=$PWD/target/interop/venv/bin/python
[ -x "$python" ] || { echo "$0: run scripts/interop.sh --build first" >&2; exit 2; }
# The scenarios have no network, so they cannot install the S3 server.
command -v weed >/dev/null || [ -x target/seaweedfs/bin/weed ] || scripts/test-s3.sh true
PYTHONPATH=$PWD/crates/broker/interop/python exec "$python" -B -m manual "$bin" "${@:2}"
