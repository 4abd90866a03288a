// Package kube simulates a cluster whose scheduler is the real kube-scheduler 1.37, with its default plug-ins and gangs. There is no API
// server: what the scheduler binds and evicts comes back to it from this package.
//
// [Run] is [cluster.Run] with kube-scheduler as its scheduler. Each job is a PodGroup of pods with one GPU each. All of it runs in a bubble of
// testing/synctest, whose clock is the simulation's, and in which the scheduler has decided when all its goroutines wait.
//
// The pods have the job's Priority, as a whole number. A job of higher priority can have others stopped, each as a whole.
//
// It differs from a real cluster in two ways. A gang that was rejected is tried again at once when there may be room, and not within ten
// seconds. And equal placements are drawn from the simulation's seed, so that the same seed gives the same events.
package kube
