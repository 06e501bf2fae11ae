#!/usr/bin/env bash
# Builds the Dockerfile and runs both compose files on a private Docker engine, with the commands of docs/deployment.md.
# The base images are stand-ins, and the programs come from the directory BIN instead of being compiled.
# .ci/run starts no container, so run this after changing those files.
# Usage: scripts/test-containers.sh BIN
# Needs root, Debian 12, the tools below, and the clients from `scripts/interop.sh --build` or CORELOG_IGGY_CLI and
# CORELOG_PYTHON. The first run downloads the engine to target/docker.
set -euo pipefail
bin=$(realpath "${1:?usage: $0 BIN}")
cd -P "$(dirname "$0")/.."
. scripts/steps.sh
. scripts/docker.sh
repository=$PWD
cli=$(realpath -m "${CORELOG_IGGY_CLI:-target/interop/debug/iggy}")
python=$(realpath -ms "${CORELOG_PYTHON:-target/interop/venv/bin/python}")
umask 022

if [ -z "${CORELOG_CONTAINERS_SCRATCH:-}" ]; then
  [ "$(id -u)" = 0 ] || fail "the engine needs root"
  for tool in cargo curl debootstrap dmsetup dpkg-scanpackages git ip iptables jq openssl pkill; do
    command -v $tool >/dev/null || fail "$tool is missing; please install: curl debootstrap dmsetup dpkg-dev git iproute2 iptables jq openssl procps"
  done
  for program in "$bin"/corelog-{broker,dump} "$cli" "$python"; do
    [ -x "$program" ] || fail "$program is missing; see the top of this script"
  done
  download_engine
  run cargo fetch --locked --quiet
  scratch=$(mktemp -d "$tools/corelog-test.XXXXXX")
  # In these namespaces no registry can be reached, the default ports are free, and no process or mount outlives the script.
  CORELOG_CONTAINERS_SCRATCH=$scratch setpriv --pdeathsig KILL \
    unshare --net --pid --kill-child --mount-proc scripts/test-containers.sh "$bin" </dev/null &
  # If the script is interrupted, killing the child of unshare ends every process in the namespaces.
  trap 'jobs -pr | xargs -r pkill -KILL --parent || true; wait; remove_engine "$scratch"' EXIT
  wait $!
  exit
fi
scratch=$CORELOG_CONTAINERS_SCRATCH
trap '[ $? = 0 ] || { tail -n 5 "$scratch"/*.log; timeout 20 docker compose logs --tail 15; } || true' EXIT

eventually() {
  local deadline=$((SECONDS + 120))
  until "$@"; do
    ((SECONDS < deadline)) || fail "timed out: $*"
    sleep 0.2
  done
}
# expect TEXT COMMAND..: the command succeeds, and its output contains TEXT.
expect() {
  local output
  output=$("${@:2}" 2>&1) || fail "${*:2} exited with $?: $output"
  [[ $output == *"$1"* ]] || fail "${*:2} did not print '$1': $output"
}
# block HEADING N: prints the Nth code block below that heading of the manual.
block() {
  awk -v heading="$1" -v wanted="$2" '
    /^```/ { inside = !inside; count += inside; next }
    !inside && sub(/^#+ /, "") { section = $0; count = 0 }
    inside && section == heading && count == wanted { print; found = 1 }
    END { exit !found }' "$repository/docs/deployment.md" || fail "the manual has no block $2 under '$1'"
}
# manual HEADING N: runs that block in this shell.
manual() {
  local commands
  commands=$(block "$@")
  printf '%s\n' "$commands"
  eval "$commands"
}
# Runs the Iggy CLI without the user's saved contexts and keyring.
iggy() { timeout 120 env -i HOME="$scratch" DBUS_SESSION_BUS_ADDRESS="unix:path=$scratch/none" "$cli" "$@"; }
port=8090
client() { iggy --tcp-server-address "${HOST_IP:-127.0.0.1}:$port" -u iggy -p "$(cat secrets/root-password)" "$@"; }
send() { client message send --partition-id 0 shop orders "$1"; }
stored() { expect "$1" client message poll shop orders 0 --offset 0 --message-count 10; }
first_message() {
  client stream create shop
  client topic create shop orders 1 none
  send first-order
}
probe() { curl -fs -m 5 --noproxy '*' -o /dev/null "http://127.0.0.1:$1/$2"; }
# Polls instead of using --wait, because Docker's first health check comes only after 30 s.
up() {
  docker compose up --detach "$@"
  eventually probe 9090 serving
}
inspect() { docker inspect --format "$2" "$(docker compose ps --all --quiet "$1")"; }
runtime_is() { expect "runtime=$1" docker compose logs broker; }
# stop SERVICE..: stops the services, and checks that each closed its storage engine and exited with 0.
stop() {
  local service
  docker compose stop "$@"
  for service; do
    expect 'exited with 0.' inspect "$service" '{{.State.Status}} with {{.State.ExitCode}}.'
    expect engine_closed: docker compose logs --since "$(inspect "$service" '{{.State.StartedAt}}')" "$service"
  done
}

step "the engine and the stand-ins for the base images"
start_engine "$scratch"
docker version --format 'Docker {{.Server.Version}}'
docker compose version
export COMPOSE_PROGRESS=plain
docker import "$tools/debian/root.tar" debian:bookworm-slim
# The stand-in build image is Debian too. Its fake cargo records its arguments and copies the prebuilt programs.
mkdir -p "$scratch/rust/programs"
cp "$bin"/corelog-{broker,dump} "$scratch/rust/programs"
cat >"$scratch/rust/cargo" <<'CARGO'
#!/bin/sh -eu
echo "$@" >/cargo-arguments
mkdir -p target/release
for word; do [ ! -f "/programs/$word" ] || cp "/programs/$word" target/release; done
CARGO
chmod +x "$scratch/rust/cargo"
printf '%s\n' 'FROM debian:bookworm-slim' 'COPY cargo /usr/local/bin/' 'COPY programs /programs' >"$scratch/rust/Dockerfile"
docker build --quiet --tag "rust:$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)-bookworm" "$scratch/rust"

# The manual's commands create files, so they run in a copy of the repository.
mkdir "$scratch/clone"
git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -x -C "$scratch/clone"
cd "$scratch/clone"
nofile=$(sed -n 's/^ *nofile: //p' scripts/deploy/service.yaml)
if ((nofile > $(ulimit -Hn))); then run sed -i "s/nofile: .*/nofile: $(ulimit -Hn)/" scripts/deploy/service.yaml; fi

step "one broker"
manual Containers 1
expect '"healthy"' inspect broker '{{json .State.Health.Status}}'
for path in health serving leader ready metrics; do run probe 9090 $path; done
runtime_is epoll
expect 'corelog-broker' docker compose exec broker cat /proc/1/comm
expect $'Uid:\t10001\t' docker compose exec broker cat /proc/1/status
expect $'CapBnd:\t0000000000000000' docker compose exec broker cat /proc/1/status
expect '/ ro,' docker compose exec broker findmnt --raw --output TARGET,OPTIONS /
first_message

step "the build context"
docker build --quiet --target build --tag build -f Dockerfile ../..
mkdir "$scratch/context"
docker run --rm build tar -c --exclude ./target . | tar -x -C "$scratch/context"
[ ! -e "$scratch/context/scripts/deploy/secrets" ] || fail "the secrets are in the build context"
run diff -r ../../crates "$scratch/context/crates"
# Check that the real cargo can resolve those packages from the context's manifests and lock file.
arguments=$(docker run --rm build cat /cargo-arguments)
read -ra packages <<<"${arguments#build --release }"
run cargo tree --offline --depth 0 --edges normal --manifest-path "$scratch/context/Cargo.toml" "${packages[@]}"

step "commands in the container"
manual Containers 2
expect first-order "$bin/corelog-dump" extract --topic shop/orders --pipe cat monday
expect passed docker compose exec broker corelog-dump verify /var/lib/corelog/data

step "a message survives SIGTERM and a new container"
send second-order
stop broker
docker compose down
up
stored second-order

step "the manual's Python consumer continues after a restart"
loop=$(block 'Consumers and restarts' 1)
"$python" -u - "$(cat secrets/root-password)" >"$scratch/consumer.log" 2>&1 <<PYTHON &
import asyncio, sys
from apache_iggy import IggyClient

async def handle(message):
    print(message.payload().decode())

async def main():
    client = IggyClient("127.0.0.1:8090")
    await client.connect()
    await client.login_user("iggy", sys.argv[1])
    consumer = await client.consumer_group("billing", "shop", "orders")
    stop = asyncio.Event()
    ${loop//$'\n'/$'\n    '}

asyncio.run(main())
PYTHON
consumer=$!
eventually grep -qs second-order "$scratch/consumer.log"
docker compose restart
eventually probe 9090 serving
send third-order
eventually grep -q third-order "$scratch/consumer.log"
kill $consumer
cat "$scratch/consumer.log"

step "io_uring with the seccomp recipe"
sed -i 's/# \(- seccomp=\)/\1/' service.yaml
for profile in "$docker_profile" "$podman_profile"; do
  cp "$profile" default.json
  manual 'Without io_uring' 1
  up --force-recreate
  runtime_is ring
  send "order-${profile##*/}"
  stored "order-${profile##*/}"
  stop broker
done
# Podman's unmodified profile refuses io_uring with a different error from Docker's.
cp "$podman_profile" seccomp.json
up --force-recreate
runtime_is epoll
stored "order-${podman_profile##*/}"
sed -i 's/- seccomp=/# &/' service.yaml
docker compose down --volumes

step "another uid, on another address of the host"
ip address add 192.0.2.1/32 dev lo
export HOST_IP=192.0.2.1
echo 'services: {broker: {user: "54321"}}' >compose.override.yaml
up
expect $'Uid:\t54321\t' docker compose exec broker cat /proc/1/status
first_message
stop broker
up
stored first-order
docker compose down --volumes
rm compose.override.yaml
unset HOST_IP

step "a cluster"
manual Containers 3
# Sets $leader to 1, 2 or 3.
find_leader() {
  for leader in 1 2 3; do ! probe $((9089 + leader)) leader || return 0; done
  false
}
all_ready() { probe 9090 ready && probe 9091 ready && probe 9092 ready; }
eventually all_ready
eventually find_leader
# A follower redirects the client to the leader's published port.
port=$((8090 + leader % 3))
first_message

step "a failover"
killed=$leader
docker compose kill "node$killed"
eventually find_leader
stored first-order
send second-order
up
eventually all_ready
docker compose exec "node$killed" corelog-broker cluster status

step "the cluster survives new containers"
stop node1 node2 node3
docker compose down
up
eventually all_ready
stored second-order
docker compose down --volumes
summary
