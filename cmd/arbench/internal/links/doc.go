// Package links measures what messages between the hosts of a group cost: within a host, within a rack, and over the uplinks
// of racks. It finds hosts and links that are slower than the others, and says how well the cost model of package placement
// predicts an AllReduce.
//
// All ranks call [Measure]. Pairs of hosts measure at the same time, in as many rounds as it takes for each to meet the
// others, or at most 63.
package links
