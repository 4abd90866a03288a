// Package render adds placement hints to Kubernetes manifests and Slurm batch scripts, and
// translates them into host files for Open MPI.
//
// A hint affects where and when a job runs, but never what it is granted. No target writes a number
// of nodes, tasks or pods, or an amount of any resource, into the job's request.
//
// No scheduler supports every part of a hint. The parts that a target cannot express are listed in
// [Submission].Unsupported. The order of the ranks is not among them, since Ringo orders its rings
// by topology wherever the ranks run.
package render
