#!/usr/bin/env bash
# Boots Debian's x86-64 kernels in QEMU, and cuts the power under durable sends to the broker in target/PROFILE.
# The workloads `small` and `large` write to segments, and `journaled` sends until the journal has doubled. `shared`
# runs only on XFS, and makes a reflink copy of the live files just before a send.
# The workload `error` instead follows the runbook after an error of ext4.
# Usage: scripts/test-kernels.sh target/PROFILE [FILTER..]
# A filter is one of the words below. If no word of a line is given, all of that line's values are tested.
#   5.10 6.1 6.12 6.16.3
#   ext4 xfs btrfs
#   ring glommio epoll
#   small large journaled shared error
# Needs root, Debian 12 on x86-64, the ports 19491 to 19493, and the Python client from `scripts/interop.sh --build`
# or CORELOG_PYTHON. The kernels are unpacked below target/kernels, not installed.
set -euo pipefail
bin=$(realpath "${1:?usage: $0 target/PROFILE [FILTER..]}")
shift
cd -P "$(dirname "$0")/.."
. scripts/steps.sh

kernels=() file_systems=() runtimes=() workloads=()
for filter; do
  case $filter in
    5.10 | 6.1 | 6.12 | 6.16.3) kernels+=("$filter") ;;
    ext4 | xfs | btrfs) file_systems+=("$filter") ;;
    ring | glommio | epoll) runtimes+=("$filter") ;;
    small | large | journaled | shared | error) workloads+=("$filter") ;;
    *) fail "unknown filter '$filter'; the top of this script lists them" ;;
  esac
done
((${#kernels[@]})) || kernels=(5.10 6.1 6.12 6.16.3)
((${#file_systems[@]})) || file_systems=(ext4 xfs btrfs)
((${#runtimes[@]})) || runtimes=(ring glommio epoll)
((${#workloads[@]})) || workloads=(small large journaled shared error)
[ "${kernels[*]} ${runtimes[*]}" != "5.10 ring" ] || fail "the ring runtime needs Linux 5.13"
declare -A only_on=([shared]=xfs [error]=ext4)

[ "$(id -u)" = 0 ] || fail "mounting the disk images needs root"
[ -x "$bin/corelog-broker" ] || fail "$bin/corelog-broker is missing"
python=${CORELOG_PYTHON:-target/interop/venv/bin/python}
[ -x "$python" ] || fail "$python is missing; run scripts/interop.sh --build"
target=$(realpath -m "${CARGO_TARGET_DIR:-target}/kernels")
. scripts/qemu.sh
for tool in qemu-system-x86_64 cpio mkfs.{ext4,xfs,btrfs} strip xz; do
  command -v "$tool" >/dev/null || fail "please install: qemu-system-x86 cpio e2fsprogs xfsprogs btrfs-progs binutils xz-utils"
done

step "download"
# shellcheck disable=SC2016
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
[ -n "$mirror" ] || fail "apt knows no Debian mirror; run apt-get update"
apt+=(-o "Dir::Etc::SourceList=$scratch/sources.list" -o Dir::Etc::SourceParts=/dev/null)
# unpack_from SUITE ARGUMENTS OF unpack..
unpack_from() {
  echo "deb [target=Packages signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$scratch/sources.list"
  unpack "${@:2}"
}
unpack_from bookworm busybox busybox busybox-static
for kernel in "${kernels[@]}"; do
  package=linux-image-cloud-amd64
  case $kernel in
    5.10) suite=bullseye ;;
    6.1) suite=bookworm ;;
    6.12) suite=bookworm-backports ;;
    # The last release that omits the sync of a direct O_DSYNC write to unwritten extents.
    6.16.3) suite=trixie-backports package=linux-image-6.16.3+deb13-cloud-amd64 ;;
  esac
  unpack_from "$suite" "$kernel" "linux-image-${kernel}[.+].*amd64$" "$package/$suite"
done

for kernel in "${kernels[@]}"; do
  step "Linux $kernel"
  cases=()
  for runtime in "${runtimes[@]}"; do
    [ "$kernel $runtime" != "5.10 ring" ] || continue
    for fs in "${file_systems[@]}"; do
      for workload in "${workloads[@]}"; do
        [[ ${only_on[$workload]:-$fs} != "$fs" ]] || cases+=("$fs-$runtime-$workload")
      done
    done
  done
  ((${#cases[@]})) || continue
  is_any_selected=true

  root=$scratch/$kernel
  mkdir -p "$root/bin"
  strip -o "$root/bin/corelog-broker" "$bin/corelog-broker"
  ldd "$bin/corelog-broker" | grep -o '/[^ ]*' | xargs cp -L --parents -t "$root"
  initramfs "$root" "$kernel" scripts/qemu/init-kernels virtio_pci nvme "${file_systems[@]}"
  evidence=$target/evidence/$kernel
  rm -rf "$evidence"
  mkdir -p "$evidence"
  check env PYTHONPATH="$PWD/crates/broker/interop/python" unshare --mount "$python" -Bu -m kernels \
    "$bin/corelog-broker" "$target/$kernel"/boot/vmlinuz-* "$root.cpio" "$evidence" "${cases[@]}"
done
${is_any_selected:-false} || fail "no case matches these filters"
summary
