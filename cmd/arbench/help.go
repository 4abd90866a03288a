package main

// What help and the man page say beside the flags.
const (
	arbenchHelp = `Measures collectives and checks every element of their results.

It starts -np ranks on this machine. Under torchrun, mpirun, srun or a
Kubernetes indexed Job it is one rank, and starts nothing.`

	examples = `arbench -np 8 -b 4 -e 1G -f 2 -d bfloat16      # 8 ranks here
arbench -C allgather,broadcast -J result.json --plot busbw.svg
mpirun -np 4 arbench -b 1M -e 256M             # one rank per process`

	exitStatus = `0  all ran and every element was right
1  a rank failed, an element was wrong, or it was slower than --min-busbw
2  the command line or the environment makes no sense`
)
