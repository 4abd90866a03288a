// Package render translates placement hints into Kubernetes manifests, Slurm batch scripts, MPI
// host files and torchrun commands.
//
// No scheduler supports every part of a hint. The parts that a target cannot express are listed in
// [Result].Unsupported and in comments in the output. For kube-scheduler, which supports only hard
// topology constraints, a preference becomes a sequence of increasingly relaxed submissions.
package render
