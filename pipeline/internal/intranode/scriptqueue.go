package intranode

import (
	"context"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/record"
)

// A ScriptQueue holds the started scripts that are in flight. No other operation may be in flight with them. The zero
// value is empty.
//
//	oldest | done | done | has sent | has sent | waits for room | waits for its turn | newest
//	        0             done                  sent                                  len
//
// A script sends only after all earlier ones have sent, and receives only after all earlier ones are done. The lanes
// therefore carry the same messages as for blocking calls, and the oldest script never needs a slot or a block that a
// later one holds.
type ScriptQueue struct {
	scripts         [job.MaxInFlight]*Script        // used cyclically
	tracers         [job.MaxInFlight]*record.Tracer // for the script with the same index; nil until first used
	first           int                             // index in scripts
	done, sent, len int
}

// Len returns the number of scripts in q.
func (q *ScriptQueue) Len() int { return q.len }

func (q *ScriptQueue) index(i int) uint { return uint(q.first+i) % job.MaxInFlight }

// Oldest returns the job of the oldest script. q must not be empty.
func (q *ScriptQueue) Oldest() *job.Job { return q.scripts[q.first].job }

// Push begins a run of s, but sends nothing. q must hold fewer than job.MaxInFlight scripts.
func (q *ScriptQueue) Push(s *Script) {
	i := q.index(q.len)
	q.scripts[i] = s
	q.len++

	// The script may advance before the log has begun its call, so its spans need their own sequence number.
	log := s.n.control.Log
	tracer := &log.Tracer
	if tracer.Subscriber != nil {
		if q.tracers[i] == nil {
			q.tracers[i] = new(record.Tracer)
		}
		tracer = q.tracers[i]
		log.TraceAhead(tracer, s.job.Seq)
	}
	s.begin(tracer)
}

// Send sends what it can without waiting. The caller must call [Node.Notify] afterward.
func (q *ScriptQueue) Send() {
	for q.sent < q.len && q.scripts[q.index(q.sent)].send() {
		q.sent++
	}
}

// Poll does all that it can without waiting. It returns an error if the oldest script differs from the call of a peer.
// A later script reports that only once it is the oldest. The caller must call [Node.Notify] afterward.
func (q *ScriptQueue) Poll() error {
	q.Send()
	for ; q.done < q.sent; q.done++ {
		s := q.scripts[q.index(q.done)]
		if !s.receive(1) {
			break
		}
		if s.reduction != nil {
			s.reduce()
		}
	}

	if oldestIsReceiving := q.done == 0 && q.sent > 0; oldestIsReceiving {
		return q.scripts[q.first].checkNext()
	}
	return nil
}

// TryPop removes the oldest script if it is done, and reports whether it has.
func (q *ScriptQueue) TryPop() bool {
	if q.done == 0 {
		return false
	}

	q.scripts[q.first] = nil
	q.first = int(q.index(1))
	q.done--
	q.sent--
	q.len--
	return true
}

// RunOldest completes and removes the oldest script, and advances the others as far as it can without waiting for them.
func (q *ScriptQueue) RunOldest(ctx context.Context) error {
	s := q.scripts[q.first]
	for {
		if err := q.Poll(); err != nil {
			return err
		}
		if q.TryPop() {
			s.n.Notify()
			return nil
		}

		if err := s.n.Wait(ctx, q.condition()); err != nil {
			return err
		}
	}
}

// condition returns what the oldest script is waiting for, after Poll has left it incomplete.
func (q *ScriptQueue) condition() Condition {
	s := q.scripts[q.first]
	if q.sent == 0 {
		return s.sendCondition()
	}
	return s.receives[s.received].lane.MessageCondition(false)
}

// Clear removes all scripts after a failure.
func (q *ScriptQueue) Clear() { *q = ScriptQueue{} }
