#!/usr/bin/env bash
# Tests the RDMA transport in virtual machines with Soft-RoCE (see run.sh). A missing device fails
# the tests instead of skipping them.
set -euo pipefail
cd "$(dirname "$0")/../.."
mkdir -p out bin
CGO_ENABLED=1 go test -c -o out/verbs.test ./verbs
CGO_ENABLED=1 go test -c -o out/allreduce.test ./allreduce
for shim in dmabuf record; do gcc -O2 -Wall -Werror -shared -fPIC -o out/$shim.so verbs/guest/$shim.c -ldl; done
(cd cmd && CGO_ENABLED=1 go build -buildvcs=false -o ../bin/ ./arbench ./ringo)

echo "== one guest with two devices"
verbs/guest/run.sh --limit 1200 out/verbs.test out/allreduce.test out/dmabuf.so out/record.so bin/arbench bin/ringo -- '
set -e
measure() { # arbench verifies every element
  echo "-- arbench $*"
  arbench -t verbs -n 2 -w 1 "$@" >/tmp/out 2>&1 || { cat /tmp/out; exit 1; }
  grep -E "^ +[0-9]" /tmp/out
}
wait_running() { # waits until the benchmark has started
  until grep -q "algbw" /tmp/out; do sleep 1; done
  sleep 2
}
expect_failure() { # PID PATTERN: arbench must fail, print PATTERN and leave no process behind
  wait $1 && { echo "arbench succeeded despite the fault"; exit 1; }
  grep "arbench: " /tmp/out
  grep -q "$2" /tmp/out
  [ -z "$(pidof arbench)" ]
}
ringo devices
# The tests of rates use a model instead of a device, and would take minutes on an emulated CPU.
RINGO_TEST_REQUIRE=rdma,dmabuf,guest LD_PRELOAD=/bin/dmabuf.so verbs.test -test.v -test.timeout 5m -test.skip "^TestRateOf"
RINGO_TEST_REQUIRE=rdma allreduce.test -test.v -test.short -test.parallel 1 -test.timeout 5m \
  -test.run "^Test(CloseAfterCollective|AllToAllVCountMismatch|DefaultDriversBetweenHosts|P2PIsIndependent)/verbs"
RINGO_TEST_REQUIRE=rdma allreduce.test -test.v -test.short -test.parallel 1 -test.timeout 5m \
  -test.run "^Test(LocalCallsDoNotWait|LocalCallsDuringTraffic|FreeDuringBlockingCollective)/verbs"
for np in 2 3 4; do measure -np $np -b 4 -e 1M -f 64; done
echo "-- every collective; in an exhaustive run, also every type and operator"
all_collectives() { # RANKS TYPES OPERATORS
  arbench -t verbs -np $1 -C all -d $2 -o $3 --sizes 0,100,40000 -n 1 -w 0 >/tmp/out 2>&1 || { cat /tmp/out; exit 1; }
  echo "$1 ranks: $(grep -cE "^ +[0-9]" /tmp/out) rows, all correct"
}
all_collectives 3 bfloat16 avg
if [ "$RINGO_TEST_EXHAUSTIVE" = 1 ]; then
  for run in "1 float32 sum" "2 all sum" "2 float32 all" "4 int8 prod" "5 float32 sum" "7 bfloat16 avg" "8 float32 max"; do
    all_collectives $run
  done
fi
measure -np 2 -b 256K -e 256K --conns 2 --rdma rxe0,rxe1
for from in 1 never; do # register on demand, then copy through staging buffers
  measure -np 3 -b 4 -e 1M -f 512 --memory unregistered --register-threshold $from
done

echo "-- settings reach libibverbs"
expect_calls() { # CALLS VARIABLE=VALUE...
  want=$1; shift; rm -f /tmp/calls
  (export LD_PRELOAD=/bin/record.so "$@"; measure -np 2 --sizes 4K)
  [ "$(sort -u /tmp/calls | xargs)" = "$want" ] || { sort -u /tmp/calls; echo "want $want"; exit 1; }
}
expect_calls "gid=1 sl=0 tc=0 pkey=0 relaxed strict"
pkeys=/sys/class/infiniband/rxe1/ports/1/pkeys
mount -t tmpfs tmpfs $pkeys; echo 0x8001 >$pkeys/3; ip addr add 10.9.2.1/24 dev dummy1
expect_calls "gid=2 sl=5 tc=106 pkey=3 strict" RINGO_IB_HCA=rxe1 RINGO_IB_GID_INDEX=2 RINGO_IB_SL=5 RINGO_IB_TC=106 \
  RINGO_IB_PKEY=3 RINGO_IB_PCI_RELAXED_ORDERING=0
umount $pkeys; ip addr del 10.9.2.1/24 dev dummy1

echo "-- locked memory limit too low"
echo "user:x:1000:1000::/tmp:/bin/sh" >/etc/passwd
chmod 666 /dev/infiniband/*
chmod 1777 /tmp /dev/shm
if (ulimit -l 64; su user -c "arbench -t verbs -np 2 -e 4K") >/tmp/out 2>&1; then exit 1; fi
grep "locked memory limit is 65536 bytes" /tmp/out
for memory in registered unregistered; do # buffers that cannot be registered are copied
  (ulimit -l 8192; su user -c "arbench -t verbs -np 2 -b 16M -e 16M -n 1 -w 0 --memory $memory --register-threshold 1") >/tmp/out 2>&1 ||
    { cat /tmp/out; exit 1; }
  grep "locked memory limit is 8388608 bytes" /tmp/out | head -1
  grep -m 1 "too low to use all rails" /tmp/out
done

echo "-- a rank is killed"
arbench -t verbs -np 3 -b 1M -e 1M -n 100000 -w 0 -c 0 >/tmp/out 2>&1 & p=$!
wait_running
for k in $(pidof arbench); do [ $k = $p ] || { kill -9 $k; break; }; done
expect_failure $p "peer lost"

echo "-- the link goes down"
arbench -t verbs -np 2 -b 1M -e 1M -n 100000 -w 0 -c 0 >/tmp/out 2>&1 & p=$!
wait_running
ip link set dummy0 down
expect_failure $p "rxe0:1"
ringo devices >/tmp/out
grep "rxe0:1 .*dummy0 .*port state is" /tmp/out
grep "link_downed" /tmp/out
[ -z "$(rdma resource show mr)" ]'

# two_guests JOB runs JOB as ranks 0 and 1 in two connected guests.
two_guests() {
  local job="echo; export RINGO_WORLD_SIZE=2 RINGO_STORE=tcp://10.9.0.1:7777 RINGO_TOKEN=secret-token-for-tests; $1" first status=0
  export RINGO_GUEST_PORT=${RINGO_GUEST_PORT:-7471}
  verbs/guest/run.sh --limit 600 --host 1 bin/arbench bin/ringo verbs/guest/outage.sh -- "export RINGO_RANK=0; $job" &
  first=$!
  verbs/guest/run.sh --limit 600 --host 2 bin/arbench bin/ringo verbs/guest/outage.sh -- "export RINGO_RANK=1; $job" >out/guest2.log || status=$?
  wait $first && [ $status = 0 ] || { cat out/guest2.log; exit 1; }
}

echo "== two guests with packet loss: network counters are reported"
two_guests 'for network in eth0 eth1; do /bin/tc qdisc add dev $network root netem loss 2%; done
  port=7777
  for run in "verbs -n 2" "tcp -n 100"; do
    export RINGO_STORE=tcp://10.9.0.1:$((port += 1)) # avoid the store of the previous run
    arbench -t $run -b 64K -e 64K -w 1 >/tmp/out 2>&1 || { cat /tmp/out; exit 1; }
    [ $RINGO_RANK = 1 ] || grep "on guest[12] \(rxe0:1 (eth0)\|TCP\)" /tmp/out || { cat /tmp/out; exit 1; }
  done
  ringo devices | grep "rxe0:1 .*retransmissions"'

echo "== two guests with two ranks each and disconnected RDMA networks: fallback to TCP"
two_guests 'rdma link delete rxe0; rdma link delete rxe1
  ip link add dummy9 type dummy; ip addr add 10.8.$RINGO_RANK.1/24 dev dummy9; ip link set dummy9 up
  rdma link add rxe9 type rxe netdev dummy9; sleep 1
  guest=$RINGO_RANK
  run() { # LOCAL_RANK
    RINGO_WORLD_SIZE=4 RINGO_RANK=$((2 * guest + $1)) arbench -b 256K -e 256K -n 2 -w 1 >/tmp/out$1 2>&1
  }
  run 1 & other=$!
  run 0 && wait $other || { cat /tmp/out0 /tmp/out1; exit 1; }
  [ $guest = 0 ] || exit 0
  grep -o "transport: shm+tcp (.*verbs: rank [0-3] .*the peer did not respond" /tmp/out0 && grep "allreduce hierarchical" /tmp/out0 ||
    { cat /tmp/out0; exit 1; }'
