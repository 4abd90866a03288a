// Package membership decides which processes belong to a group.
//
// A lineage is a sequence of groups, the generations, each derived from the previous one by Shrink or
// Grow. Its only authority is one [Record] in the rendezvous store, which changes by compare-and-swap.
// The store provides the consensus; see docs/reference/failures.md for the resulting guarantees.
//
// Each participant writes one lease-bound key with its presence and its requests, and watches a small
// set of public keys. One participant, the coordinator, watches all keys and publishes the outcomes,
// so a membership change takes O(n) messages. (The watches cover all lineages of a job, which multiplies
// that by the number of processes that coordinate one.) Safety does not depend on there being one
// coordinator, because every write is conditional on the state it was derived from.
//
// The code has three layers:
//
//	policy     join.go, recovery.go   when to vote, to try again and to give up
//	           locate.go              which ranks to drop after a link failure
//	           review.go              which members the coordinator gives up
//	           peers.go               the state of each peer, as a generation's users see it
//	protocol   machine.go             one participant, as a state machine without I/O
//	           coordinator.go         the rules by which the record changes
//	runtime    node.go, driver.go     one machine, connected to the store and the clock
//	           session.go, lease.go   what the nodes of a process share
//	           family.go, channel.go  the control channel
//	           detector.go            the failure detector
//
// To read it, start with the keys in view.go and the diagrams above the types machine and tally. The tests
// run all three layers in a deterministic simulation; see system.go.
package membership
