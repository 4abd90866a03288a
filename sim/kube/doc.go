// Package kube runs kube-scheduler 1.37, with its default plugins and gang scheduling, inside the
// simulator. A fake client and fake informers replace the API server.
//
// Each job is a PodGroup of single-GPU pods. Pod priority is the job's Priority rounded to an
// integer, and preemption evicts whole jobs.
//
// The simulation runs in a testing/synctest bubble whose clock tracks simulated time. A scheduling
// pass is complete when the active queue is empty and all goroutines are blocked.
//
// Scheduling differs from a real cluster in two ways. A rejected gang is retried as soon as it may
// fit, rather than after a backoff of up to ten seconds. Ties between scores are broken using the
// simulation's seed, so runs are deterministic.
package kube
