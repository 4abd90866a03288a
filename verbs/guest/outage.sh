#!/bin/sh
# Checks that a transfer survives a link that drops all packets for 8 s. It once stalled for an unknown
# reason (see docs/limits.md), so it is not a regular test. To run it, add "two_guests outage.sh" to test.sh.
set -e
export RINGO_TRANSPORT=shm,verbs

sent() { cat /sys/class/net/eth0/statistics/tx_bytes; }

before=$(sent)
[ $RINGO_RANK = 0 ] || {
  until [ $(($(sent) - before)) -gt 200000 ]; do sleep 0.05; done
  /bin/tc qdisc add dev eth0 root netem loss 100%
  sleep 8
  /bin/tc -s qdisc show dev eth0 >/tmp/qdisc
  /bin/tc qdisc del dev eth0 root
} &
arbench -w 0 --sizes 64K -n 15 --budget 1h --timeout 1m >/tmp/out 2>&1 || { cat /tmp/out; exit 1; }
wait
[ $RINGO_RANK = 0 ] || grep "dropped [1-9]" /tmp/qdisc
