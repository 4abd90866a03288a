// Package slurm tests placement hints and ringsim against a real Slurm installation with virtual
// nodes. The tests require root and Debian's Slurm packages; ".ci/run hosts" and
// "make study NAME=fidelity" run them.
package slurm
