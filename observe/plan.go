package observe

// A Plan identifies the steps of a collective. Together with the [Position] of every rank, it determines
// which chunks each rank sent to which other. See docs/internals/algorithms.md.
type Plan struct {
	// Collective differs from Operation.Name in a call that is built on a collective, such as a barrier.
	Collective string `json:"collective"`
	// Name is the algorithm, or the variant of it that was selected, as listed by "arbench plan".
	Name string `json:"name"`
	Root int    `json:"root,omitempty"` // 0 unless the collective has a root
	// Reordered is set if the algorithm arranged the ranks by Position.Ring instead of by their numbers.
	Reordered bool `json:"reordered,omitempty"`
	// Bruck is set if the inputs reached the ranks by a Bruck allgather instead of one message each.
	Bruck bool `json:"bruck,omitempty"`
}

// A Position is the place of a rank in the topology that its group uses to plan collectives. The numbers are
// indexes, and say nothing about the hardware by themselves. For example, two ranks with equal Host are on
// the same host.
type Position struct {
	Host   int  `json:"host,omitempty"`   // index in the ring of hosts
	Ring   int  `json:"ring,omitempty"`   // index in the ring of ranks
	Rail   int  `json:"rail,omitempty"`   // of the rank's NIC
	Shared bool `json:"shared,omitempty"` // the ranks of each host share memory
	// Site lists the zones or racks that the plans follow, outermost first, as in "0/3". It is empty if there are none.
	Site string `json:"site,omitempty"`
}
