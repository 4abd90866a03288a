// Package tuner selects the algorithm for a collective from a cost model. It performs no I/O.
//
// A [Profile] holds the latency and bandwidth of each kind of link, and a [Query] describes the
// collective and the group. [Profile.Choose] estimates the time of every eligible algorithm and
// selects the fastest, with two exceptions: ranks that all share memory use [Direct] or one of
// its variants, and a ring wins a near tie.
//
// On TCP without a measured profile, the tuner does not know the network, and selects in two stages:
//
//   - The first stage uses only facts that are the same in every run. path.go lists the plausible networks, and
//     ranking.go finds the algorithm with the smallest sum of slowdowns on them. This fixes the order of the
//     reduction.
//   - The second stage uses the round trips that the group has measured, and assumes that there is a slow
//     uplink. It chooses only among plans that compute the same bits as the first choice; see order.go.
//
// The section "Selection" of docs/internals/algorithms.md has an example.
//
// The estimates apply the Hockney model to the critical path, as in Thakur, Rabenseifner and Gropp,
// "Optimization of Collective Communication Operations in MPICH" (2005). They also account for
// oversubscribed CPUs and for ranks that share a NIC or an uplink.
//
// algorithm.go lists the algorithms and their requirements, costs.go has their formulas, and
// traffic.go counts the bytes that they move through each NIC and uplink.
//
// All ranks must select the same algorithm. They therefore use rank 0's profile, estimates use
// integer arithmetic, and a query excludes anything that can differ between ranks, such as the kind
// of memory.
package tuner
