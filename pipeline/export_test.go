package pipeline

// WaitingFor returns the rank that the current run is blocked on, or -1.
func (r *Runner) WaitingFor() int { return r.cfg.Log.CollectivePeer() }

// NewSelector returns the Selector of a group with the given properties.
func NewSelector(worldSize, localSize int, peerAccess bool) Selector {
	return Selector{worldSize: worldSize, localSize: localSize, peerAccess: peerAccess}
}

// WorldSize returns the number of ranks.
func (s Selector) WorldSize() int { return s.worldSize }
