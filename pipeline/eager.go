package pipeline

import (
	"context"
	"errors"
	"slices"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/staging"
	"github.com/ringo-ccl/ringo/internal/engine/trace"
	"github.com/ringo-ccl/ringo/internal/program"
	"github.com/ringo-ccl/ringo/transport"
)

// eagerFlat is the longest contribution in bytes that ranks send straight to all who want it when that takes more messages than passing
// contributions on.
const eagerFlat = 16 << 10

// eager runs flat programs of short messages: contributions travel with fingerprints in the same messages, and every rank computes its
// result from them. It does what the loop does with the same program, in half the messages and without windows; docs/adr says what that
// saves. Where ranks are many, relay passes the contributions on.
type eager struct {
	tr    transport.Transport
	links *links
	stop  *job.Stop
	meter *trace.Meter
	from  staging.Source
	job   *job.Job
	out   staging.Block
	in    map[int]*incoming // by rank
	relay relay
	due   []*incoming // messages that this run waits for, by ticket
	left  int         // requests that have not completed
	comps [maxReaped]transport.Completion
}

// incoming is the message of one rank.
type incoming struct {
	rank  int
	block staging.Block
	came  bool
	want  int // bytes
}

// takes says that e runs j. Where ranks disagree about the root they would not hear of it, since the next message would be shorter than
// what is due: there fingerprints travel alone.
func (e *eager) takes(j *job.Job) bool {
	return j.Program.Flat && !j.Layout.Collective.Rooted() && j.Layout.Ranks > 1 && j.Short != nil && (j.Published <= eagerFlat && j.Layout.Ranks <= program.MeshLimit || passesOn(j))
}

// passesOn says that contributions are passed on rather than sent to all who want them.
func passesOn(j *job.Job) bool {
	return program.PassesOn(j.Layout.Collective, j.Layout.Ranks, j.Published, j.Layout.Blocks != nil)
}

// peers are the ranks with whom j's messages are exchanged.
func (e *eager) peers(j *job.Job) ([]int, error) {
	if passesOn(j) {
		return e.relay.plan(j)
	}
	peers := slices.Concat(j.Short.From, j.Short.To)
	slices.Sort(peers)
	return slices.Compact(peers), nil
}

// reserve makes the buffers for messages of peers.
func (e *eager) reserve(peers []int) (err error) {
	if e.out.Region == nil {
		if e.out, err = e.from(job.StampSize + program.EagerRoom); err != nil {
			return err
		}
	}
	for _, rank := range peers {
		if e.in[rank] != nil {
			continue
		}
		in := &incoming{rank: rank}
		if in.block, err = e.from(job.StampSize + program.EagerRoom); err != nil {
			return err
		}
		e.in[rank] = in
	}
	return nil
}

func (e *eager) close() error {
	errs := []error{e.out.Close(), e.relay.close()}
	for _, in := range e.in {
		errs = append(errs, in.block.Close())
	}
	return errors.Join(errs...)
}

// run executes j. The peers are connected.
func (e *eager) run(ctx context.Context, j *job.Job) error {
	e.job = j
	own := j.Own()
	if passesOn(j) {
		return e.relay.run(ctx, e, own)
	}
	if err := e.reserve(j.Short.From); err != nil {
		return err
	}
	message := e.out.Bytes()
	copy(message, j.Stamp[:])
	e.meter.Begin(trace.Copying, 0, len(own))
	copy(message[job.StampSize:], own)
	e.meter.End(trace.Copying, 0)
	for _, rank := range j.Short.From {
		if err := e.receive(e.in[rank], j.Layout.SourceLen(rank)); err != nil {
			return err
		}
	}
	for _, rank := range j.Short.To {
		if err := e.send(rank, &e.out, len(own)); err != nil {
			return err
		}
	}
	if err := e.wait(ctx); err != nil {
		return err
	}
	for _, rank := range j.Short.From {
		j.Short.Published[rank] = e.in[rank].block.Bytes()[job.StampSize:]
	}
	j.Short.Published[j.Rank()] = own
	j.Compute()
	return nil
}
