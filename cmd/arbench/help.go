package main

// Text shared by the help output and the man page.
const (
	arbenchHelp = `Benchmark collective operations and validate every element of their results.

By default arbench launches -np ranks on this host. Under torchrun, mpirun, srun
or a Kubernetes indexed Job it runs as a single rank.

For each size it reports the out-of-place and in-place time, algorithm bandwidth
(algbw), bus bandwidth (busbw) and number of wrong elements, like nccl-tests.`

	examples = `arbench -np 8 -b 4 -e 1G -f 2 -d bfloat16      # 8 local ranks
arbench -C allgather,broadcast -J result.json --plot busbw.svg
mpirun -np 4 arbench -b 1M -e 256M             # one rank per process`

	exitStatus = `0  success
1  a rank failed, validation failed, or bus bandwidth was below --min-busbw
2  invalid command line or environment`
)
