# shellcheck shell=sh
# Sourced by PID 1 of an emulated machine: sets up commands, devices and the network.
/bin/busybox --install -s /bin
trap 'sync; poweroff -f' EXIT
export PATH=/bin:/disk/bin
mkdir -p /proc /sys /dev /tmp /disk
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs dev /dev
while read -r module; do insmod "$module"; done </modules/order
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
