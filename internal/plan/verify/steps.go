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

// touches reports how o accesses the chunks. A read-modify-write counts as a write.
func touches(o schedule.Op) (reads, writes bool) {
	switch o {
	case schedule.Send, schedule.Load, schedule.Fold:
		return true, false
	case schedule.Recv, schedule.RecvReduce, schedule.Finish, schedule.Store:
		return false, true
	}
	return false, false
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
