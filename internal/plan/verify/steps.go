package verify

import "github.com/ringo-ccl/ringo/internal/plan/schedule"

// This file classifies steps by what they access.

// receives reports whether o takes a message from its peer.
func receives(o schedule.Op) bool {
	switch o {
	case schedule.Recv, schedule.RecvReduce, schedule.RecvLoad, schedule.RecvFold:
		return true
	}
	return false
}

// accumulates reports whether o changes accumulators.
func accumulates(o schedule.Op) bool {
	switch o {
	case schedule.Load, schedule.Fold, schedule.RecvLoad, schedule.RecvFold, schedule.Store:
		return true
	}
	return false
}

// isCompute reports whether o may appear in both shared-memory and message phases.
func isCompute(o schedule.Op) bool {
	switch o {
	case schedule.Load, schedule.Fold, schedule.Store, schedule.Finish:
		return true
	}
	return false
}

// loadsFromPeer reports whether s, a step of rank, takes an operand from another rank's memory.
func loadsFromPeer(s schedule.Step, rank int) bool {
	return (s.Op == schedule.Load || s.Op == schedule.Fold) && s.Peer != rank
}

// touches reports how s accesses the chunks of its own rank. A read-modify-write counts as a write.
func touches(s schedule.Step, rank int) (reads, writes bool) {
	switch s.Op {
	case schedule.Send, schedule.Put:
		return true, false
	case schedule.Load, schedule.Fold:
		return s.Peer == rank, false
	case schedule.Recv, schedule.RecvReduce, schedule.Finish, schedule.Store, schedule.Copy:
		return false, true
	}
	return false, false
}

// usesSharedMemory reports whether some rank works on shared memory.
func usesSharedMemory(p *schedule.Plan) bool {
	for rank, steps := range p.Steps {
		for _, s := range steps {
			if s.Op.IsSharedMemory() || loadsFromPeer(s, rank) {
				return true
			}
		}
	}
	return false
}

// usesAccumulators reports whether some rank uses an accumulator.
func usesAccumulators(p *schedule.Plan) bool {
	for _, steps := range p.Steps {
		for _, s := range steps {
			if accumulates(s.Op) {
				return true
			}
		}
	}
	return false
}
