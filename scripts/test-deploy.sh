#!/usr/bin/env bash
# Tests the alert rules on the metrics of real brokers, the seccomp recipe, and brokers under the usual limit on
# locked memory. scripts/test-containers.sh tests the Dockerfile and the compose files.
# Usage: scripts/test-deploy.sh target/PROFILE
# Needs root, the tools below, and the CLI from `scripts/interop.sh --build` or CORELOG_IGGY_CLI.
set -euo pipefail
# In its own namespaces, the default ports are free and no process outlives the script.
[ $$ = 1 ] || exec unshare --net --pid --kill-child --mount-proc "$0" "$@"
bin=$(realpath "${1:?usage: $0 target/PROFILE}")
cd "$(dirname "$0")/.."
. scripts/steps.sh
cli=${CORELOG_IGGY_CLI:-$PWD/target/interop/debug/iggy}
for tool in curl ip jq openssl promtool setpriv "$cli"; do
  command -v "$tool" >/dev/null || fail "$tool is missing; see the top of this script"
done
deploy=$PWD/scripts/deploy
mkdir -p target
scratch=$(mktemp -d "$PWD/target/deploy.XXXXXX")
trap '[ $? = 0 ] || tail -n 20 "$scratch"/*.log || true; rm -rf "$scratch"' EXIT
# The brokers' user may have no access to the repository, so bind-mount its files below /run.
chmod 755 "$scratch"
mount -t tmpfs tmpfs /run
mkdir /run/{bin,scratch}
mount --bind "$bin" /run/bin
mount --bind "$scratch" /run/scratch
cd /run/scratch
ip link set lo up
umask 022
# The usual limit on locked memory, which a rootless container engine cannot raise.
ulimit -l 8192

environment=(CORELOG_LISTEN=127.0.0.1:8090 CORELOG_METRICS=127.0.0.1:9090 CORELOG_ROOT_PASSWORD_FILE=secrets/root-password)
mkdir secrets
echo from-a-file >secrets/root-password
openssl rand -base64 32 >secrets/cluster

# broker NAME [ARGUMENT..]: replaces the shell with a broker on NAME/data. The broker runs unprivileged, because the
# limit on locked memory does not apply to root.
broker() {
  install -d -o 54321 "$1"
  exec setpriv --reuid 54321 --regid 54321 --clear-groups \
    env -i "${environment[@]}" CORELOG_DATA="$1/data" /run/bin/corelog-broker "${@:2}"
}
once() (broker "$@")
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@"; do
    ((SECONDS < deadline)) || fail "timed out: $*"
    sleep 0.1
  done
}
declare -A pid
start() {
  : >"$1.log"
  broker "$@" >>"$1.log" 2>&1 &
  pid[$1]=$!
  eventually grep -q '^listening on' "$1.log"
}
stop() {
  kill -TERM "${pid[$1]}"
  eventually test ! -e "/proc/${pid[$1]}"
  wait "${pid[$1]}" || fail "$1 exited with $? after SIGTERM"
}
# Runs the Iggy CLI without the user's saved contexts and keyring.
iggy() {
  timeout 60 env -i HOME="$scratch" DBUS_SESSION_BUS_ADDRESS="unix:path=$scratch/none" \
    "$cli" --tcp-server-address 127.0.0.1:8090 -u iggy -p from-a-file "$@"
}

# scrape NAME PATTERN [PORT..]: saves the samples in NAME.prom with Prometheus's labels. Fails unless PATTERN matches.
# It keeps the space of only the test's own disk, because the host's may be nearly full.
scrape() {
  local port
  for port in 9090 "${@:3}"; do
    { curl -fs --noproxy '*' "http://127.0.0.1:$port/metrics" && echo 'up 1' || echo 'up 0'; } |
      sed -E '/^corelog_broker_disk_/{/path=".*linked\/data\/streams"/!d}' |
      sed -E "/^(#|$)/d; s/^(\w+) /\1{} /; s/\{/{job=\"corelog\",instance=\"$port\",/"
  done >"$1.prom"
  grep -q "$2" "$1.prom"
}
metrics=$(grep -o 'corelog_\w*' "$deploy/alerts.yaml" | sort -u)

# fires BEFORE AFTER [ALERT..]: checks that exactly these alerts fire when the scrape BEFORE is followed by
# 90 minutes of the scrape AFTER. promtool's clock starts at 0, so timestamps are shifted.
fires() {
  echo "from $1 to $2, expecting: ${*:3}"
  jq -n --arg rules "$deploy/alerts.yaml" --args '
    def samples: [split("\n")[] | capture("(?<key>.*) (?<value>.*)")
      | if .key | contains("_timestamp_seconds") then .value |= (tonumber - now | floor) else . end];
    ($before | samples | from_entries) as $first
    | {rule_files: [$rules], tests: [{
        interval: "1m",
        input_series: $after | samples | map({series: .key, values: "\($first[.key] // "_") \(.value)+0x90"}),
        promql_expr_test: [{
          expr: "max by (alertname) (max_over_time(ALERTS{alertstate=\"firing\"}[2h]))",
          eval_time: "90m",
          exp_samples: $ARGS.positional | map({labels: "{alertname=\"Corelog\(.)\"}", value: 1})}]}]}' \
    --arg before "$(grep -wF -e up -e "$metrics" "$1.prom")" \
    --arg after "$(grep -wF -e up -e "$metrics" "$2.prom")" "${@:3}" >test.json
  promtool test rules test.json
}

step "the rules and the seccomp recipe"
promtool check rules --lint-fatal "$deploy/alerts.yaml"
jq -n '{defaultAction: "SCMP_ACT_ERRNO", syscalls: [["io_uring_setup", "swapon"], ["io_uring_enter"]]
    | map({names: ., action: "SCMP_ACT_KILL"})}' | jq -f "$deploy/allow-io-uring.jq" |
  jq -e '. == {defaultAction: "SCMP_ACT_ERRNO", syscalls: [{names: ["swapon"], action: "SCMP_ACT_KILL"},
    {names: ["io_uring_setup", "io_uring_enter", "io_uring_register"], action: "SCMP_ACT_ALLOW"}]}'

step "one node keeps a message across SIGTERM"
start single
eventually scrape started '^up.* 1$'
iggy stream create shop
iggy topic create shop orders 1 none
iggy message send --partition-id 0 shop orders first-order
once single backup single/backup
eventually scrape used '^up.* 1$'
fires started used
sed -E 's/^(corelog_unsynced_age_seconds.*) .*/\1 61/' used.prom >unsynced.prom
fires used unsynced SyncLagging
stop single
start single
iggy message poll shop orders 0 --offset 0 | grep first-order
stop single

step "64 shards start beside another broker of the same user"
start single
iggy message poll shop orders 0 --offset 0 | grep first-order
start many --shards 64 --listen 127.0.0.1:8091 --metrics off
stop many
stop single

step "a linked directory on a disk that fills up"
mkdir small-disk
mount -t tmpfs -o size=16m,uid=54321 tmpfs small-disk
install -d -o 54321 linked linked/data small-disk/streams
ln -s "$PWD/small-disk/streams" linked/data/streams
start linked --direct-io preferred
eventually scrape spacious '^corelog_broker_disk_total_bytes.* 16777216$'
fires spacious spacious
fallocate -l 15MiB small-disk/filler
eventually scrape filled '^corelog_broker_disk_free_bytes.* 1048576$'
fires spacious filled DiskFilling
stop linked
umount small-disk

step "damage"
start single
segment=$(grep -rl --include '*.log' first-order single/data)
printf X | dd of="$segment" bs=1 seek="$(grep -abo first-order "$segment" | cut -d: -f1)" conv=notrunc,fsync status=none
! iggy message poll shop orders 0 --offset 0 || fail "a damaged message was served"
eventually scrape damaged '^corelog_damaged_segments.* 1$'
fires used damaged DamageFound DataDamaged
stop single

step "retention waits in a backup that has not taken over its bucket"
start tiered --tier ./tiered/bucket
eventually scrape owner '^corelog_tier_catalog_current.* 1$'
iggy stream create shop
iggy topic create shop orders 1 none 1h
once tiered backup --refer-to-bucket tiered/backup
stop tiered
start tiered --data tiered/backup
eventually scrape waiting '^corelog_retention_waiting_partitions.*reason="not_owner".* 1$'
fires owner waiting RetentionWaiting
stop tiered

step "certificates"
for days in 90 3; do
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=localhost -days $days \
    -keyout secrets/key -out secrets/cert
  chmod a+r secrets/key
  start tls --tls-cert secrets/cert --tls-key secrets/key
  eventually scrape $days-days '^up.* 1$'
  stop tls
done
fires 90-days 90-days
fires 90-days 3-days CertificateExpiring

step "a cluster with tiering and the journal"
environment+=(CORELOG_CLUSTER_SECRET_FILE=secrets/cluster CORELOG_SHARDS=1)
for n in 0 1 2; do
  start node$n --listen 127.0.0.1:809$n --metrics 127.0.0.1:909$n --cluster-listen 127.0.0.1:810$n \
    --tier ./node$n/bucket --journal --journal-bytes 1MiB
done
cluster() { once node0 --cluster-listen 127.0.0.1:8100 cluster "$@"; }
# `fires` repeats a scrape for 90 minutes, so the scrape must not capture a brief wait for the bucket or the lease.
settled() {
  scrape "$1" "$2" 9091 9092 && [ "$(grep -c '^up{.* 1$' "$1.prom")" = "$3" ] &&
    ! grep -q '^corelog_tier_catalog_current.* 0$' "$1.prom"
}
members_up() {
  settled "$1" 'cluster_leader.* 1$' "$2" && [ "$(grep -c 'cluster_peer_up.* 1$' "$1.prom")" = "$2" ]
}
eventually settled apart 'cluster_leader.* 0$' 3
fires apart apart NoLeader
cluster init
cluster add 127.0.0.1:8101
cluster add 127.0.0.1:8102
eventually members_up joined 3
fires apart joined
# waits_for_cluster ROLE: edits the scrape so that retention waits on the leader (1) or on the followers (0).
waits_for_cluster() {
  local ports
  ports=$(sed -nE "s/^corelog_broker_cluster_leader.*instance=\"([0-9]+)\".* $1$/\1/p" joined.prom | paste -sd '|')
  sed -E "/^corelog_retention_waiting_partitions.*instance=\"($ports)\".*reason=\"cluster\"/s/ 0$/ 1/" joined.prom >"role-$1.prom"
  grep -q 'reason="cluster".* 1$' "role-$1.prom"
}
waits_for_cluster 0
fires joined role-0
waits_for_cluster 1
fires joined role-1 RetentionWaiting
stop node2
eventually members_up degraded 2
fires joined degraded Down PeerDown
stop node1
stop node0

step "every metric of the rules exists"
for metric in $metrics; do
  grep -q "^$metric{" ./*.prom || fail "no broker reported $metric"
done
summary
