// Command arbench benchmarks Ringo's collectives and validates every element of their results. By
// default it launches the ranks as local processes. Under a launcher (torchrun, mpirun, srun or a
// Kubernetes indexed Job) it runs as a single rank.
//
//	arbench -np 4 -b 1K -e 64M
//	mpirun -n 8 arbench -C reducescatter -d bfloat16 -J result.json
//	arbench plan -a ring -np 4 --check
//
// Its flags, output and exit status follow nccl-tests where possible. Run arbench -h for details.
package main
