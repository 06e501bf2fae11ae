#!/usr/bin/env bash
# Load-tests corelog-broker with the released Rust SDK, and compares it with an echo and a no-op server.
# Usage: scripts/load.sh [OPTIONS OF load..] (--help lists them). Needs the network the first time.
set -euo pipefail

# --storm needs a descriptor for each client.
ulimit -n "$(ulimit -Hn)"
exec "$(dirname "$0")/sdk-bench.sh" load "$@"
