#!/usr/bin/env bash
# Provides DIR/bin/sshd and DIR/bin/tcsh unless they are in PATH. It only unpacks their packages, because
# installing openssh-server would start it on this machine. Requires root on Debian or Ubuntu.
#
#   install.sh DIR
set -euo pipefail
dir=$1
PATH=$dir/bin:$PATH
apt() { apt-get -o Acquire::Retries=3 -qq "$@"; }

# unpack PACKAGE extracts it to $dir/root and installs the libraries that it needs.
unpack() {
  apt update
  apt install -y --no-install-recommends --no-upgrade openssh-client \
    $(apt-cache depends "$1" | sed -n 's/^  Depends: \(lib.*\)/\1/p') >/dev/null
  mkdir -p "$dir/bin"
  (cd "$dir" && apt -o APT::Sandbox::User=root download "$1" && dpkg-deb -x "$1"_*.deb root && rm "$1"_*.deb)
}

if ! command -v tcsh >/dev/null; then
  unpack tcsh
  cp "$(find "$dir/root" -type f -path '*/bin/tcsh')" "$dir/bin/"
fi

if ! command -v sshd >/dev/null; then
  unpack openssh-server
  options= # since OpenSSH 9.8, sshd consists of several programs
  for part in Session Auth; do
    program=$dir/root/usr/lib/openssh/sshd-${part,}
    if [ -x "$program" ]; then options+=" -o 'Sshd${part}Path=$program'"; fi
  done
  printf '#!/bin/sh\nexec "%s"%s "$@"\n' "$dir/root/usr/sbin/sshd" "$options" >"$dir/bin/sshd"
  chmod +x "$dir/bin/sshd"
fi
