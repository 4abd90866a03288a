#!/bin/bash
# Usage: RINGSIM=path/to/ringsim simulate.sh DIR
#
# Runs the simulations for hintstudy and writes their summaries to DIR. Existing summaries are kept,
# so an interrupted study can be resumed.
set -euo pipefail
out=$1
mkdir -p "$out"
racks=$(dirname "$0")/racks.yaml

# compare NAME WORKLOAD FLAG... runs one comparison and prints the elapsed time.
compare() {
	[ ! -e "$out/$1.json" ] || return 0
	local began=$SECONDS
	"$RINGSIM" compare --cluster 32x4 --summary "$out/$1.json" --generate "$2" "${@:3}" \
		>/dev/null 2>"$out/errors" || { cat "$out/errors"; exit 1; }
	echo "$1: $((SECONDS - began)) s"
}

n=10
for policy in fifo fifo-backfill smallest srtf srsf las tiresias tiresias-time gittins \
	optimus themis gavel pollux synergy drs runai specon auto; do
	seeds=20
	# These policies are slow to simulate.
	case $policy in optimus | pollux | drs) seeds=10 ;; auto | specon) seeds=5 ;; esac
	compare "policies-$n-$policy" philly,load=0.8,jobs=5000,elastic=0.5 --policy "$policy" --restart 30s \
		--hints none,place,order,wait,defragment --seeds $seeds
	n=$((n + 1))
done
for policy in fifo las tiresias; do # rank-by-rank placement
	compare "policies-$n-$policy" philly,load=0.8,jobs=5000,elastic=0.5 --policy "$policy" --restart 30s \
		--placement spread --hints none,place,order,wait,defragment --seeds 20
	n=$((n + 1))
done
for policy in fifo las tiresias; do
	compare "policies-$n-$policy" philly,load=0.8,jobs=5000,elastic=0.5 --policy "$policy" --restart 30s \
		--cluster "$racks" --hints none,place,order,wait,defragment --seeds 20
	n=$((n + 1))
done

n=10
for policy in fifo tiresias pollux; do
	seeds=10
	[ "$policy" != pollux ] || seeds=5
	for jobs in philly,load={0.5,0.8,1},jobs=5000 multi,load={0.5,0.8,1},jobs=1000; do
		for gbits in 1 10 25 100; do
			compare "links-$n" "$jobs,elastic=0.5" --policy "$policy" --gbit $gbits --restart 30s --hints none,wait --seeds $seeds
			n=$((n + 1))
		done
	done
done
