package intranode

import (
	"context"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/program"
)

// mode is how an operation gets at the ranks' buffers. It follows from the size and from what the lines say, so that all pick the same.
type mode uint8

const (
	// addressed: every buffer that anyone needs is shared memory, or memory that devices address. The message is one window.
	addressed mode = iota
	// staged: private buffers pass through the segments' blocks, window by window.
	staged
	// fetching: the kernel copies out of private buffers; one window.
	fetching
)

// addressMin is the size in bytes from which reading shared buffers, with a second signal, beats a copy on the segment.
const addressMin = 2 << 10

// Run runs a job whose program works on shared memory only. Buffers on devices have more than BesideRoom bytes. It is false, without an error, if some buffers are on devices and cannot
// stay there: then all ranks run the job again, with buffers on the host.
func (n *Node) Run(ctx context.Context, j *job.Job) (done bool, err error) {
	l, err := n.begin(ctx, j)
	if err != nil {
		return false, err
	}
	s := j.Short
	if s == nil || j.Published >= addressMin {
		return n.long(ctx, l)
	}
	beside := j.Published > lineRoom
	if beside {
		n.count.besides++
		n.putBeside()
	} else {
		copy(l.payload(), n.run.own)
	}
	n.publish()
	return true, n.short(ctx, beside)
}

// long runs an operation whose line has handles.
func (n *Node) long(ctx context.Context, l *line) (done bool, err error) {
	defer n.Ended(&err)
	j := n.run.Job
	n.count.besides++
	n.run.beside = j.Published <= BesideRoom
	n.run.choice = n.ways.of(j.Kind())
	if n.run.choice.matters {
		n.run.began = time.Now()
	}
	way, room := n.way(), n.Block
	switch {
	case n.run.beside || way == Fetched:
		room = 0
	case way == ShortBlocks:
		room = n.shortRoom(j.Published)
	}
	n.run.cut = newCut(j, room)
	n.run.signals = 0
	h := handles{}
	if j.OnDevice {
		h, err = n.deviceHandles()
	} else if h = n.handlesOf(j); !n.covers(n.Rank, h) {
		if n.run.beside {
			n.putBeside()
		} else if way != Fetched {
			n.stageIn(0)
		}
	}
	if err != nil {
		return false, err
	}
	l.setHandles(h, n.run.choice.planned)
	n.lending.exposed = !j.OnDevice
	n.publish()
	covered, err := n.readHandles(ctx)
	if err != nil {
		return false, err
	}
	if n.onDevices() > 0 {
		if done, err = n.stay(ctx); !done || err != nil {
			return false, err
		}
		err = n.all(ctx, n.run.program)
	} else {
		err = n.exchange(ctx, covered, way)
	}
	if err == nil {
		n.Leave()
	}
	return true, err
}

// way is how private buffers reach the other ranks.
func (n *Node) way() Way {
	way := n.Way
	if way == Measured {
		way = n.run.choice.agreed
	}
	if way == Fetched && (!n.Fetch || n.passesOn()) {
		return LongBlocks
	}
	return way
}

// passesOn says that ranks without a result add parts of one. Others find these in blocks only.
func (n *Node) passesOn() bool {
	l := &n.run.Layout
	return l.Collective.Reduces() && l.Collective.Rooted()
}

// exchange does the work once it is known how many ranks' buffers can be addressed.
func (n *Node) exchange(ctx context.Context, covered int, way Way) (err error) {
	j := n.run.Job
	switch {
	case n.run.beside && covered == 0:
		return n.short(ctx, true)
	case covered == len(n.Ranks):
		n.run.cut, n.run.mode = newCut(j, 0), addressed
		return n.all(ctx, j.Program)
	}
	if way == Fetched {
		n.run.mode = fetching
		err = n.all(ctx, pulling(j))
	} else {
		n.run.mode = staged
		err = n.inWindows(ctx, pulling(j))
	}
	switch c := n.run.choice; {
	case n.run.beside || n.me != n.judge():
	case !c.matters: // so far
		c.matters = true
	case n.Copies(j.Layout.Collective.Reduces()):
		c.took(way, Fetched, time.Since(n.run.began))
	default:
		c.took(way, ShortBlocks, time.Since(n.run.began))
	}
	return err
}

// Meet opens an operation whose program also sends messages. Every rank's buffers are shared memory, or on devices. It is false if
// they cannot stay on devices, as Run is. After it the caller runs the program's parts, with Do, and ends with Leave.
func (n *Node) Meet(ctx context.Context, j *job.Job) (ready bool, err error) {
	defer n.Ended(&err)
	l, err := n.begin(ctx, j)
	if err != nil {
		return false, err
	}
	n.count.besides++
	h := n.handlesOf(j)
	if j.OnDevice {
		if h, err = n.deviceHandles(); err != nil {
			return false, err
		}
	}
	n.run.choice = n.ways.of(j.Kind())
	l.setHandles(h, n.run.choice.planned)
	n.lending.exposed = !j.OnDevice
	n.publish()
	n.run.cut, n.run.mode, n.run.beside = newCut(j, 0), addressed, false
	n.use(j.Program)
	covered, err := n.readHandles(ctx)
	switch missing := len(n.Ranks) - covered; {
	case err != nil:
		return false, err
	case n.onDevices() > 0:
		return n.stay(ctx)
	case missing > 0:
		return false, fmt.Errorf("pipeline: %d of %d ranks have no shared memory for a program that needs it", missing, len(n.Ranks))
	}
	return true, nil
}

// Program is what runs after Meet: one whose ranks write to their own buffers only, if these are on devices.
func (n *Node) Program() *program.Program { return n.run.program }

// all runs a program that sends no messages on the whole message. The first signal was the line.
func (n *Node) all(ctx context.Context, p *program.Program) error {
	n.use(p)
	return n.Do(ctx, p.Parts[0].Direct)
}

// Do runs a part of the current program on the whole message.
func (n *Node) Do(ctx context.Context, ops []program.Op) error {
	for i := range ops {
		if err := n.do(ctx, &ops[i], 0, int(ops[i].Chunk)); err != nil {
			return err
		}
	}
	return nil
}

// Leave ends an operation: this rank has done with the others' buffers.
func (n *Node) Leave() {
	n.count.signals += uint64(n.run.signals)
	n.lending.exposed, n.run.queue = false, n.devices.host
	if !n.lending.more {
		n.release()
	}
}
