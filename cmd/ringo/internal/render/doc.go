// Package render adds placement hints to Kubernetes manifests and Slurm batch scripts, and
// translates them into MPI host files and torchrun commands.
//
// No scheduler supports every part of a hint. The parts that a target cannot express are listed in
// [Result].Unsupported and in comments in the output. For gang schedulers whose topology constraints
// are hard, a preference becomes a sequence of increasingly relaxed submissions.
package render
