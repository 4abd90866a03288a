package allreduce

import (
	"context"
	"reflect"
	"runtime"
	"time"

	"github.com/ringo-ccl/ringo/allreduce/internal/errs"
	"github.com/ringo-ccl/ringo/pipeline"
)

var errInOperator = errs.Invalidf("a reduction operator called the group that is running it, which would deadlock; " +
	"make the call after the collective returns")

// operatorPatience is how long a call from a user-defined operator waits for a group that is running
// one, before it concludes that it is waiting for itself.
const operatorPatience = time.Second

// inOperator reports whether the caller is a user-defined operator invoked by a collective of g, and so
// must not wait for that collective.
//
// A collective cannot cheaply record which goroutine runs it, and the caller's stack shows only that it is
// inside a collective of some group. inOperator therefore waits for up to operatorPatience. If the
// collective of g ends meanwhile, it was not the caller's.
func (g *Group) inOperator(ctx context.Context) bool {
	seq := g.operatorSeq.Load()
	if seq == 0 || !withinCollective() {
		return false
	}

	const polls = 1000
	ticker := time.NewTicker(operatorPatience / polls)
	defer ticker.Stop()
	for range polls {
		if g.operatorSeq.Load() != seq || ctx.Err() != nil {
			return false
		}
		<-ticker.C
	}
	return true
}

// withinCollective reports whether the calling goroutine is running a collective.
func withinCollective() bool {
	run := runtime.FuncForPC(reflect.ValueOf((*pipeline.Runner).Run).Pointer()).Name()

	const maxDepth = 256 // between the operator and its call of the group
	var callers [maxDepth]uintptr
	n := runtime.Callers(0, callers[:])
	frames := runtime.CallersFrames(callers[:n])
	for {
		frame, more := frames.Next()
		if frame.Function == run {
			return true
		}
		if !more {
			return false
		}
	}
}
