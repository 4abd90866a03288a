// Package placement chooses nodes and a ring order for the ranks of a job, and predicts how
// placement affects AllReduce time.
//
// A [Topology] is a hierarchy of levels, such as node, rack and cluster. The node is the innermost level, and
// the cluster the outermost. A domain is one instance of a level, such as rack 7. Its nodes reach other
// domains through a shared link, its uplink. A location is the path of domains that contain a rank, outermost
// first: "block=b1/rack=r7/node=n3". A domain is identified by its whole path, because operators reuse names
// such as r1 in every zone. A slot is the room for one rank on a node.
//
// [Advise] turns a topology and a [Job] into a [Hint], which "ringo hint" translates for a
// specific scheduler. [Best] places a job, [Order] orders its ring, and [Score] and [Explain]
// evaluate a given placement. [Measure] derives a Job from the flight records of a run. Few users know
// their job's traffic, so every process counts it at all times, and any running job can be measured.
//
// The package performs no I/O; package
// [github.com/ringo-ccl/ringo/placement/inventory] loads topologies from Slurm and Kubernetes.
//
// # Cost model
//
// Predictions come from the library's algorithm tuner. It selects the algorithm that a group with the
// default configuration would run, given the ranks that share memory, their NICs and their locations.
// It then counts the bytes that this algorithm sends through each NIC and uplink, and estimates the
// time from the topology's latencies and bandwidths (R. Hockney, "The communication challenge for
// MPP", 1994). Each rank is assumed to have its own CPU, and reductions to overlap with transfers.
//
// The choice of the algorithm also depends on the transport, which a topology does not name. If the job uses
// several NICs of a node, the model assumes RDMA. Otherwise it assumes TCP, on NICs that do not report their
// rate to the library.
package placement
