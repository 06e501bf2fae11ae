# shellcheck shell=bash
# Sourced by the scripts that boot Debian's kernels in QEMU, after they have set $target to their download directory.
# Creates $scratch, which is removed on exit.
PATH=$PATH:/usr/sbin
mkdir -p "${target:?}/apt/lists/partial"
scratch=$(mktemp -d "$target/run.XXXXXX")
trap 'jobs -pr | xargs -r kill || true; wait; rm -rf "$scratch"' EXIT

# Options of apt, which callers may extend. The host's package lists are not changed.
apt=(-qq -o "Dir::State::Lists=$target/apt/lists" -o "Dir::Cache=$target/apt")

# unpack DIRECTORY PATTERN PACKAGE..: extracts those of the packages and their dependencies that match PATTERN.
unpack() (
  [ ! -d "$target/$1" ] || exit 0
  cd "$(mktemp -d -p "$scratch")" || exit
  apt-get "${apt[@]}" update
  apt-cache "${apt[@]}" depends --recurse --important "${@:3}" | grep -E "^($2)" | xargs apt-get "${apt[@]}" download
  for package in *.deb; do dpkg -x "$package" files; done
  mv files "$target/$1"
)

# add_module ROOT KERNEL MODULE: copies a module, and lists it in ROOT/modules/order after its dependencies.
add_module() {
  local file dependency copy=/modules/${3//-/_}.ko
  [ ! -e "$1$copy" ] || return 0
  file=$(find "$target/$2" -name "${3//[-_]/[-_]}.ko*")
  [ -n "$file" ] || return 0 # the module is built into the kernel
  xz -dcf "$file" >"$1$copy"
  for dependency in $(grep -azoP '^depends=\K.*' "$1$copy" | tr ',\0' '  '); do
    add_module "$1" "$2" "$dependency"
  done
  echo "$copy" >>"$1/modules/order"
}

# initramfs ROOT KERNEL INIT MODULE..: adds busybox, the scripts and the modules to ROOT, and packs it as ROOT.cpio.
initramfs() {
  local module
  mkdir -p "$1"/{bin,modules}
  cp "$target/busybox/bin/busybox" "$1/bin"
  cp scripts/qemu/boot.sh "$1"
  cp "$3" "$1/init"
  # File systems request crc32c at run time, so it is not among their dependencies.
  for module in crc32c_{generic,cryptoapi} virtio_net "${@:4}"; do add_module "$1" "$2" "$module"; done
  (cd "$1" && find . | cpio --quiet -o -H newc) >"$1.cpio"
}
