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

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/ranklist"
	"github.com/ringo-ccl/ringo/observe"
)

// describeOutcome returns the problems of ranks that have been stopped. After a hang, which has its own
// report, it leaves out the consequences of the cancellation.
func (c *Cluster) describeOutcome(hung bool) []string {
	stacks := allStacks()

	c.mu.Lock()
	defer c.mu.Unlock()

	var problems []string
	for _, p := range c.rootCauses(hung) {
		problems = append(problems, fmt.Sprintf("rank %d failed: %v", p.rank, p.err))
	}
	if hung {
		return problems
	}

	for _, p := range c.unfinished() {
		problems = append(problems, fmt.Sprintf("rank %d did not return within %v after its context was canceled\n\n%s",
			p.rank, stopGrace, stacks[p.goroutine]))
	}
	if len(problems) > 0 {
		return problems
	}

	for _, f := range c.settings.faults {
		if !f.injected {
			problems = append(problems, c.describeUnusedFault(f))
		}
	}
	return problems
}

// rootCauses returns the failed processes, without those that only passed on the failure of another.
// The caller holds c.mu.
func (c *Cluster) rootCauses(hung bool) []*process {
	causes := slices.DeleteFunc(slices.Clone(c.failed), func(p *process) bool {
		_, fromGroup := errors.AsType[*allreduce.RankError](p.err)
		return fromGroup || errors.Is(p.err, context.Canceled)
	})

	// Otherwise the group itself failed. All ranks get the same error, which names the culprit.
	if len(causes) == 0 && len(c.failed) > 0 && !hung {
		return c.failed[:1]
	}
	return causes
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

	var b strings.Builder
	culprits := culpritsOfHang(alive, stacks)
	if len(culprits) > 0 {
		fmt.Fprintf(&b, "%s hung", rankList(culprits))
	} else {
		fmt.Fprintf(&b, "deadlock of %s", rankList(alive))
		culprits = alive
	}
	fmt.Fprintf(&b, ": no progress for %v (if the test is only slow, raise allreducetest.Timeout)\n", c.settings.timeout)

	for _, p := range processes {
		fmt.Fprintf(&b, "\nrank %d %s", p.rank, p.activity(stacks[p.goroutine]))
	}
	for _, p := range culprits {
		fmt.Fprintf(&b, "\n\nrank %d is %s", p.rank, stacks[p.goroutine])
	}
	return b.String()
}

// culpritsOfHang returns those of the live processes that are not waiting for a peer.
func culpritsOfHang(alive []*process, stacks map[string]string) []*process {
	var idle, withPendingOperations []*process
	for _, p := range alive {
		switch {
		case p.fault != nil && !p.fault.crash:
			idle = append(idle, p)
		case libraryCall(stacks[p.goroutine]) != "":
		case len(p.running) == 0:
			idle = append(idle, p)
		default:
			withPendingOperations = append(withPendingOperations, p)
		}
	}

	// A rank with pending operations may be waiting for a goroutine of its own that runs them, so it
	// is named only if there is no better explanation.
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

// activity describes the state of p, whose goroutine has the given stack. The caller holds cluster.mu.
func (p *process) activity(stack string) string {
	switch {
	case p.returned:
		return "has returned"
	case p.fault != nil:
		return fmt.Sprintf("is stopped by %v", p.fault)
	}

	text := "is outside the library"
	if call := libraryCall(stack); call != "" {
		text = "is waiting in " + call
	}
	if len(p.running) == 0 {
		return text
	}

	var pending []string
	for _, o := range p.running {
		pending = append(pending, describeOperation(o.Operation))
	}
	return text + "; pending: " + strings.Join(pending, ", ")
}

func describeOperation(o observe.Operation) string {
	switch o.Name {
	case observe.Send:
		return fmt.Sprintf("send #%d to rank %d", o.Seq, o.Peer)
	case observe.Recv:
		return fmt.Sprintf("recv #%d from rank %d", o.Seq, o.Peer)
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
