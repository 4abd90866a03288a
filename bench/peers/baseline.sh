#!/usr/bin/env bash
# Builds Ringo's side of "arbench vs" against the library at a git revision, for --baseline.
#
#   baseline.sh REVISION PROGRAM
#
# The benchmark code is that of the working tree, so both versions are measured in the same way. The
# revision must have the packages that this code imports, except for those that are copied below.
set -euo pipefail
[ $# = 2 ] || { echo "usage: $0 REVISION PROGRAM" >&2; exit 2; }
mkdir -p "$(dirname "$2")"
program=$(cd "$(dirname "$2")" && pwd)/$(basename "$2")
cd "$(dirname "$0")/../.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git archive "$1" | tar -x -C "$work"

workload=cmd/arbench/internal/workload
rm -rf "$work"/bench/*.go "${work:?}/$workload"
cp bench/*.go "$work/bench"
cp -R internal/report/{busbw,fileversion,wrap} "$work/internal/report"
cp -R $workload "$work/$workload"

cd "$work"
"${GO:-go}" build -buildvcs=false -tags noetcd -o "$program" ./$workload/standalone
