#!/bin/sh
# The commands that docs/guides/launching.md#ssh quotes.
set -e
cp recovery train

ringo run --hosts host1,host2 ringo doctor

ringo run --hosts host1:2,host2:2 ./train

cat >hosts <<END
host1:2
host2:2
trainer@host3:2
END
ringo run --hostfile hosts -x DATA=/data/images ./train

ringo run --hostfile hosts --spares 2 ./train
