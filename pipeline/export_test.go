package pipeline

// WaitingFor returns the rank that the current run is blocked on, or -1.
func (r *Runner) WaitingFor() int { return r.cfg.Log.CollectivePeer() }
