#!/usr/bin/env bash
# Tests "arbench vs" on emulated hosts with the programs of "make build peers". .ci/release versus runs it.
set -euo pipefail
cd "$(dirname "$0")/../.."
work=$(mktemp -d)
trap '[ $? = 0 ] || cat "$work/out"; rm -rf "$work"' EXIT

# versus FLAG... fails if any configuration does, or if one is so fast that it must have bypassed the network.
versus() {
  echo "== $*"
  bin/arbench vs --rounds 1 -n 1 -w 0 --data rewritten "$@" >"$work/out"
  awk -F ' [|] ' '
    function seconds(text) { return text * (text ~ / s$/ ? 1 : text ~ / ms$/ ? 1e-3 : 1e-6) }
    /^- failed/ { failed = 1 }
    $2 == "*lower bound*" { bound = seconds($3) }
    $4 ~ /% to / && seconds($3) < 0.9 * bound { failed = 1 }
    END { exit failed || !bound }' "$work/out"
}

versus openmpi,mpich,gloo,baidu --emulate 3 --gbit 0.1 --latency 1ms --sizes 256K,1M --plot "$work/lines.svg"
grep -q 'lower bound' "$work/lines.svg"
versus openmpi,mpich,gloo,baidu --emulate 2 -np 4 --gbit 0.1 --latency 1ms --sizes 1M -C allreduce,alltoall --quick
versus openmpi,mpich --emulate 3,flow=0.05,loss=0.002,sites=001,uplink=0.05,distance=2ms --gbit 0.1 --sizes 1M --quick
versus openmpi --emulate random --seed "${RINGO_TEST_SEED:-1}" --sizes 1M --quick --forced ring,one-conn
versus openmpi,mpich --emulate 2 --gbit 2 --latency 100us -C gradients,fused --only ring+eager1m+huge,ucx128k+huge

# The data in a host's queue delays the store's packets by more than the default peer timeout.
versus openmpi --emulate 2 --gbit 0.004 --sizes 4M --only default --limit 2m

# No machine carries this network. The one that the report names instead must get a verdict.
versus openmpi --emulate 4 --gbit 400 --latency 100us --sizes 4M --only default --rounds 3
advice=$(sed -n 's/^- no verdict: .* try \(.*\)\. Small.*/\1/p' "$work/out")
versus openmpi ${advice:?the report names no network} --sizes 4M --only default --rounds 3
grep -q '| undecided |' "$work/out"

# Gloo's other operations, on this host.
bin/arbench vs gloo -t tcp -np 3 -C allreduce,allgather,broadcast -d bfloat16 --sizes 40004 --rounds 1 >"$work/out"
grep '^- gloo: Gloo of PyTorch' "$work/out"
if grep -q '^- failed' "$work/out"; then
  exit 1
fi
