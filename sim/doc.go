// Package sim is a discrete-event simulator for GPU cluster scheduling.
//
// A [Cluster] describes nodes, GPUs and the network topology. A [Submitter] supplies jobs, a
// [Scheduler] allocates GPUs to them, and a [CostModel] determines how fast each job runs on its
// allocation. The [Ring] model accounts for AllReduce time and link contention. Package policy
// implements published schedulers, and package workload provides traces and synthetic workloads.
//
// The simulation jumps from one event to the next, such as the arrival or the end of a job. With fixed time
// steps, its results would depend on the size of the step. A scheduler decides only which jobs run where, and
// the simulation computes how fast they run. All schedulers therefore pay the same costs for the same decisions.
//
// A job's ideal placement is its fastest placement on an idle cluster. Job durations and slowdowns
// are defined relative to it.
//
// [Run] is deterministic: time is an integer number of nanoseconds, simultaneous events are
// processed in a fixed order, and the same configuration always produces the same events.
package sim
