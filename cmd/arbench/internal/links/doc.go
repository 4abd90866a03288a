// Package links measures latency and bandwidth within hosts, within racks and across rack uplinks.
// It also detects slow hosts and links, and compares the cost model of package placement with
// measured AllReduce times.
//
// All ranks call [Measure]. Disjoint host pairs are measured concurrently in a round-robin schedule
// of at most 63 rounds.
package links
