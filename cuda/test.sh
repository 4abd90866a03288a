#!/usr/bin/env bash
# Tests GPU buffers without a GPU, using the fake driver in cuda/fakedriver.
#
#   test.sh              run all sections except costly
#   test.sh SECTION...   run some of: assemble rules unit costly mutants latency collectives faults doctor peers rdma cuda12
#
# make test-gpu runs the checks for a real GPU.
set -euo pipefail
cd "$(dirname "$0")/.."
source .ci/env
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
lib=$root/out/cuda
export CGO_ENABLED=1 # package cuda cannot load a driver without it
export PATH=$work:$PATH RINGO_TEST_REQUIRE=cuda,${RINGO_TEST_REQUIRE-} RINGO_TEST_CUDA_LEDGER=$work/ledger
mkdir "$RINGO_TEST_CUDA_LEDGER"

use_fake_driver() { # VERSION
  need_setup cuda "$tools/cuda$1"
  cuda/fakedriver/build.sh "$lib" "$1"
  export LD_LIBRARY_PATH=$lib RINGO_TEST_CUDA_VERSION=$1
  RINGO_TEST_REQUIRE+=,fakecuda
}

build_commands() {
  [ -e "$work/arbench" ] && return
  go build -C cmd -buildvcs=false -tags noetcd -o "$work/" ./arbench ./ringo
  gcc -O2 -Wall -Werror -shared -fPIC -o "$work/dmabuf.so" verbs/guest/dmabuf.c -ldl
}

check_leaks() { # fails if any process's ledger has a nonzero count
  local f
  for f in "$RINGO_TEST_CUDA_LEDGER"/*; do
    [ -e "$f" ] || continue
    [ -z "$(od -An -v -i "$f" | tr -d ' 0\n')" ] ||
      { echo "leaked (memory streams events contexts registrations mappings modules misuses):$(od -An -td8 "$f")"; exit 1; }
  done
  rm -f "$RINGO_TEST_CUDA_LEDGER"/*
}

assemble() {
  echo "== the PTX assembles for old and new GPUs"
  need_setup nvcc "$tools/nvcc13"
  "$tools/nvcc12/bin/ptxas" -arch=sm_60 -o /dev/null cuda/kernels/reduce.ptx
  "$tools/nvcc13/bin/ptxas" -arch=sm_120 -o /dev/null cuda/kernels/reduce.ptx
  "$tools/nvcc12/bin/ptxas" -arch=sm_70 -o /dev/null internal/engine/window/window.ptx
  "$tools/nvcc13/bin/ptxas" -arch=sm_120 -o /dev/null internal/engine/window/window.ptx
}

rules() {
  echo "== the fake driver enforces its rules"
  g++ -std=c++17 -Wall -Werror -I"$tools/cuda13/targets/x86_64-linux/include" -o "$work/rules" \
    cuda/fakedriver/rules_test.cpp "$lib/libcuda.so.1"
  RINGO_TEST_CUDA_LEDGER=$work "$work/rules" 2>"$work/out" || { cat "$work/out"; exit 1; }
}

unit() {
  echo "== the packages that use a GPU"
  # Most of the parallel tests wait for a timeout. The slowest package comes first.
  go test -count 1 -vet off -parallel 16 ./gpu ./cuda/... ./internal/engine/window ./examples/gpudecode
  go test -count 1 -vet off -run 'SetStream|OnCUDA' ./ddp
  check_leaks
}

costly() {
  echo "== package gpu with more rounds, and with the tests that are too slow for the gate"
  RINGO_TEST_TIMED=1 go test -count 1 -vet off -timeout 0 -parallel 16 ./gpu
  check_leaks
}

mutants() {
  echo "== a test fails without any one release, acquire or fence of the window kernels"
  local -x RINGO_TEST_CUDA_LEDGER= # failed runs may leak
  local n=0 instruction
  go test -c -vet off -o "$work/gpu.test" ./gpu
  long_calls() { # N, which is 0 for the unchanged kernels
    (cd gpu && RINGO_TEST_CUDA_WEAKEN=$1 "$work/gpu.test" -test.v -test.failfast -test.timeout 2m \
      -test.run '^TestStreamLongCalls$') >"$work/out" 2>&1 </dev/null
  }
  long_calls 0 && grep -q '^--- PASS' "$work/out" || { cat "$work/out"; exit 1; }

  # The fake driver numbers these instructions in the order of the file.
  grep -nE '\.(release|acquire|acq_rel)\b|\b(fence|membar)\.' internal/engine/window/window.ptx >"$work/orderings"
  while read -r instruction; do
    n=$((n + 1))
    if long_calls $n; then
      echo "TestStreamLongCalls passes with RINGO_TEST_CUDA_WEAKEN=$n, which weakens window.ptx:$instruction"; exit 1
    fi
    grep -q '^--- FAIL' "$work/out" || { cat "$work/out"; exit 1; } # a crash or a timeout proves nothing
    echo "needed: window.ptx:$instruction"
  done <"$work/orderings"
}

latency() {
  echo "== latency with a driver whose calls return at once; the limits need RINGO_TEST_TIMED=1"
  RINGO_TEST_CUDA_DELAYS=0 go test -count 1 -v -cpu 1,2 -run LatencyBudget ./cuda
  check_leaks
}

cuda12() {
  echo "== CUDA 12 and gorgonia.org/cu"
  use_fake_driver 12
  go test -count 1 -run 'TestGPUs|TestSameBits' ./cuda
  local toolkit=$tools/cuda12/targets/x86_64-linux
  # Unlike CGO_CFLAGS, these variables do not invalidate the build cache. Lazy binding lets the
  # program start although the fake driver lacks most functions.
  C_INCLUDE_PATH=$toolkit/include LIBRARY_PATH=$toolkit/lib/stubs \
    go test -C ddp/gorgonia/cu -count 1 -ldflags=-extldflags=-Wl,-z,lazy .
  check_leaks
}

collectives() {
  build_commands
  for transport in tcp "tcp --gpu-path staged" shm; do # split into words below
    for run in "1 float32 sum" "2 all all" "3 bfloat16,int16,float64 sum"; do
      set -- $run
      arbench --device cuda -t $transport -np $1 -C all -d $2 -o $3 --sizes 0,100,40000 -n 1 -w 0 >"$work/out" ||
        { cat "$work/out"; exit 1; }
      echo "== $transport, $1 ranks: $(grep -cE '^ +[0-9]' "$work/out") rows passed"
      check_leaks
    done
    arbench --device cuda -t $transport -np 3 -C pingpong,stream,startwait,inflight,varying,userop,prescaled \
      --sizes 0,4000 -n 1 -w 0 >"$work/out" || { cat "$work/out"; exit 1; }
    check_leaks
    arbench --device cuda -t $transport -np 2 -b 4M -e 4M -n 2 -w 0 | grep -E '^ +[0-9]'
  done

  go build -buildvcs=false -o "$work/" ./bench/internal/gpusums
  RINGO_TRANSPORT=tcp ringo run -np 2 --label=false gpusums -rounds 1 2 | grep '^|TCP|2|2|'
  check_leaks
}

rdma() {
  build_commands
  echo "== over Soft-RoCE, as a check of the emulated cluster's NICs"
  verbs/guest/run.sh --limit 300 "$work/arbench" "$lib/libcuda.so.1" "$work/dmabuf.so" -- '
  set -e
  echo
  export LD_LIBRARY_PATH=/bin RINGO_TEST_CUDA_LEDGER=/tmp/ledger
  mkdir $RINGO_TEST_CUDA_LEDGER
  measure() {
    arbench --device cuda -t verbs -np 2 -n 1 -w 0 --sizes 1M "$@" >/tmp/out 2>&1 || { cat /tmp/out; exit 1; }
  }
  measure
  grep -m 1 "GPUDirect RDMA is unavailable" /tmp/out

  export LD_PRELOAD=/bin/dmabuf.so
  measure --stages
  echo "stages with GPUDirect RDMA, in us: $(grep -A1 "#  *size  *register" /tmp/out)"
  grep -qE "^# +1048576 +0.00 +0 +0.00 +0 " /tmp/out # nothing was copied
  [ -z "$(cat $RINGO_TEST_CUDA_LEDGER/* | tr -d "\\000")" ]
  [ -z "$(rdma resource show mr)" ]' >"$work/out" || { cat "$work/out"; exit 1; }
  grep -vE "BIOS|Booting|reboot" "$work/out"
}

faults() {
  build_commands
  local -x RINGO_TEST_CUDA_LEDGER= # failed runs may leak
  echo "== failures name the device, the call and the rank"
  # Each line has a fault (CALL:N:CODE) and the expected error text.
  while read -r fail text; do
    [[ $fail = cuLaunch* ]] && transport=shm || transport=tcp
    if RINGO_TEST_CUDA_FAIL=$fail timeout 60 arbench --device cuda -t $transport -np 2 -b 4M -e 4M -n 5 >"$work/out" 2>&1; then
      echo "$fail: the injected fault was not reported"; exit 1
    fi
    grep "cuda:[01]: $text" "$work/out" | grep "rank [01]" | head -1 || { cat "$work/out"; exit 1; }
  done <<'END'
cuMemAlloc:2:2 cuMemAlloc of 4194304 bytes
cuStreamCreate:2:2 cuStreamCreate
cuMemcpyDtoHAsync:9:719 cuMemcpyDtoHAsync
cuMemcpyHtoDAsync:9:719 cuMemcpyHtoDAsync
cuEventQuery:25:700 cuEventQuery
cuLaunchKernel:2:719 cuLaunchKernel of sum_float32
END
}

doctor() {
  build_commands
  local -x RINGO_TEST_CUDA_LEDGER=
  echo "== ringo doctor names each fault"
  # Each line has variables separated by commas, the exit status and the expected text.
  while read -r variables want text; do
    status=0
    env -S "${variables//,/ }" ringo doctor -np 2 -e 128 -J /dev/null >"$work/out" 2>&1 </dev/null || status=$?
    [ $status = "$want" ] && grep -m1 -E "$text" "$work/out" || { echo "$variables:"; cat "$work/out"; exit 1; }
  done <<'END'
RINGO_TEST_CUDA_FAULT= 0 ^1 .* peer access
RINGO_TEST_CUDA_FAULT=peer-refused 0 the driver offers no peer access
RINGO_TEST_CUDA_FAIL=cuIpcOpenMemHandle:1:205 1 ^PROBLEM.*peer access is unavailable
RINGO_TEST_CUDA_FAULT=peer-zeros 1 ^PROBLEM.*pattern test failed
RINGO_TEST_CUDA_FAULT=peer-kernel-zeros 1 ^PROBLEM.*pattern test failed: a kernel
RINGO_TEST_CUDA_FAULT=peer-copy-zeros 1 ^PROBLEM.*pattern test failed: a copy
RINGO_TEST_CUDA_FAULT=export-refused 1 ^PROBLEM.*cuIpcGetMemHandle
RINGO_TEST_CUDA_PIN_LIMIT=-1,RINGO_P2P_DISABLE=1 1 ^PROBLEM.*cannot pin host memory
RINGO_TEST_CUDA_FAIL=cuInit:1:100 0 ^GPUs +none
RINGO_TEST_CUDA_FAIL=cuInit:1:803 1 ^PROBLEM.*cuInit
RINGO_TEST_CUDA_FAIL=cuModuleLoadData:1:222 1 ^PROBLEM.*cuModuleLoadData
RINGO_TEST_CUDA_FAIL=cuMemAlloc:2:2 1 ^PROBLEM.*cuMemAlloc
RINGO_TEST_CUDA_FAIL=cuStreamCreate:2:2 1 ^PROBLEM.*cuStreamCreate
RINGO_TEST_CUDA_FAIL=cuMemcpyDtoHAsync:9:719 1 ^PROBLEM.*cuMemcpyDtoHAsync
RINGO_TEST_CUDA_FAIL=cuMemcpyHtoDAsync:9:719 1 ^PROBLEM.*cuMemcpyHtoDAsync
RINGO_TEST_CUDA_FAIL=cuEventQuery:50:700 1 ^PROBLEM.*cuEventQuery
RINGO_TEST_CUDA_FAIL=cuLaunchKernel:9:719 1 ^PROBLEM.*cuLaunchKernel
END
}

peers() {
  build_commands
  bench/peers/test.sh
}

use_fake_driver 13
[ $# -gt 0 ] || set -- assemble rules unit mutants latency collectives faults doctor peers rdma cuda12
for section; do "$section"; done
