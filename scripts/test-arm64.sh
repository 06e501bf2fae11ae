#!/usr/bin/env bash
# Cross-builds all crates for arm64, and tests them in an emulated machine (scripts/qemu/init-arm64).
# It runs the format vectors, the stored fixtures, the benchmark and the broker, with pages of 4 and 16 KiB.
# A data directory goes from the x86-64 broker in target/PROFILE to the arm64 one, and back.
# Usage: scripts/test-arm64.sh target/PROFILE [KERNEL PACKAGE..]
# Needs Debian 12 on x86-64, the port 19490, and the CLI from `scripts/interop.sh --build` or
# CORELOG_IGGY_CLI. Debian's Rust and kernels are unpacked below target/arm64, not installed.
set -euo pipefail
bin=$(realpath "${1:?usage: $0 target/PROFILE [KERNEL PACKAGE..]}")
shift
(($#)) || set -- linux-image-cloud-arm64 linux-image-6.12-arm64-16k
cd -P "$(dirname "$0")/.."
. scripts/steps.sh
target=$(realpath -m "${CARGO_TARGET_DIR:-target}/arm64")
. scripts/qemu.sh
for tool in aarch64-linux-gnu-gcc qemu-system-aarch64 cpio debugfs jq xz; do
  command -v $tool >/dev/null ||
    fail "please install: gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-system-arm cpio e2fsprogs jq xz-utils"
done
cli=${CORELOG_IGGY_CLI:-target/interop/debug/iggy}
[ -x "$cli" ] || fail "$cli is missing; run scripts/interop.sh --build"

step "download"
apt+=(-o "APT::Architectures=amd64,arm64")
unpack rust 'rustc-web$|libstd-rust-web|libllvm[0-9]+$' rustc-web libstd-rust-web-dev:arm64
unpack busybox busybox busybox-static:arm64
for kernel; do unpack "$kernel" 'linux-image-.*(arm64|[0-9]k):arm64' "$kernel:arm64"; done

step "cross-build"
LD_LIBRARY_PATH=$target/rust/usr/lib/x86_64-linux-gnu RUSTC=$target/rust/usr/bin/rustc \
  CARGO_TARGET_DIR=$target CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
  cargo build --workspace --locked --target aarch64-unknown-linux-gnu --lib --bins --test={format,real} \
  --config=profile.dev.{debug=false,opt-level=0} --config=profile.dev.package.corelog-{sim,storage}.opt-level=0 \
  --message-format json-render-diagnostics >"$scratch/build.json"

disk=$scratch/disk
mkdir -p "$disk"/{bin,source,target}
for name in corelog-{bench,broker,dump} format real; do
  program=$(jq -r --arg name "$name" 'select(.target.name == $name).executable // empty' "$scratch/build.json")
  aarch64-linux-gnu-strip -o "$disk/bin/$name" "$program"
done
cp -r --parents crates/{engine,format}/tests "$disk/source"

address=127.0.0.1:19490
# Runs the Iggy CLI without the user's saved contexts and keyring.
iggy() {
  timeout 300 env -i HOME="$scratch" DBUS_SESSION_BUS_ADDRESS="unix:path=$scratch/none" \
    "$cli" --tcp-server-address $address -u iggy -p arm64 "$@"
}
# Waits until the process $server has printed a line that starts with $1.
await() {
  until grep -q "^$1" "$scratch/output"; do
    kill -0 "$server" 2>/dev/null || fail "the process ended before it printed: $1"
    sleep 0.5
  done
}
serve_on_host() {
  : >"$scratch/output"
  "$bin/corelog-broker" --data "$1" --listen $address --shards 1 --journal --journal-bytes 1MiB >"$scratch/output" &
  server=$!
  await 'listening on'
}
# The payload is long enough for the checksum's vector code.
send() { iggy message send --partition-id 0 shop orders "from-$1-$(seq -s '' 1000)"; }
expect() {
  local found
  found=$(iggy message poll shop orders 0 --offset 0 --message-count 10 | grep -oP 'from-\K\w+' | xargs)
  [ "$found" = "$*" ] || fail "polled messages from '$found' instead of '$*'"
}

step "write on x86-64, and kill the broker"
CORELOG_ROOT_PASSWORD=arm64 serve_on_host "$disk/data"
iggy stream create shop
iggy topic create --durability persisted shop orders 1 none
send x86
kill -KILL "$server"
wait "$server" || true

for kernel; do
  step "$kernel"
  root=$scratch/$kernel
  mkdir -p "$root/lib"
  cp /usr/aarch64-linux-gnu/lib/{ld-linux-aarch64,libc,libm,libgcc_s}.so.* "$root/lib"
  printf 'source=%q target=%q\n' "$PWD" "$target" >"$root/paths"
  initramfs "$root" "$kernel" scripts/qemu/init-arm64 virtio_mmio virtio_blk ext4
  mkfs.ext4 -q -d "$disk" "$root.img" 8G

  mkfifo "$root.keys"
  exec 3<>"$root.keys"
  : >"$scratch/output"
  # Of QEMU's real CPU models, few have 16 KiB pages.
  timeout 1h qemu-system-aarch64 -machine virt -cpu max,pauth=off,sve=off -smp 2 -m 3G \
    -nodefaults -display none -no-reboot -chardev "stdio,id=console,logfile=$scratch/output" -serial chardev:console \
    -kernel "$target/$kernel"/boot/vmlinuz-* -initrd "$root.cpio" \
    -append 'quiet panic=-1 transparent_hugepage=madvise cryptomgr.notests' \
    -drive "if=none,id=disk,format=raw,cache=unsafe,file=$root.img" -device virtio-blk-device,drive=disk \
    -netdev "user,id=net,restrict=on,hostfwd=tcp:$address-:8090" -device virtio-net-device,netdev=net <&3 &
  server=$!
  await 'listening on'
  send arm
  expect x86 arm
  echo >&3
  wait "$server"
  grep -q '^all passed' "$scratch/output" || fail "a test failed on $kernel"

  debugfs -R "rdump /data \"$root\"" "$root.img"
  "$bin/corelog-dump" verify "$root/data"
  serve_on_host "$root/data"
  expect x86 arm
  kill "$server"
  wait "$server"
done
summary
