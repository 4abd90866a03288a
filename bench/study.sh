#!/usr/bin/env bash
# Measures the figures in docs/performance.md. Run it on an idle machine, as make study NAME="STUDY...".
#
# Each study saves its output in out/results/STUDY.txt, from which "go run ./bench/internal/publish STUDY"
# fills the tables of that page.
set -euo pipefail
source "$(dirname "$0")/../.ci/env"
cd "$root"

e2e=./internal/test/e2e
GOFLAGS="$(go env GOFLAGS) -buildvcs=false -tags=noetcd"
export GOFLAGS RINGO_TEST_REQUIRE=all RINGO_TEST_TIMED=1 RINGO_TEST_SEED=${RINGO_TEST_SEED:-$RANDOM}
mkdir -p out/results

# measure ARGUMENT... runs tests or benchmarks and shows their output. A test fails if a figure is beyond its
# limit. That is a result too, so the study goes on.
measure() {
  go test -count 1 -v -timeout 30m "$@" || failed=1
}

# compare_with_peers FLAG... runs arbench vs, and also writes out/vs-STUDY.md, .csv and .json. It does not use
# --restart, because rounds of the same processes are not independent, which makes the intervals too narrow.
compare_with_peers() {
  GOFLAGS='' make -s build peers >&2
  if [ -n "${BASELINE-}" ]; then
    bench/peers/baseline.sh "$BASELINE" "bin/peers/ringo.$BASELINE" >&2
  fi

  local out=out/vs-$study
  bin/arbench vs --quick --limit 30s "$@" ${BASELINE:+--baseline "bin/peers/ringo.$BASELINE"} \
    --csv "$out.csv" -J "$out.json" ${VSFLAGS-} | tee "$out.md"
  if grep -Eq '^- (failed|no verdict)' "$out.md"; then
    failed=1
  fi
}

# compare_emulated FLAG... does the same on emulated hosts.
compare_emulated() {
  command -v ip >/dev/null || make -s setup FOR=iproute2
  compare_with_peers --data rewritten --rounds 6 "$@"
}

# compare_on_hosts FLAG... compares on 8 hosts. A call takes seconds there, so the one that validates the result
# is the only warm-up.
compare_on_hosts() {
  compare_emulated --emulate 8 -n 1 -w 0 --limit 5m "$@"
}

# all operations on two local ranks, next to MPI (6 min)
study_pair() {
  compare_with_peers -t shm,tcp -C all,inflight:64 --budget 1.5ms --rounds 6
}

# waits for one operation while another has been started, next to MPI (1 min)
study_progress() {
  compare_with_peers -t shm,tcp -C acrossrecv:64,twogroups:64,listener:64,pingpong:64 \
    --data unchanged --memory unregistered --rounds 6
}

# four and eight local ranks, next to MPI (1 min)
study_crowded() {
  compare_with_peers -np 4,8 -C allreduce,allgather,reducescatter,alltoall,barrier \
    --data rewritten --memory unregistered --budget 4ms --rounds 6
}

# 256 MiB on eight emulated hosts, next to MPI and Gloo (25 min, 17 GiB)
study_ring() {
  # 56 Gbit/s and 2 µs, slowed down until two cores can carry all eight links.
  # The other libraries do not encrypt.
  RINGO_PLAINTEXT=true compare_on_hosts openmpi,mpich,gloo,baidu --gbit 0.3 --latency 375us --sizes 256M \
    --only default,default+huge,ring+eager1m+huge,ring+ucx128k+huge,in-place
}

# the gradients of ResNet-50 on eight emulated hosts, next to MPI (17 min)
study_gradients() {
  # 25 Gbit/s and 50 µs, about 80 times slower.
  # The other libraries do not encrypt.
  RINGO_PLAINTEXT=true compare_on_hosts openmpi,mpich --gbit 0.3 --latency 4ms -C gradients,fused \
    --only default,ring+eager1m+huge,ucx128k+huge,ring+ucx128k+huge
}

# small calls on a still slower network, next to MPI (1 min)
study_small() {
  # 25 Gbit/s and 50 µs, 250 times slower.
  compare_on_hosts openmpi --gbit 0.1 --latency 12.5ms -C allreduce:4K,broadcast:4K,gather:4K,alltoall:4K \
    -n 10 -w 2 --budget 400ms --only default,linear
}

# compare_on_network NAME SIZE FLAG... measures one AllReduce on an emulated network.
compare_on_network() {
  echo "== $1, $2iB"
  study=$study-${1// /-} compare_emulated --sizes "$2" -n 3 -w 3 --budget 1s --limit 90s "${@:3}"
}

# compare_all_libraries NAME CONFIGURATIONS SIZE FLAG... measures each library's default and the configurations
# that were best there in shorter trials. It adds the report to $reports.
compare_all_libraries() {
  compare_on_network "$1" "${@:3}" openmpi,mpich,gloo --only "default,default+huge,$2"
  reports+=("$1=out/vs-$study-${1// /-}.json")
}

# each library's share of the lower bound on four networks, as a chart (30 min)
study_overview() {
  local reports=()
  local rings=ring+eager1m+huge,ring+ucx128k+huge
  local connections=ring+links16,ring+links16+buckets4,ring+vcis8+buckets16

  compare_all_libraries "rack" $rings,rabenseifner+buckets32,ring+vcis8+buckets16 \
    8M --emulate 4 --gbit 0.5 --latency 250us
  compare_all_libraries "limited connections" $connections,devices8+buckets8 \
    8M --emulate 4,flow=0.1 --gbit 0.5 --latency 2.5ms
  compare_all_libraries "two zones" rabenseifner+buckets32,ring+eager1m+huge,chain,devices8+buckets8 \
    4M --emulate 8,sites=00001111,uplink=0.06,distance=25ms --gbit 0.12 --latency 625us --forced labels
  compare_all_libraries "lossy long link" $connections,devices8+buckets16 \
    8M --emulate 4,loss=0.002 --gbit 0.2 --latency 10ms

  go run ./bench/internal/shares out/results/overview.svg "${reports[@]}"
}

# compare_precision NAME SIZE TYPE [FLAG] measures an AllReduce next to Gloo's, and the error of a quantized one.
compare_precision() {
  compare_on_network "$1" "$2" gloo --only default --emulate 8 --gbit 0.2 --latency 750us -d "${@:3}"
  if [ "${4-}" = --quantized ]; then
    bin/arbench -np 8 -t tcp -a ring --sizes "$2" -n 1 -w 0 -d "${@:3}" | awk '$1 ~ /^[0-9]/ { print "error:", $NF "%" }'
  fi
  echo "measured"
}

# two million elements in each type and precision on eight emulated hosts, next to Gloo (5 min)
study_bytes() {
  compare_precision "float32" 8M float32
  compare_precision "float32 quantized" 8M float32 --quantized
  compare_precision "bfloat16" 4M bfloat16
  compare_precision "bfloat16 narrow" 4M bfloat16 --narrow
  compare_precision "bfloat16 quantized" 4M bfloat16 --quantized
}

# the time that TLS adds on loopback (1 min)
study_tls() {
  go build -o out/ ./cmd/arbench
  mkdir -p out/tls/{true,false}

  local round plaintext
  for round in {1..7}; do
    for plaintext in true false; do
      # Ranks do not encrypt what they send to their own address.
      RINGO_PLAINTEXT=$plaintext out/arbench -np 2 -t tcp --listen 127.0.0.2 -b 1K -e 16M -f 128 \
        -J "out/tls/$plaintext/$round.json" >/dev/null
    done
  done

  # Status 1 means that the second side is slower.
  out/arbench compare --alpha 0.05 out/tls/{true,false} || [ $? = 1 ]
}

build_for_nccl() {
  GOFLAGS='' make -s build >&2
  make -s -C bench/peers nccl >&2
}

# compare_with_nccl TITLE FLAG... compares ranks that share a GPU with NCCL. Starting NCCL takes seconds,
# so the same processes run all rounds. The page shows no intervals for them.
compare_with_nccl() {
  echo "== $1"
  bin/arbench vs nccl --rounds 6 --restart 6 --limit 20s "${@:2}" || failed=1
}

# blocking calls of ranks that share one GPU, next to NCCL (a GPU and NCCL 2.30; 3 min)
study_gpu() {
  build_for_nccl
  compare_with_nccl "blocking" --only default --stream=false -np 2,8 --sizes 1K,16K,256K,4M,64M,256M
}

# the same over loopback TCP (a GPU and NCCL 2.30; 2 min)
study_gputcp() {
  build_for_nccl
  local flags=(--stream=false -t tcp --sizes "1K,32K,1M,16M,128M")
  compare_with_nccl "blocking over TCP" "${flags[@]}" -np 2
  compare_with_nccl "blocking over TCP" "${flags[@]}" -np 4 --only default
}

# the ways to sum GPU buffers over loopback TCP, next to host buffers (a GPU; 1 min)
study_gpusums() {
  go build -o out/ ./cmd/ringo ./bench/internal/gpusums
  sums() { # RANKS ARGUMENT...
    RINGO_TRANSPORT=tcp out/ringo run -np "$1" --label=false out/gpusums "${@:2}"
    echo
  }

  sums 2 16 100 256
  sums 4 16 100
  RINGO_ADVERTISE=127.0.0.2 sums 2 -network TLS 16 100 # ranks encrypt unless they send to their own address
}

# the same for calls on a CUDA stream (a GPU and NCCL 2.30; 1 min)
study_gpustream() {
  build_for_nccl
  compare_with_nccl "back to back" --only default --mode throughput -np 2,8 --sizes 1K,16K,256K,4M,64M
}

# more sizes, types and collectives on a CUDA stream, and graphs (a GPU and NCCL 2.30; 3 min)
study_gpusurvey() {
  build_for_nccl
  compare_with_nccl "back to back" --only default --mode throughput -np 2,4,8 --sizes 4K,64K,1M,16M,256M,1G
  compare_with_nccl "bfloat16" --only default --mode throughput -np 8 --sizes 16K,256K,4M,64M -d bfloat16
  compare_with_nccl "other collectives" --only default --mode throughput -np 2,8 --sizes 16K,1M,64M -C reducescatter,allgather,broadcast,alltoall
  compare_with_nccl "in a graph" --only default -G 4 -np 2,4,8 --sizes 1K,16K,256K
}

# the time from a fault until the job has recovered (root; under 5 min)
study_failures() {
  make -s setup FOR=gate
  go build -tags= -o out/faults/bin/ ./cmd/ringo ./cmd/internal/faults
  out/faults/bin/faults -oracle latency -seed "$RINGO_TEST_SEED" || failed=1
}

# the language model on 1, 2 and 4 emulated hosts in ROUNDS=6, and its loss through failures (root; 6 min)
study_charlm() {
  make -s setup FOR="gate xla"
  use_xla cpu
  go build -o out/charlm/ ./cmd/ringo
  with_newest_go go -C ddp/gomlx build -o "$root/out/charlm/" ./examples/charlm

  local charlm=("$e2e/training" -run '^$' -programs "$root/out/charlm" -plot "$root/out/results/charlm.svg")
  measure "${charlm[@]}" -bench CharLMSteps -benchtime "${ROUNDS:-6}x"
  measure "${charlm[@]}" -bench CharLMFailures -benchtime 1x
}

# how long a checkpoint of sharded state stalls a job, and how long it takes (8 GiB of disk; 4 min)
study_checkpoint() {
  measure ./ddp -run '^$' -bench Checkpoint -benchtime 5x
}

# compare_hints CLUSTER MIX LOAD JOBS POLICY simulates 20 traces.
compare_hints() {
  echo "== $1, $2, load $3"
  GOGC=400 go run ./cmd/ringsim compare --seed 2001 --seeds 20 --restart 30s --cluster "examples/clusters/$1.yaml" \
    --generate "$2,load=$3,jobs=$4" --policy "$5"
}

# simulated hints, the best rule without hints and a free network (under 5 min)
study_hints() {
  compare_hints small-racks gangs 0.75 2000 fifo-backfill
  compare_hints medium-racks gangs 0.7 2000 slurm
  compare_hints racks multi 0.7 2000 fifo-backfill
  compare_hints racks philly 0.7 10000 fifo
  compare_hints racks philly 0.8 10000 fifo-backfill
  compare_hints flat philly 0.7 10000 fifo
  compare_hints ethernet modern 0.7 4000 fifo-backfill
}

# the web viewer's speed with 64 ranks and with a million spans; for development, and not published
study_viewer() {
  make -s setup FOR="npm browser"
  go build -o out/web/ ./cmd/{arbench,ringo,ringsim} ./observe/view/testdata/job
  npm --prefix observe/view/web run -s bench
}

# describe_machine prints the CPUs, the kernel and the Go version, and the GPU for a study that needs one.
describe_machine() {
  if [[ $study = gpu* ]]; then
    nvidia-smi -i 0 --query-gpu=name,driver_version --format=csv,noheader | awk -F ', ' '{ printf "one %s (driver %s), ", $1, $2 }'
  fi

  local model kind=CPUs
  model=$(sed -n '/^model name/{s/.*: //p;q}' /proc/cpuinfo)
  if grep -qw hypervisor /proc/cpuinfo; then
    kind="virtual CPUs"
  fi
  echo "$(nproc) $kind (${model:-$(uname -m)}), Linux $(uname -r | cut -d. -f1,2), $(go env GOVERSION)"
}

# run_study prints the conditions of $study, its output and, unless it was cut short, its outcome.
run_study() {
  echo "machine: $(describe_machine)"
  echo "seed: $RINGO_TEST_SEED"
  echo

  failed=0
  "study_$study"

  echo
  if [ $failed = 1 ]; then
    echo "outcome: failed"
  else
    echo "outcome: ok"
  fi
}

if [ $# = 0 ]; then
  echo "usage: make study NAME=STUDY"
  describe_functions study_ bench/study.sh
  exit
fi
for study; do
  if ! declare -F "study_$study" >/dev/null; then
    echo "unknown study '$study'; make study lists them" >&2
    exit 2
  fi
done

# A failed command ends its study, but not the following ones.
set +e
status=0
for study; do
  (
    set -e
    run_study
  ) | sed -u "s|$root/||g" | tee "out/results/$study.txt"
  grep -qx "outcome: ok" "out/results/$study.txt" || status=1
done
exit $status
