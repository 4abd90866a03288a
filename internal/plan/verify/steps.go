package verify

import "github.com/ringo-ccl/ringo/internal/plan/schedule"

// isCompute reports whether o may appear in both shared-memory and message phases.
func isCompute(o schedule.Op) bool {
	return o == schedule.Finish || o == schedule.Load || o == schedule.Fold || o == schedule.Store
}

// accumulates reports whether o changes accumulators.
func accumulates(o schedule.Op) bool {
	return o == schedule.Load || o == schedule.Fold || o == schedule.RecvLoad || o == schedule.RecvFold || o == schedule.Store
}

// receives reports whether o takes a message from its peer.
func receives(o schedule.Op) bool {
	return o == schedule.Recv || o == schedule.RecvReduce || o == schedule.RecvLoad || o == schedule.RecvFold
}

// usesSharedMemory reports whether some rank works on shared memory.
func usesSharedMemory(p *schedule.Plan) bool {
	for r, steps := range p.Steps {
		for _, s := range steps {
			if s.Op.IsSharedMemory() || (s.Op == schedule.Load || s.Op == schedule.Fold) && s.Peer != r {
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
