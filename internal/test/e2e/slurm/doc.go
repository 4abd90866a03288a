// Package slurm tests placement hints and ringsim against a real Slurm installation with virtual
// nodes. The tests require root and Debian's Slurm packages; ".ci/run hosts" runs them.
//
// TestFidelity takes five minutes and needs an idle machine, so it runs only on request:
//
//	make setup FOR="gate slurmdbd"
//	go test -v -timeout 30m ./internal/test/e2e/slurm -run TestFidelity -parallel 4 -fidelity 1
package slurm
