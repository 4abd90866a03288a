#!/bin/sh
# The commands that docs/guides/networks.md quotes.
set -e
cp recovery train

ssh host1 printenv RINGO_ADVERTISE

RINGO_PORTS=29000-29009 ringo run --hosts host1:2,host2:2,localhost:2 ./train
