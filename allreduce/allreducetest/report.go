package allreducetest

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"unicode"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/observe"
	"github.com/ringo-ccl/ringo/reduce"
)

// describeFailures reports the failure that stopped the ranks. The errors of other ranks are probably its
// consequences, and are left out. There are two exceptions. Panics are always reported. After a hang, so are
// the ranks' own errors, because a rank may have failed first and then hung in a deferred collective call.
func (c *Cluster) describeFailures() []string {
	c.mu.Lock()
	defer c.mu.Unlock()

	var problems []string
	cause := c.rootCause()
	if cause != nil && !errors.Is(cause.err, errSkipped) {
		problems = append(problems, cause.describeFailure())
	}
	for _, p := range c.processes {
		heldBack := c.stopping && isOwnError(p.err) // for example by a deferred call that is collective
		independent := heldBack || errors.Is(p.err, errPanic)
		if p != cause && independent {
			problems = append(problems, p.describeFailure())
		}
	}
	return problems
}

// isOwnError reports whether err is a returned error that shows no sign of coming from a group or from the
// cancellation.
func isOwnError(err error) bool {
	if err == nil || errors.Is(err, errGoexit) || errors.Is(err, errSkipped) {
		return false
	}
	_, fromGroup := errors.AsType[*allreduce.RankError](err)
	canceled := strings.Contains(err.Error(), context.Canceled.Error()) // also if it was formatted with %v
	return !fromGroup && !canceled
}

// rootCause returns the process whose failure stopped the ranks, or nil. That is not always the first process
// to return. If rank 1 fails, it first runs its deferred Close. That can make rank 0 fail and return before
// rank 1 does. The caller holds c.mu.
func (c *Cluster) rootCause() *process {
	cause := c.firstFailed
	if cause == nil {
		return nil
	}

	// Follow the blame from rank to rank, as long as the blamed rank has an error of its own.
	for range c.processes { // bounded, because two ranks can name each other
		culprit := cause.disruption.culprit
		failedItself := culprit != nil && culprit.err != nil && !errors.Is(culprit.err, context.Canceled)
		onlySlow := errors.Is(cause.disruption.err, allreduce.ErrTimeout) // the timeout came before its error
		if !failedItself || onlySlow {
			break
		}
		cause = culprit
	}
	return cause
}

// describeFailure reports the error of p, after the rank that provoked it if there is one. The caller
// holds cluster.mu.
func (p *process) describeFailure() string {
	failure := fmt.Sprintf("rank %d failed: %v", p.rank, p.err)
	culprit := p.disruption.culprit

	switch {
	case p.crashed:
		return fmt.Sprintf("while cleaning up after %v, %s", p.crashFault, failure)
	case culprit == nil:
		return failure
	case culprit.crashed:
		return fmt.Sprintf("%v crashed rank %d, and then %s", culprit.crashFault, culprit.rank, failure)
	case isDeparture(p.disruption.err):
		return fmt.Sprintf("rank %d returned early or closed a group that was still in use, and then %s", culprit.rank, failure)
	}
	return failure
}

// describeUnfinished reports the ranks that have ignored the cancellation.
func (c *Cluster) describeUnfinished() []string {
	stacks := allStacks()

	c.mu.Lock()
	defer c.mu.Unlock()

	var problems []string
	for _, p := range c.unfinished() {
		problems = append(problems, fmt.Sprintf("rank %d did not return within %v after its context was canceled\n\n%s",
			p.rank, stopGrace, stacks[p.goroutine]))
	}
	return problems
}

// describeMistakes reports why a test in which no rank failed has not checked what it was meant to.
func (c *Cluster) describeMistakes() []string {
	c.mu.Lock()
	defer c.mu.Unlock()

	var problems []string
	for _, f := range c.settings.faults {
		if !f.injected {
			problems = append(problems, c.describeUnusedFault(f))
		}
	}

	survivors := slices.DeleteFunc(slices.Clone(c.processes), (*process).doomed)
	if len(survivors) == 0 && len(c.processes) > 0 {
		problems = append(problems, "FailRank crashed every rank, so no result was checked")
	}
	for _, p := range survivors {
		if slices.ContainsFunc(p.members, (*member).abandonedCollective) {
			problems = append(problems, fmt.Sprintf("rank %d started a collective and returned without waiting for it", p.rank))
		}
	}
	return problems
}

// describeUnusedFault explains why f was not injected. The caller holds c.mu.
func (c *Cluster) describeUnusedFault(f *fault) string {
	i := slices.IndexFunc(c.processes, func(p *process) bool { return p.rank == f.rank })
	if i < 0 {
		return fmt.Sprintf("%v had no effect: there is no rank %d", f, f.rank)
	}
	return fmt.Sprintf("%v had no effect: rank %d started only %d of %d operations", f, f.rank, c.processes[i].operations, f.operation)
}

// describeHang names the ranks that hold up the others, and shows what each rank is doing.
func (c *Cluster) describeHang() string {
	stacks := allStacks()

	c.mu.Lock()
	defer c.mu.Unlock()

	processes := slices.Clone(c.processes)
	slices.SortStableFunc(processes, func(p, q *process) int { return p.rank - q.rank })
	alive := slices.DeleteFunc(slices.Clone(processes), func(p *process) bool { return !p.alive() })

	culprits := culpritsOfHang(alive, stacks)
	absent := slices.DeleteFunc(slices.Clone(processes), func(p *process) bool { return !p.returnedWithoutJoining() })
	someoneJoining := slices.ContainsFunc(alive, func(p *process) bool { return len(p.members) == 0 })

	var b strings.Builder
	switch {
	case len(culprits) > 0:
		fmt.Fprintf(&b, "%s hung", rankList(culprits))
	case len(absent) > 0 && someoneJoining:
		fmt.Fprintf(&b, "%s returned without joining", rankList(absent))
	default:
		fmt.Fprintf(&b, "deadlock of %s", rankList(alive))
		culprits = alive // show the stacks of all
	}
	fmt.Fprintf(&b, ": no progress for %v (if the test is only slow, raise allreducetest.Timeout)\n", c.settings.timeout)

	for _, p := range processes {
		fmt.Fprintf(&b, "\nrank %d %s", p.rank, p.activity(stacks))
	}
	for _, p := range culprits {
		fmt.Fprintf(&b, "\n\nrank %d is %s", p.rank, stacks[p.goroutine])
	}
	return b.String()
}

// returnedWithoutJoining reports whether p has returned and never had a group. The caller holds cluster.mu.
func (p *process) returnedWithoutJoining() bool { return p.returned && len(p.members) == 0 }

// culpritsOfHang returns those of the live processes that are not waiting for a peer.
func culpritsOfHang(alive []*process, stacks map[string]string) []*process {
	var idle, withPendingOperations []*process
	for _, p := range alive {
		switch {
		case p.delayFault != nil, inOperator(stacks[p.goroutine]):
			idle = append(idle, p)
		case libraryCall(stacks[p.goroutine]) != "":
			// It is waiting for a peer, so it is no culprit.
		case len(p.running) == 0 && p.workerCall(stacks) == "":
			idle = append(idle, p)
		default:
			withPendingOperations = append(withPendingOperations, p)
		}
	}

	// A rank with pending operations or calls may be waiting for a goroutine of its own that runs them,
	// so it is named only if there is no better explanation.
	if len(idle) > 0 {
		return idle
	}
	return withPendingOperations
}

func rankList(processes []*process) string {
	var ranks []int
	for _, p := range processes {
		ranks = append(ranks, p.rank)
	}
	return ranklist.Phrase(ranks)
}

// activity describes the state of p, given the stacks of all goroutines. The caller holds cluster.mu.
func (p *process) activity(stacks map[string]string) string {
	stack := stacks[p.goroutine]
	switch {
	case p.returned:
		return "has returned"
	case p.crashFault != nil:
		return fmt.Sprintf("is stopped by %v", p.crashFault)
	case p.delayFault != nil:
		return fmt.Sprintf("is stopped by %v", p.delayFault)
	case inOperator(stack):
		return "is in a reduction operator"
	}

	text := "is outside the library"
	if call := libraryCall(stack); call != "" {
		text = "is waiting in " + call
	} else if call := p.workerCall(stacks); call != "" {
		text = "has a goroutine that is waiting in " + call
	}
	if len(p.running) == 0 {
		return text
	}

	var pending []string
	for _, o := range p.running {
		pending = append(pending, describeOperation(o))
	}
	return text + "; pending: " + strings.Join(pending, ", ")
}

func describeOperation(o runningOperation) string {
	switch o.Name {
	case observe.Send:
		return fmt.Sprintf("send #%d to rank %d", o.Seq, o.group.LaunchRankOf(o.Peer))
	case observe.Recv, observe.Probe:
		if o.Peer == observe.AnyPeer {
			return o.Name + " from any rank"
		}
		return fmt.Sprintf("%s #%d from rank %d", o.Name, o.Seq, o.group.LaunchRankOf(o.Peer))
	}
	return fmt.Sprintf("%s #%d", o.Name, o.Seq)
}

// libraryFrame starts the lines of a stack trace that name a function of package allreduce.
var libraryFrame = "\n" + reflect.TypeFor[allreduce.Config]().PkgPath() + "."

// libraryCall returns the outermost function of package allreduce in a stack trace, such as
// "(*Group).Shrink", or "" if there is none.
func libraryCall(stack string) string {
	i := strings.LastIndex(stack, libraryFrame)
	if i < 0 {
		return ""
	}

	frame, _, _ := strings.Cut(stack[i+len(libraryFrame):], "\n")
	withoutArguments := frame[:strings.LastIndex(frame, "(")]
	return strings.TrimSuffix(withoutArguments, "[...]")
}

// operatorFrame starts the lines of a stack trace that name a function of package reduce.
var operatorFrame = "\n" + reflect.TypeFor[reduce.Op]().PkgPath() + "."

// inOperator reports whether a stack trace is inside a reduction operator. Package reduce waits for
// nothing itself, so in a hang that operator is the user's.
func inOperator(stack string) bool { return strings.Contains(stack, operatorFrame) }

// workerCall returns the library call of a goroutine that p's own goroutine has created, or "".
func (p *process) workerCall(stacks map[string]string) string {
	createdByP := " in goroutine " + p.goroutine + "\n"
	for id, stack := range stacks {
		isRank := slices.ContainsFunc(p.cluster.processes, func(q *process) bool { return q.goroutine == id })
		if isRank || !strings.Contains(stack, createdByP) {
			continue
		}

		// The library's own goroutines start in unexported functions.
		call := libraryCall(stack)
		name := call[strings.LastIndex(call, ".")+1:] // without the receiver
		exported := name != "" && unicode.IsUpper(rune(name[0]))
		if exported {
			return call
		}
	}
	return ""
}

// allStacks returns the stack traces of all goroutines by ID.
func allStacks() map[string]string {
	buf := make([]byte, 64<<10)
	n := runtime.Stack(buf, true)
	for n == len(buf) { // truncated
		buf = make([]byte, 2*len(buf))
		n = runtime.Stack(buf, true)
	}

	stacks := map[string]string{}
	for stack := range strings.SplitSeq(string(buf[:n]), "\n\n") {
		stacks[goroutineOf(stack)] = stack
	}
	return stacks
}

// currentGoroutine returns the ID of the calling goroutine.
func currentGoroutine() string { return goroutineOf(string(debug.Stack())) }

// goroutineOf returns the ID in a stack trace, which starts with "goroutine 7 [running]:".
func goroutineOf(stack string) string {
	id, _, _ := strings.Cut(strings.TrimPrefix(stack, "goroutine "), " ")
	return id
}
