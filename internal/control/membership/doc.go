// Package membership decides which processes belong to a group.
//
// A lineage is a sequence of groups, the generations, each derived from the previous one by Shrink or
// Grow. Its only authority is one [Record] in the rendezvous store, which changes by compare-and-swap.
// The store provides the consensus; see docs/reference/failures.md for the resulting guarantees.
//
// A participant is a process that is a member of a lineage, or has asked to join it. Each participant writes
// one key, its presence, which holds its requests and disappears when its lease ends. It watches only a small
// set of public keys. One participant, the coordinator, watches all keys and publishes the outcomes, so a
// membership change takes O(n) messages. (A watch covers all lineages of a job. If k processes each
// coordinate some lineage, a change therefore takes k times as many messages.) Safety does not depend on
// there being one coordinator, because every write is conditional on the state it was derived from.
//
// For example, rank 2 of four crashes, and rank 0 is the coordinator:
//
//  1. Rank 1 sees its connection end, and writes an abort. All members read it, and their calls fail.
//  2. Ranks 0, 1 and 3 call Shrink, and each writes a vote to its presence.
//  3. Rank 0 finds that rank 2 has failed, and that all others have voted. It commits a record without rank 2.
//  4. The three ranks read the new record and connect to each other. Shrink then returns.
//
// The comments use these terms:
//
//   - A run is a sequence of generations that starts with all ranks of a job. It is abandoned once no member
//     holds a lease.
//   - A slot is a place in the group. It is the rank that a process asks for, and does not change when Shrink
//     renumbers the ranks.
//   - A worker is a participant that asks for no slot. The coordinator gives it one, and a launch rank.
//   - A candidate is a participant that has asked to join, and is not a member yet.
//   - A member is new from its admission to a running group until a generation that includes it has
//     connected.
//   - A member is missing if its lease has ended although it has not left. It need not have failed.
//   - A beacon is the socket on which a member answers pings and other requests of the control channel.
//   - The store is embedded if one of the ranks serves it.
//
// The code has three layers:
//
//	policy     join.go, recovery.go   when to vote, to try again and to give up
//	           stuck.go               when Recover excludes a live member
//	           locate.go              which ranks to drop after a link failure
//	           review.go              which members the coordinator gives up
//	           hangup.go, vanish.go   signs that a member with a lease has exited
//	           eviction.go            why a member is evicted, for the log
//	           peers.go               the state of each peer, as a generation's users see it
//	protocol   machine.go             one participant, as a state machine without I/O
//	           coordinator.go         the rules by which the record changes
//	           auto.go                the rules for workers
//	           history.go             the comparison of the members' collectives
//	runtime    node.go, driver.go     one machine, connected to the store and the clock
//	           session.go, lease.go   what the nodes of a process share
//	           restart.go             what a worker does if the store restarts without its state
//	           family.go, channel.go  the control channel
//	           detector.go            the failure detector
//
// To read it, start with the keys in view.go and the diagrams above the types machine and tally. The tests
// run all three layers in a deterministic simulation; see system.go.
package membership
