package schedule

// An InputExchange gives every rank the whole inputs of all ranks. It lets small calls run the flat
// algorithm with few messages.
//
// The ranks of a host first read each other's inputs in shared memory. The hosts then run the "bruck"
// AllGather, in which one block consists of all inputs of one host. In each round, every rank receives the
// blocks itself, from the rank that has the same index on the sending host. No second exchange within the host
// is therefore needed. If the ranks share no memory, each counts as a host of its own.
type InputExchange struct {
	// Hosts lists the ranks of each host. Inputs are numbered in this order.
	Hosts  [][]int
	starts []int // number of the first input of each host, followed by the number of ranks
}

// A Round is one rank's part in one round of an [InputExchange].
type Round struct {
	// From is the rank that sends the inputs In.
	From int
	// Senders lists the ranks of the host of From. The rank with local index i receives from Senders[i%len(Senders)].
	Senders []int
	// To lists the ranks that receive the inputs Out. There is one if both hosts have the same size.
	To      []int
	In, Out Spans
}

// A Span is the inputs from Lo up to but not including Hi.
type Span struct{ Lo, Hi int }

// Spans is the contents of one message. It has two elements if the range wraps around, and otherwise one.
type Spans []Span

// Len returns the number of inputs.
func (s Spans) Len() (inputs int) {
	for _, span := range s {
		inputs += span.Hi - span.Lo
	}
	return inputs
}

// NewInputExchange returns the exchange among the ranks of s.
func NewInputExchange(s *Shape) *InputExchange {
	x := &InputExchange{Hosts: s.Hosts, starts: []int{0}}
	if !s.Mixed() {
		x.Hosts = make([][]int, s.Ranks)
		for rank := range x.Hosts {
			x.Hosts[rank] = []int{rank}
		}
	}

	for host, ranks := range x.Hosts {
		x.starts = append(x.starts, x.starts[host]+len(ranks))
	}
	return x
}

// Rounds returns the rounds of the rank x.Hosts[host][index]. Before the first, it must have the inputs
// of its own host.
func (x *InputExchange) Rounds(host, index int) []Round {
	var rounds []Round
	for steps := bruckSteps(host, &Shape{Ranks: len(x.Hosts)}); len(steps) > 0; {
		var r Round
		receivers := x.Hosts[steps[0].Peer]
		r.Out, steps = x.cutMessage(steps)
		r.Senders = x.Hosts[steps[0].Peer]
		r.In, steps = x.cutMessage(steps)

		// The ranks of a smaller host serve those of a larger one in turn.
		r.From = r.Senders[index%len(r.Senders)]
		for i := index; i < len(receivers); i += len(x.Hosts[host]) {
			r.To = append(r.To, receivers[i])
		}
		rounds = append(rounds, r)
	}
	return rounds
}

// cutMessage returns the inputs that the leading Send steps or Recv steps move, and the other steps.
func (x *InputExchange) cutMessage(steps []Step) (message Spans, rest []Step) {
	op := steps[0].Op
	for len(steps) > 0 && steps[0].Op == op {
		message = append(message, Span{Lo: x.starts[steps[0].Lo], Hi: x.starts[steps[0].Hi]})
		steps = steps[1:]
	}
	return message, steps
}
