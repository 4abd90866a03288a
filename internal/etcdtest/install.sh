#!/usr/bin/env bash
# Installs etcd as DIR/bin/etcd unless it is already there or in PATH. It unpacks Debian's or Ubuntu's
# etcd-server package, which starts no service and needs no root, or else uses conda-forge.
#
#   install.sh DIR
set -euo pipefail
dir=$1
if [ -x "$dir/bin/etcd" ] || command -v etcd >/dev/null; then exit; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
download() { (cd "$work" && apt-get -qq -o Acquire::Retries=3 download etcd-server); }

if command -v apt-get >/dev/null && { download || { apt-get -qq update && download; }; }; then
  dpkg-deb -x "$work"/*.deb "$work"
  install -D "$work/usr/bin/etcd" "$dir/bin/etcd"
elif command -v micromamba >/dev/null; then
  micromamba create -q -y -p "$dir" -c conda-forge etcd
else
  echo "cannot install etcd with apt-get or micromamba; put etcd 3.4 or later in PATH" >&2
  exit 1
fi
