// Package sim simulates a cluster, its jobs and its scheduler in simulated time.
//
// A [Cluster] has nodes with GPUs and the links between them. Submitters hand in jobs, a [Scheduler] says who runs where, and [Costs] say
// how fast a job goes there: with [Ring], a step takes its computation and an AllReduce on the links that its ranks really have, which it
// shares with its neighbours. Package policy has the schedulers of the literature, package workload traces and made-up jobs.
//
// [Run] handles one event after the other, ordered by time, kind and number. Time is a whole number of nanoseconds. The same
// configuration gives the same events, byte by byte.
package sim
