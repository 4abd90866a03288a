#!/usr/bin/env bash
# Installs DIR/bin/PROGRAM unless it is already there or in PATH. It unpacks PACKAGE from Debian or
# Ubuntu, which starts no service and needs no root, or else takes PROGRAM from conda-forge.
#
#   install.sh DIR PROGRAM PACKAGE
set -euo pipefail
dir=$1 program=$2 package=$3
if [ -x "$dir/bin/$program" ] || command -v "$program" >/dev/null; then exit; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
download() { (cd "$work" && apt-get -qq -o Acquire::Retries=3 download "$package"); }

if command -v apt-get >/dev/null && { download || { apt-get -qq update && download; }; }; then
  dpkg-deb -x "$work"/*.deb "$work"
  install -D "$work/usr/bin/$program" "$dir/bin/$program"
elif command -v micromamba >/dev/null; then
  micromamba create -q -y -p "$dir" -c conda-forge "$program"
else
  echo "cannot install $program with apt-get or micromamba; put it in PATH" >&2
  exit 1
fi
