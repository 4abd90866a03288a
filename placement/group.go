package placement

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/observe"
)

// A Group describes what some ranks of a [Job] communicate in each step.
type Group struct {
	// Name identifies the purpose of the group, such as "data". The model assumes that groups with the same name
	// communicate at the same time and share the links, and that groups with different names communicate one
	// after the other.
	Name string `json:"name"`
	// Ranks lists the members by their ranks in the job, or by their positions in Job.Mesh. It is empty if all
	// ranks are members.
	Ranks []int `json:"ranks,omitempty"`
	// Operations run one after the other, unless they overlap with computing.
	Operations []Operation `json:"operations"`
	// Overlap is the fraction of the group's communication, from 0 to 1, that the program starts before it has
	// finished computing. It does not apply to operations named "send". WindowS is the time in seconds per step
	// for which the program computes while those operations run, and defaults to Job.StepS. The computing hides
	// at most WindowS seconds of communication. For example, if the operations take 1 s, Overlap is 0.8 and
	// WindowS is 0.5, they lengthen the step by 0.5 s.
	Overlap float64 `json:"overlap,omitempty"`
	WindowS float64 `json:"window_s,omitempty"`
}

// The names of the operations that consist of messages, and of the barrier.
const (
	opSend      = observe.Send
	opBatch     = "batch"
	opAllToAllV = observe.AllToAllV
	opBarrier   = observe.Barrier
)

// An Operation is a call that a [Group] repeats.
type Operation struct {
	// Name is one of the following:
	//
	//   - "allreduce", "allgather", "reducescatter", "alltoall", "broadcast", "reduce", "gather", "scatter",
	//     "scan" or "barrier".
	//   - "alltoallv" or "batch", whose Messages travel at the same time.
	//   - "send", which has one message, as between two stages of a pipeline.
	//     The sends to later members form the forward pass, and the others the backward pass.
	Name string `json:"name"`
	// Calls is the number of calls per step. It may be a fraction. The default is 1.
	Calls float64 `json:"calls,omitempty"`
	// Bytes is the size of the larger buffer of one call. It is 0 if there are Messages.
	Bytes float64 `json:"bytes,omitempty"`
	// Messages lists the messages of one call.
	Messages []Message `json:"messages,omitempty"`
	// Blocks says who waits while the message of a "send" travels: "both", which is the default, "sender",
	// "receiver" or "none". A message that blocks nobody travels during the computing between the calls.
	Blocks string `json:"blocks,omitempty"`
}

// The values of Operation.Blocks.
const (
	blocksBoth     = "both"
	blocksSender   = "sender"
	blocksReceiver = "receiver"
	blocksNone     = "none"
)

// A Message goes between two members of a [Group], which are indexes into its Ranks.
type Message struct {
	From  int     `json:"from"`
	To    int     `json:"to"`
	Bytes float64 `json:"bytes"`
}

func (o *Operation) hasMessages() bool {
	return o.Name == opSend || o.Name == opBatch || o.Name == opAllToAllV
}

func (o *Operation) calls() float64 {
	if o.Calls == 0 {
		return 1
	}
	return o.Calls
}

// collective returns the collective that o runs, and its size. o must have no messages.
func (o *Operation) collective() (c schedule.Collective, bytes float64, err error) {
	if o.Name == opBarrier {
		return schedule.AllReduce, 1, nil
	}
	c, err = schedule.ParseCollective(o.Name)
	return c, o.Bytes, err
}

// size returns the number of members of g in a job of the given size.
func (g *Group) size(ranks int) int {
	if len(g.Ranks) == 0 {
		return ranks
	}
	return len(g.Ranks)
}

func (g *Group) hasMessages() bool {
	return slices.ContainsFunc(g.Operations, func(o Operation) bool { return o.hasMessages() })
}

// bytes returns the bytes per step of a member: those of the collectives' buffers, and its share of the messages.
func (g *Group) bytes(ranks int) (bytes float64) {
	for _, o := range g.Operations {
		bytes += o.calls() * o.Bytes
		for _, m := range o.Messages {
			bytes += o.calls() * m.Bytes / float64(g.size(ranks))
		}
	}
	return bytes
}

// phases divides j.Groups into phases, and returns the indexes of the groups in each. A phase consists of the
// groups with the same name, which run at the same time. The phases are in the order of their first groups.
func (j *Job) phases() (phases [][]int) {
	phaseOf := map[string]int{}
	for i, g := range j.Groups {
		phase, known := phaseOf[g.Name]
		if !known {
			phase = len(phases)
			phaseOf[g.Name] = phase
			phases = append(phases, nil)
		}
		phases[phase] = append(phases[phase], i)
	}
	return phases
}

// BytesPerStep returns Bytes or, for a job with Groups, the size of the buffers that a rank communicates in a step.
func (j *Job) BytesPerStep() float64 {
	bytes := j.Bytes
	for _, phase := range j.phases() {
		heaviest := 0.0
		for _, i := range phase {
			heaviest = max(heaviest, j.Groups[i].bytes(j.Ranks))
		}
		bytes += heaviest
	}
	return bytes
}

// FixedSize reports whether j describes the job only at its size of j.Ranks, so that nothing can be predicted
// for another number of ranks. That is the case if j has a mesh, or if one of its groups lists ranks or
// messages.
func (j *Job) FixedSize() bool {
	return len(j.Mesh) > 0 || slices.ContainsFunc(j.Groups, func(g Group) bool { return len(g.Ranks) > 0 || g.hasMessages() })
}

func (j *Job) validateGroups() error {
	switch {
	case len(j.Groups) > 0 && (j.Bytes != 0 || j.Overlap != 0):
		return errors.New("placement: a job with groups cannot have bytes or overlap; set them in the groups")
	case j.minRanks() < j.Ranks && j.FixedSize():
		return errors.New("placement: a job with a mesh, or whose groups list ranks or messages, cannot be elastic; remove min")
	case len(j.Mesh) > 0 && len(j.Groups) == 0:
		return errors.New("placement: a job with a mesh needs groups, which describe its traffic")
	}

	if len(j.Mesh) > 0 {
		if _, err := j.Mesh.Resolve(j.Ranks); err != nil {
			return err
		}
	}

	for i := range j.Groups {
		g := &j.Groups[i]
		if err := g.validate(j.Ranks); err != nil {
			return fmt.Errorf("placement: group %d (%q) of the job: %w", i, g.Name, err)
		}
	}
	return nil
}

// maxAmount limits sizes, times and numbers of calls, so that their products stay finite.
const maxAmount = math.MaxInt64

// isAmount reports whether x is from 0 to maxAmount, and so not NaN.
func isAmount(x float64) bool { return x >= 0 && x <= maxAmount }

func (g *Group) validate(ranks int) error {
	switch {
	case !(g.Overlap >= 0 && g.Overlap <= 1):
		return fmt.Errorf("overlap is %v, want 0 to 1", g.Overlap)
	case !isAmount(g.WindowS):
		return fmt.Errorf("window_s is %v, want a non-negative number of seconds", g.WindowS)
	}

	listed := map[int]bool{}
	for _, rank := range g.Ranks {
		if rank < 0 || rank >= ranks || listed[rank] {
			return fmt.Errorf("it lists rank %d, want distinct ranks from 0 to %d", rank, ranks-1)
		}
		listed[rank] = true
	}

	for i := range g.Operations {
		o := &g.Operations[i]
		if err := o.validate(g.size(ranks)); err != nil {
			return fmt.Errorf("operation %d (%q): %w", i, o.Name, err)
		}
	}
	return nil
}

func (o *Operation) validate(members int) error {
	_, _, err := o.collective()
	knownName := err == nil || o.hasMessages()
	validBlocks := slices.Contains([]string{blocksBoth, blocksSender, blocksReceiver, blocksNone}, o.Blocks)
	switch {
	case !knownName:
		return fmt.Errorf("unknown name, want one of %v, barrier, alltoallv, batch or send", schedule.Collectives())
	case !isAmount(o.Calls) || !isAmount(o.Bytes):
		return fmt.Errorf("it has %v calls of %v bytes, want non-negative numbers", o.Calls, o.Bytes)
	case o.hasMessages() && (len(o.Messages) == 0 || o.Bytes != 0):
		return errors.New("it needs messages instead of bytes")
	case !o.hasMessages() && len(o.Messages) > 0:
		return errors.New("only alltoallv, batch and send have messages; set bytes instead")
	case o.Name == opSend && len(o.Messages) > 1:
		return fmt.Errorf("it has %d messages, want 1; list one send for each, or use batch", len(o.Messages))
	case o.Blocks != "" && (o.Name != opSend || !validBlocks):
		return fmt.Errorf("blocks is %q, want both, sender, receiver or none, and only for a send", o.Blocks)
	}

	isMember := func(i int) bool { return i >= 0 && i < members }
	for _, m := range o.Messages {
		if !isMember(m.From) || !isMember(m.To) || m.From == m.To || !isAmount(m.Bytes) {
			return fmt.Errorf("a message of %v bytes goes from %d to %d, want a non-negative size and two of the members 0 to %d",
				m.Bytes, m.From, m.To, members-1)
		}
	}
	return nil
}
