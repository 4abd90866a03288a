// Package render adds placement hints to Kubernetes manifests and Slurm batch scripts, and
// translates them into host files for Open MPI.
//
// Real jobs need volumes, tolerations and options that are specific to their cluster, so the hint goes into
// the user's own file instead of a generated one. The scheduler needs no plugin. A plugin for kube-scheduler
// would have to follow every Kubernetes release, and would gain almost nothing over a hint.
//
// A hint affects where and when a job runs, but never what it is granted. No target writes a number
// of nodes, tasks or pods, or an amount of any resource, into the job's request. A mistake in Ringo's
// picture of the cluster thus cannot change what the job gets. Even Slurm's --nodes could change that, because
// options such as --gres apply to each node.
//
// A hint never makes a scheduler use exactly the nodes that Ringo has chosen. The job would stay pending if
// another job took one of them first. Nor is a job submitted with a strict constraint and later again with a
// looser one, because it would lose its place in the queue.
//
// No scheduler supports every part of a hint. The parts that a target cannot express are listed in
// [Submission].Unsupported. The order of the ranks is not among them, since Ringo orders its rings
// by topology wherever the ranks run.
package render
