# shellcheck shell=bash
# Sourced by scripts/test-containers.sh: a private Docker engine, and base images that need no registry.
# Debian's packages are unpacked below target/docker, because installing them would start services.
tools=$(realpath -m target/docker) # runc refuses a path with a symbolic link
compose_version=5.5.1
PATH=$tools/engine/usr/bin:$tools/engine/usr/sbin:$PATH:/usr/sbin

# cached NAME COMMAND..: runs COMMAND in an empty directory, and keeps that as $tools/NAME.
cached() (
  [ ! -d "$tools/$1" ] || exit 0
  rm -rf "$tools/$1.partial"
  mkdir -p "$tools/$1.partial"
  cd "$tools/$1.partial" || exit
  run "${@:2}"
  mv "$PWD" "$tools/$1"
)

# unpack SUITE PACKAGE..: downloads and extracts the packages, without changing the host's package lists.
unpack() {
  local package apt=(-qq -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt" -o APT::Sandbox::User=root
    -o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o Dir::Etc::SourceParts=/dev/null)
  mkdir -p apt/lists/partial
  echo "deb [target=Packages signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >apt/sources.list
  apt-get "${apt[@]}" update
  apt-get "${apt[@]}" download "${@:2}"
  for package in *.deb; do dpkg -x "$package" .; done
  rm -r apt ./*.deb
}

# Writes root.tar: a minimal Debian 12, whose apt can install its essential packages, ca-certificates and curl offline.
bootstrap() {
  # The namespaces remove debootstrap's mounts, even if it is interrupted.
  unshare --pid --kill-child --mount-proc debootstrap --variant=minbase bookworm root "$mirror" >/dev/null
  chroot root apt-get -qq install --download-only --no-install-recommends ca-certificates curl
  mkdir root/srv/packages
  mv root/var/cache/apt/archives/*.deb root/srv/packages
  (cd root/srv/packages && dpkg-scanpackages . >Packages)
  echo 'deb [trusted=yes] file:/srv/packages ./' >root/etc/apt/sources.list
  rm -r root/var/lib/apt/lists/*
  tar -cf root.tar -C root --exclude './usr/share/doc/*' --exclude './usr/share/locale/*' --exclude './usr/share/man/*' .
  rm -r root
}

download_engine() {
  # shellcheck disable=SC2016
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  [ -n "$mirror" ] || fail "apt knows no Debian mirror; run apt-get update"
  cached engine unpack bookworm docker.io containerd runc
  cached profiles unpack trixie golang-github-docker-docker-dev golang-github-containers-common
  cached debian bootstrap
  if [ ! -x "$tools/compose-$compose_version/bin/docker-compose" ]; then
    command -v micromamba >/dev/null || fail "please install: micromamba"
    run micromamba create -y -q -p "$tools/compose-$compose_version" -c conda-forge docker-compose=$compose_version
  fi
}

# The default seccomp profiles of Debian 13's Docker and Podman. Docker 20.10's own profile still allows io_uring.
docker_profile=$tools/profiles/usr/share/gocode/src/github.com/docker/docker/profiles/seccomp/default.json
# shellcheck disable=SC2034
podman_profile=$tools/profiles/usr/share/containers/seccomp.json

# start_engine DIRECTORY: call it in new network, mount and PID namespaces. The engine stops when they end.
# The containers' cgroups are created below the caller's, in a cgroup named after DIRECTORY.
start_engine() {
  ip link set lo up
  mount -t tmpfs tmpfs /run
  unset "${!DOCKER_@}" "${!COMPOSE_@}"
  export DOCKER_HOST=unix://$1/docker.sock DOCKER_CONFIG=$1/client
  mkdir -p "$DOCKER_CONFIG/cli-plugins"
  ln -s "$tools/compose-$compose_version/bin/docker-compose" "$DOCKER_CONFIG/cli-plugins"
  # Without these settings, the daemons would write to /opt and /etc.
  printf '%s\n' 'version = 2' 'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]' >"$1/containerd.toml"
  jq -n --arg key "$1/key.json" '{"deprecated-key-path": $key}' >"$1/daemon.json"
  containerd --config "$1/containerd.toml" --root "$1/containerd" >"$1/containerd.log" 2>&1 &
  dockerd --config-file "$1/daemon.json" --host "$DOCKER_HOST" --data-root "$1/docker" \
    --containerd /run/containerd/containerd.sock --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent "${1##*/}" \
    --seccomp-profile "$docker_profile" >"$1/dockerd.log" 2>&1 &
  eventually grep -qs 'API listen on' "$1/dockerd.log"
}

# remove_engine DIRECTORY: removes the engine's cgroups and files. Call it after its namespaces have ended.
remove_engine() {
  find /sys/fs/cgroup -depth -type d -path "*/${1##*/}*" -delete
  rm -rf "$1"
}
