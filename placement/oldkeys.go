package placement

import "cmp"

// Some files of version 1 have other names for three keys. The types in this file decode both names. If a file
// has both, the current name wins.

// storedNode is a Node in a topology file.
type storedNode struct {
	Node
	Place string `json:"place"` // now location
	Cards int    `json:"cards"` // now nics
}

func currentNodes(stored []storedNode) []Node {
	nodes := make([]Node, len(stored))
	for i, n := range stored {
		nodes[i] = n.Node
		nodes[i].Location = cmp.Or(n.Location, n.Place)
		nodes[i].NICs = cmp.Or(n.NICs, n.Cards)
	}
	return nodes
}

// storedPreference is a Preference in a hint.
type storedPreference struct {
	Preference
	Room int `json:"room"` // now capacity
}

func currentPreferences(stored []storedPreference) []Preference {
	levels := make([]Preference, len(stored))
	for i, p := range stored {
		levels[i] = p.Preference
		levels[i].Capacity = cmp.Or(p.Capacity, p.Room)
	}
	return levels
}
