#!/usr/bin/env bash
# Runs a cluster of three brokers on loopback until it is interrupted. Data stays in DIRECTORY, so
# another run continues the same cluster.
# Usage: scripts/cluster.sh [DIRECTORY [PORT]], by default target/cluster and 8090. Clients use PORT
# to PORT+2, peers the ports 100 above them, and /metrics and /ready those 200 above.
# CORELOG_BROKER may name a broker that is already built; CORELOG_ROOT_PASSWORD is iggy unless set.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
directory=${1:-$target/cluster}
port=${2:-8090}
if [ $# -gt 2 ] || [[ $directory == -* ]] || [[ ! $port =~ ^[1-9][0-9]*$ ]]; then
  echo "usage: $0 [DIRECTORY [PORT]]" >&2
  exit 2
fi

if [ -z "${CORELOG_BROKER:-}" ]; then
  cargo build --release --locked --manifest-path "$root/Cargo.toml" --target-dir "$target" -p corelog-broker
fi
broker=${CORELOG_BROKER:-$target/release/corelog-broker}
password=${CORELOG_ROOT_PASSWORD:+\"\$CORELOG_ROOT_PASSWORD\"}
export CORELOG_ROOT_PASSWORD=${CORELOG_ROOT_PASSWORD:-iggy}

mkdir -p "$directory"
secret=$directory/secret
[ -s "$secret" ] || (umask 077 && head -c 32 /dev/urandom | base64 >"$secret")

peer() { echo "127.0.0.1:$((port + 100 + $1))"; }
cluster() { "$broker" --cluster-listen "$(peer 0)" --cluster-secret-file "$secret" cluster "$@"; }
stop() {
  trap '' INT TERM
  # A node may exit between `jobs` and `kill`.
  jobs -pr | xargs -r kill 2>/dev/null || true
  wait
}
trap stop EXIT
trap 'exit 0' HUP INT TERM

pids=()
for node in 0 1 2; do
  : >"$directory/node-$node.out"
  # A separate session keeps Ctrl-C from reaching the node, which would then get a second signal from `stop`.
  setsid "$broker" --data "$directory/node-$node" --shards "${CORELOG_SHARDS:-1}" \
    --listen "127.0.0.1:$((port + node))" --metrics "127.0.0.1:$((port + 200 + node))" \
    --cluster-listen "$(peer "$node")" --cluster-secret-file "$secret" \
    >>"$directory/node-$node.out" 2>>"$directory/node-$node.log" &
  pids+=($!)
done
for node in 0 1 2; do
  until grep -q '^listening on' "$directory/node-$node.out"; do
    if ! kill -0 "${pids[node]}" 2>/dev/null; then
      echo "node $node did not start:" >&2
      tail -n 5 "$directory/node-$node.log" >&2
      exit 1
    fi
    sleep 0.1
  done
done

if [ ! -e "$directory/initialised" ]; then
  cluster init >/dev/null
  touch "$directory/initialised"
fi
cluster add "$(peer 1)" >/dev/null
cluster add "$(peer 2)" >/dev/null
cluster status

cat <<EOF

Connect to any node; clients find the leader:
  iggy --tcp-server-address 127.0.0.1:$port -u iggy -p ${password:-iggy} stream list
Show the status:
  $broker cluster status --cluster-listen $(peer 0) --cluster-secret-file $secret
Nodes 0 to 2 are the processes ${pids[*]}; kill the leader to see a failover.
Logs are in $directory. Ctrl-C stops the cluster.
EOF
wait
