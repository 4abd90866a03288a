package membership

// An Observer learns which processes a group has evicted, so that a launcher can replace them. It is not told about
// subgroups, nor about a group whose name another open group had first. No lock is held during the calls.
type Observer interface {
	// Applied is called with the member ID of each attempt to join.
	Applied(id string)
	// Evicted is called with the member IDs that a new generation has evicted, before it connects. A generation that
	// is too small never connects, so the application may not see it.
	Evicted(ids []string)
}

func (n *Node) isObserved() bool {
	return n.family.observer != nil && !n.lineage.isChild() && n.lineage.isFirstOfName()
}

func (n *Node) reportApplication() {
	if n.isObserved() {
		n.family.observer.Applied(n.m.self.ID)
	}
}

func (n *Node) reportEvictions(g *Generation) {
	if n.isObserved() && len(g.Evicted) > 0 {
		n.family.observer.Evicted(g.Evicted)
	}
}
