#!/usr/bin/env bash
# Prints the path of a user-mode emulator for arm64, or nothing on an arm64 host. If there is none in
# PATH, it unpacks Debian's or Ubuntu's into DIR, which needs no root.
#
#   qemu.sh DIR
set -euo pipefail
dir=$1
case $(uname -m) in aarch64 | arm64) exit ;; esac
if PATH=$PATH:$dir command -v qemu-aarch64; then exit; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
download() { (cd "$work" && apt-get -qq -o Acquire::Retries=3 download "$1" >&2); }

# The static executable moved to qemu-user in Debian 13.
for package in qemu-user-static qemu-user; do
  download $package || { apt-get -qq update >&2 && download $package; } || continue
  dpkg-deb --fsys-tarfile "$work/$package"_*.deb | tar -x -C "$work" --wildcards './usr/bin/qemu-aarch64*' || continue
  if program=$work/usr/bin/${package/user/aarch64} && [ -f "$program" ]; then
    install -D "$program" "$dir/qemu-aarch64"
    echo "$dir/qemu-aarch64"
    exit
  fi
done
echo "cannot download QEMU with apt-get; put qemu-aarch64 in PATH" >&2
exit 1
