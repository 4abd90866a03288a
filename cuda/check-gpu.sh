#!/usr/bin/env bash
# Checks Ringo on the GPUs of this machine, in at most five minutes. One GPU is enough.
#
# make gpu-checks puts this script into a directory with the programs that it runs. That directory needs only Linux,
# bash and NVIDIA's driver, so you can copy it to a machine without Go or a network. make test-gpu also runs it.
#
#   check-gpu.sh [LOGDIR]    LOGDIR gets the output of each check; the default is logs, next to this script
set -uo pipefail
here=$(cd "$(dirname "$0")" && pwd)
logs=${1:-$here/logs}
mkdir -p "$logs" || exit
export PATH=$here:$PATH RINGO_TEST_REQUIRE=cuda
deadline=200 # seconds from the start, for the first group of checks

if ! output=$(timeout 60 gpusum 2>&1); then
  echo "check-gpu: cannot use a GPU: $output" >&2
  exit 1
fi

# start NAME COMMAND... runs a check in the background.
names=() pids=()
start() {
  timeout -k 10 $((deadline - SECONDS)) "${@:2}" >"$logs/$1.log" 2>&1 </dev/null &
  names+=("$1")
  pids+=($!)
}

# finish waits for the checks that have started, and reports their results.
failures=0
finish() {
  local i
  for i in "${!pids[@]}"; do
    if wait "${pids[i]}"; then
      echo "ok    ${names[i]}"
    else
      echo "FAIL  ${names[i]}, with status $?; see $logs/${names[i]}.log"
      tail -n 15 "$logs/${names[i]}.log"
      failures=$((failures + 1))
    fi
  done
  names=() pids=()
}

start cuda cuda.test -test.v
start gpu gpu.test -test.v
start example ringo run -np 4 gpusum

bench=(arbench --device cuda -np 3 -C all -d "float32,bfloat16,int8" -o "sum,avg" --sizes "0,100,400000" -n 1 -w 0)
start peer-access "${bench[@]}" -t shm
start unregistered "${bench[@]}" -t shm --memory unregistered
start no-peer-access env RINGO_P2P_DISABLE=1 "${bench[@]}" -t shm
start hosted "${bench[@]}" -t tcp --gpu-path hosted
start staged "${bench[@]}" -t tcp --gpu-path staged

# The kernels use neither shared memory nor barriers, so the sanitizer's other tools have nothing to check.
if command -v compute-sanitizer >/dev/null; then
  kernel_tests='^Test(Kernels|ReduceScaled|Convert|CopyBatches|SameBits)$'
  for tool in memcheck initcheck; do
    start $tool compute-sanitizer --tool $tool --error-exitcode 1 --report-api-errors no cuda.test -test.run "$kernel_tests"
  done
else
  echo "skip  memcheck and initcheck, because compute-sanitizer of the CUDA toolkit is not in PATH"
fi
finish

# The doctor runs alone, because it also judges speed. Its deadline leaves time to kill it.
deadline=285
start doctor ringo doctor --full -np 2 -e 4M -J "$logs/doctor.json"
finish

echo "$failures checks failed, in $SECONDS s"
[ $failures = 0 ]
