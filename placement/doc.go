// Package placement chooses nodes and a ring order for the ranks of a job, and predicts how
// placement affects AllReduce time.
//
// A [Topology] is a hierarchy of levels, such as node, rack and cluster. A domain is one instance
// of a level, such as rack 7. A location is the path of domains that contain a rank, outermost
// first: "block=b1/rack=r7/node=n3".
//
// [Advise] turns a topology and a [Job] into a [Hint], which package render translates for a
// specific scheduler. [Best] places a job, [Order] orders its ring, and [Score] and [Explain]
// evaluate a given placement. The package performs no I/O.
//
// # Cost model
//
// A ring AllReduce among P ranks takes 2(P-1) steps. In each step, every rank sends bytes/P to its
// successor, and the step lasts as long as its slowest message:
//
//	latency + k·bytes/P / bandwidth
//
// Here k is the number of messages that cross the same NIC or uplink in the same direction. Within
// a node, k is 1.
//
// The link model is from R. Hockney, "The communication challenge for MPP", 1994. The step count is
// from P. Patarasuk and X. Yuan, "Bandwidth optimal all-reduce algorithms for clusters of
// workstations", 2009.
// # The cost model
//
// An AllReduce among P ranks on a ring takes 2(P-1) steps, in each of which every rank sends bytes/P to the next.
// A step takes as long as its slowest message. A message within a node has a link of its own; one that leaves a
// domain shares the domain's way out, and the way into the other domain, with the job's other messages there:
//
//	latency + k·bytes/P / bandwidth
//
// where k is how many of them pass the same card or uplink in the same direction. (Latency and bandwidth as in
// R. Hockney, "The communication challenge for MPP", 1994; the steps as in P. Patarasu and X. Yuan, "Bandwidth
// optimal all-reduce algorithms for clusters of workstations", 2009.)
package placement
