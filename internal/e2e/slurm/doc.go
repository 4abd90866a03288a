// Package slurm tests placement hints against a real Slurm installation with 8 virtual nodes under
// two leaf switches. The tests require root and Debian's Slurm packages; "make test-field" runs
// them.
package slurm
