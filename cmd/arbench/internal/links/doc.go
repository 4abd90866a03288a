// Package links measures latency and bandwidth within hosts, within racks and across rack uplinks.
// It also infers sites and racks, detects slow hosts and links, and compares the cost model of package
// placement with measured AllReduce times.
//
// All ranks call [Survey]. Disjoint host pairs are measured concurrently in a round-robin schedule
// of at most 63 rounds.
//
// Every measurement ends with an exchange of its results. All ranks therefore hold the same numbers,
// take the same branches and agree on what to measure next.
package links
