// Package membership decides which processes belong to a group.
//
// A lineage is a sequence of groups, the generations, each derived from the previous one by Shrink or
// Grow. Its only authority is one [Record] in the rendezvous store, which changes by compare-and-swap.
// The store provides the consensus; see docs/FAULT_TOLERANCE.md for the resulting guarantees.
//
// Each participant writes one lease-bound key with its presence and its requests, and watches a small
// set of public keys. One participant, the coordinator, watches all keys and publishes the outcomes,
// so a membership change takes O(n) messages. Safety does not depend on there being one coordinator,
// because every write is conditional on the state it was derived from.
//
// The protocol (machine.go and coordinator.go) is a state machine without I/O or clocks, which the
// tests run in a deterministic simulation. [Node] drives it with a real store. To read the code, start
// with the keys in view.go and the diagrams above the types machine and tally.
package membership
