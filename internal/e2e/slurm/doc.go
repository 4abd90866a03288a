// Package slurm tries placement hints on a real Slurm: 8 virtual nodes on one host, below two leaf switches. Its tests need root and
// Debian's packages, and run by make test-field.
package slurm
