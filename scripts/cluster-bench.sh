#!/usr/bin/env bash
# Measures a cluster with the released Rust SDK: throughput compared with three independent durable brokers,
# device bytes per payload byte, and failover time.
# Usage: scripts/cluster-bench.sh [OPTIONS..] (--help lists them). Needs the network the first time.
set -euo pipefail

exec "$(dirname "$0")/sdk-bench.sh" cluster-bench "$@"
