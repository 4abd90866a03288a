#!/usr/bin/env bash
# Runs a command with GOOS=windows, such that go test and go run execute their programs under Wine. It
# needs an amd64 host. DIR holds Wine's files, and is reused.
#
#   wine.sh DIR go test -run Platform ./allreduce
set -euo pipefail
dir=$(realpath -m "$1")
shift
if ! command -v wine >/dev/null; then
  echo "Wine is not installed; run make setup FOR=wine" >&2
  exit 1
fi

# The overrides keep Wine from offering to download Mono and Gecko.
export WINEPREFIX=$dir/prefix WINEARCH=win64 WINEDEBUG=-all WINEDLLOVERRIDES='mscoree=;mshtml='
mkdir -p "$WINEPREFIX" "$dir/bin"

# Wine's background processes inherit the output of the program that starts them, and go test would wait
# for them to close it. Start them here, and keep them running until the command ends.
wineserver --persistent >/dev/null 2>&1
trap 'wineserver --kill; wineserver --wait' EXIT
wine wineboot >"$dir/wineboot.log" 2>&1

# The Go runtime needs ProcessPrng, which Wine 8.0 lacks. Link a DLL without code that forwards it to
# RtlGenRandom, which takes the same arguments.
dll=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
if [ ! -e "$dll" ]; then
  printf 'LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$dir/prng.def"
  ld -m i386pep --shared --entry 0 -o "$dll" "$dir/prng.def"
fi

# The go command looks for a program with this name to run executables of another platform.
printf '#!/bin/sh\nexec wine "$@"\n' >"$dir/bin/go_windows_amd64_exec"
chmod +x "$dir/bin/go_windows_amd64_exec"
PATH=$dir/bin:$PATH GOOS=windows GOARCH=amd64 CGO_ENABLED=0 "$@"
