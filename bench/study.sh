#!/usr/bin/env bash
# Reproduces the figures in the documentation. Run it on an idle machine, as make study NAME=STUDY.
set -euo pipefail
source "$(dirname "$0")/../.ci/env"
cd "$root"

e2e=./internal/test/e2e
GOFLAGS="$(go env GOFLAGS) -buildvcs=false -tags=noetcd"
export GOFLAGS RINGO_TEST_REQUIRE=all RINGO_TEST_TIMED=1 RINGO_TEST_SEED=${RINGO_TEST_SEED:-$RANDOM}
mkdir -p out

# measure ARGUMENT... runs tests or benchmarks and shows their output.
measure() {
  go test -count 1 -v -timeout 30m "$@"
}

# compare_with_peers PART FLAG... writes out/vs-PART.md, .csv and .json, and prints the summary.
compare_with_peers() {
  local out=out/vs-$1
  bin/arbench vs --quick --limit 30s "${@:2}" ${BASELINE:+--baseline "bin/peers/ringo.$BASELINE"} \
    --csv "$out.csv" -J "$out.json" ${VSFLAGS-} >"$out.md"
  sed '/^## Operations/,$d' "$out.md"
}

# compare_on_hosts PART FLAG... does the same on 8 emulated hosts, and also prints the time of each library. A
# call takes seconds there, so the one that validates the result is the only warm-up.
compare_on_hosts() {
  command -v tc >/dev/null || make -s setup FOR=iproute2
  compare_with_peers "$1" --emulate 8 --data rewritten -n 3 -w 0 --limit 5m "${@:2}"
  sed -n '/^| case | library /,/^$/p' "out/vs-$1.md"
}

# the comparison with MPI, as make bench-vs; PARTS=, BASELINE=REVISION, VSFLAGS= (5 min, 8 GiB)
study_peers() {
  GOFLAGS='' make build peers
  if [ -n "${BASELINE-}" ]; then
    bench/peers/baseline.sh "$BASELINE" "bin/peers/ringo.$BASELINE"
  fi

  local part
  for part in ${PARTS:-pair oversubscribed large chart}; do
    case $part in
    pair)
      compare_with_peers pair -t shm,tcp -C all,inflight:64 --budget 1.5ms --rounds 9 --restart 3 --duration 4m
      ;;
    oversubscribed)
      compare_with_peers oversubscribed -np 4,8 -C allreduce,allgather,reducescatter,alltoall,barrier \
        --data rewritten --memory unregistered --budget 4ms --rounds 6 --restart 6
      ;;
    large)
      # The other configurations took over twice as long on two cores.
      compare_with_peers large -np 8 -C allreduce:256M --data rewritten --memory unregistered --rounds 3 --restart 3 \
        --only segmented256k+huge,segmented64k+huge
      ;;
    chart)
      compare_with_peers chart -b 64 -e 16M -f 8 --data rewritten --budget 4ms --rounds 9 --restart 9 --plot out/vs-shm.svg
      ;;
    ring)
      # 56 Gbit/s and 2 µs, slowed down until two cores can drive all eight links.
      compare_on_hosts ring openmpi,mpich,baidu --gbit 1 --latency 100us --sizes 256M --rounds 2 --plot out/vs-ring.svg \
        --only default,default+huge,ring+eager1m+huge,segmented512k+eager1m+huge,ring+ucx128k+huge,in-place
      ;;
    gradients)
      # 25 Gbit/s and 50 µs, 50 times slower.
      compare_on_hosts gradients openmpi,mpich --gbit 0.5 --latency 2.5ms -C gradients,fused --rounds 1 \
        --only default,ring+eager1m+huge,ucx128k+huge,ring+ucx128k+huge
      ;;
    *)
      echo "unknown part '$part'; want pair, oversubscribed, large, chart, ring or gradients" >&2
      exit 2
      ;;
    esac
  done
}

# run_scale RANKS... prints the measurements of bench/scale for each number of local ranks.
run_scale() {
  go build -o out/ ./cmd/ringo ./bench/scale
  local ranks
  for ranks; do
    out/ringo run -np "$ranks" --label=false -- out/scale
  done
}

# scaling from 2 to 1,024 local processes and up to 16,384 simulated ranks (5 min)
study_scale() {
  go test -count 1 ./bench/scale -args -ranks 16384 -csv "$root/out/cost-model.csv"
  run_scale 2 4 8 16 32 64 128 256 512 1024 >out/ranks.csv

  out/scale -plot out/ranks.svg <out/ranks.csv
  out/scale -plot out/cost-model.svg -y seconds <out/cost-model.csv
}

# the start-up time of RANKS="256 1024" local ranks, and the ratio of the last to the first (1 min)
study_startup() {
  run_scale ${RANKS:-256 1024} | tee out/startup.csv
  awk -F, '/^job startup/ { times[++n] = $3 } END { printf "ratio: %.1f\n", times[n] / times[1] }' out/startup.csv
}

# latency on oversubscribed CPUs; CASES= lists RANKS:GROUP:BUSY (see bench/waiting)
study_waiting() {
  go run ./bench/waiting ${CASES:-2:one:0 8:one:0 8:session:0 8:process:0 2:one:2 8:load:2}
}

# the diagnosis of JOBS=100 generated jobs, for docs/guides/observability.md (root; 2 min)
study_status() {
  make -s setup FOR=gate
  measure $e2e/status -run TestGeneratedJobs -parallel 6 -jobs "${JOBS:-100}"
}

# the share of a 1 Gbit/s link that MIB=8 MiB with TLS reach on five layouts (root)
study_linerate() {
  make -s setup FOR=gate
  measure $e2e/linerate -run TestLineRate -calls 15 -mib "${MIB:-8}"
}

# bucketing, overlap and a large model, for docs/guides/training.md (root; 7 GiB)
study_ddp() {
  make -s setup FOR=gate
  measure $e2e/training -run '^$' -bench . -benchtime 1x
}

# the GoMLX adapter's overhead, and its scaling next to PyTorch DDP, for docs/guides/training.md (15 min)
study_xla() {
  make -s setup FOR="xla pytorch"
  use_xla cpu
  cd ddp/gomlx
  with_gomlx_go measure . -run '^$' -bench Overhead -benchtime 21x
  GOMLX_BACKEND=go with_gomlx_go measure . -run '^$' -bench Overhead/transformer -benchtime 21x
  with_gomlx_go measure . -run '^$' -bench Scaling -benchtime 7x
}

# the effect of placement hints, for docs/guides/placement.md (root; 12 min)
study_placement() {
  make -s setup FOR=gate
  measure $e2e/racks -skip 'Measured|Mesh' -largest 16M -healthy 20 -slowed 8 -attempts 1
}

# measured hints and process meshes on rate-limited links, for docs/guides/placement.md (root; 10 min)
study_measured() {
  make -s setup FOR=gate
  measure $e2e/racks -run MeshUplinkBytes -mesh-times

  local hints=("$e2e/racks" -run MeasuredHints -layouts 4 -attempts 1)
  measure "${hints[@]}" -jobs light-mesh,deep-mesh,alltoallv -tolerance 100
  measure "${hints[@]}" -jobs alltoall -queue 100ms -tolerance 100
  measure "${hints[@]}" -jobs ddp,mesh,alltoall # fails if a prediction is off by 10%
}

# compare_hints CLUSTER MIX LOAD JOBS POLICIES simulates 20 traces.
compare_hints() {
  echo "== $1, $2, load $3"
  GOGC=400 go run ./cmd/ringsim compare --seed 2001 --seeds 20 --restart 30s --cluster "examples/clusters/$1.yaml" \
    --generate "$2,load=$3,jobs=$4" --policy "$5"
}

# simulated hints, the best rule without hints and a free network, for docs/results/hints.md (5 min)
study_hints() {
  compare_hints small-racks gangs 0.6 2000 fifo
  compare_hints small-racks gangs 0.75 2000 fifo-backfill,tiresias
  compare_hints medium-racks gangs 0.6 2000 fifo
  compare_hints medium-racks gangs 0.7 2000 slurm
  compare_hints medium-racks gangs 0.75 2000 fifo-backfill,srtf,las,tiresias
  compare_hints racks multi 0.6 2000 fifo
  compare_hints racks multi 0.7 2000 fifo-backfill,tiresias
  compare_hints racks philly 0.7 10000 fifo
  compare_hints racks philly 0.8 10000 fifo-backfill,las
  compare_hints flat philly 0.7 10000 fifo
  compare_hints ethernet modern 0.6 4000 fifo
  compare_hints ethernet modern 0.7 4000 fifo-backfill
}

# ringsim compared with 24 real jobs on Slurm, with SEED=1 (root; 5 min)
study_fidelity() {
  make -s setup FOR="gate slurmdbd"
  measure $e2e/slurm -run TestFidelity -parallel 4 -fidelity "${SEED:-1}"
}

# the web viewer's speed with 64 ranks and with a million spans
study_viewer() {
  make -s setup FOR="npm browser"
  go build -o out/web/ ./cmd/{arbench,ringo,ringsim} ./observe/view/testdata/job
  npm --prefix observe/view/web run -s bench
}

if [ $# = 0 ]; then
  echo "usage: make study NAME=STUDY"
  describe_functions study_ bench/study.sh
  exit
fi
if ! declare -F "study_$1" >/dev/null; then
  echo "unknown study '$1'; make study lists them" >&2
  exit 2
fi
"study_$1"
