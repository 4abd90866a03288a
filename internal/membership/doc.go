// Package membership is the control plane of a job: it tracks which processes are alive.
//
// A process has one [World] per rendezvous store, shared by all its groups. A World provides an
// out-of-band allgather for bootstrap ([World.Exchange]), store failover, and a totally ordered
// event log. The log carries process failures, group aborts, status queries and join requests.
// Because all processes read it in the same order, they agree on which failure came first.
//
// Groups, transports and collectives are implemented in package allreduce.
package membership
