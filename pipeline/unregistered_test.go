package pipeline_test

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/leak"
	"github.com/ringo-ccl/ringo/internal/reducetest"
	"github.com/ringo-ccl/ringo/internal/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// pinningTransport watches what is registered with a rank's transport, and refuses what goes
// beyond the limit.
type pinningTransport struct {
	transport.Transport
	rank    int
	limit   int                      // bytes
	regions []transport.MemoryRegion // all there ever were
}

func (p *pinningTransport) Caps() transport.Caps {
	c := p.Transport.Caps()
	c.PinsMemory = true
	return c
}

func (p *pinningTransport) Register(m mem.Memory) (transport.MemoryRegion, error) {
	if p.registered()+m.Len() > p.limit {
		return nil, errors.New("too much memory is registered")
	}
	r, err := p.Transport.Register(m)
	p.regions = append(p.regions, r)
	return r, err
}

// registered is how many bytes are registered: those that others can address.
func (p *pinningTransport) registered() (n int) {
	direct := p.Transport.(transport.SharedMemory)
	for _, r := range p.regions {
		a, _ := direct.Address(r, 0)
		if _, err := direct.View(p.rank, a, 0); err == nil {
			n += r.Memory().Len()
		}
	}
	return n
}

// TestUnregistered: buffers that the transport does not know give the same bits,
// whether they are registered piece by piece, copied, or copied from where no more may
// be registered; and none of them stays registered.
func TestUnregistered(t *testing.T) {
	leak.Check(t)
	const ranks, count, sub = 3, 100_000, 4 << 10
	for _, c := range []struct {
		name          string
		threshold     int // Config.RegisterFrom
		capacity      int // bytes that may be registered beyond what the Runner has at first
		pieces, warns bool
	}{
		{"registered", 1, 1 << 30, true, false},
		{"copied", -1, 1 << 30, false, false},
		{"limited", 1, 20 * sub, true, true},
		{"full", 1, 0, false, true},
	} {
		for _, plan := range []schedule.Plan{schedule.Ring(ranks), schedule.Chain(ranks), schedule.Exchange(ranks)} {
			t.Run(c.name+"/"+plan.Name, func(t *testing.T) {
				var trs []*pinningTransport
				var log bytes.Buffer
				r := newTestGroup(t, plan, pipeline.Config{SubChunk: sub, RegisterThreshold: c.threshold, Logger: slog.New(slog.NewTextHandler(&log, nil))}, 2,
					func(tr transport.Transport) transport.Transport {
						trs = append(trs, &pinningTransport{Transport: tr, rank: len(trs), limit: 1 << 30})
						return trs[len(trs)-1]
					})
				r.unregistered = true
				own := len(trs[0].regions)
				for _, tr := range trs {
					tr.limit = tr.registered() + c.capacity
				}
				src, dst := sources(ranks, count), buffers(ranks, count)
				noErrors(t, r.run(plan, reduce.Sum, count, dst, src, false))
				want := slices.Clone(dst[0])
				if plan.Name != "ring" && !reducetest.SameBits(want, rankSum(src, count)) || plan.Name == "ring" && !reducetest.SameBits(want, ringSum(src, count)) {
					t.Error("another sum")
				}
				idle := trs[0].registered() // with the slots for copies, of which there are at most as many as in flight
				pieces := len(trs[0].regions) - own - 2*len(plan.Steps)*pipeline.DefaultDepth*2
				noErrors(t, r.run(plan, reduce.Sum, count, src, src, true))
				for rank := range ranks {
					if !reducetest.SameBits(dst[rank], want) || !reducetest.SameBits(src[rank], want) {
						t.Errorf("rank %d has another sum", rank)
					}
				}
				if open := trs[0].registered(); open != idle || pieces > 0 != c.pieces {
					t.Errorf("%d bytes are registered, %d were before; at least %d pieces were", open, idle, pieces)
				}
				if warned := bytes.Contains(log.Bytes(), []byte("too much memory")); warned != c.warns {
					t.Errorf("warned: %v; %s", warned, &log)
				}
			})
		}
	}
}

// TestUnregisteredWithoutSlots: where scratch memory takes all there may be, buffers are
// registered that would be copied.
func TestUnregisteredWithoutSlots(t *testing.T) {
	leak.Check(t)
	plan := schedule.Exchange(5)
	r := newTestGroup(t, plan, pipeline.Config{RegisterThreshold: -1, SubChunk: 2 << 20}, 1, func(tr transport.Transport) transport.Transport {
		return &pinningTransport{Transport: tr, limit: 1 << 30}
	})
	if s := r.pools[0].Stats(); s.Slots > 25+8 {
		t.Fatalf("there is a slot for each of 8 channels: %+v", s)
	}
	r.unregistered = true
	src := sources(5, 100_000)
	want := rankSum(src, 100_000)
	noErrors(t, r.run(plan, reduce.Sum, 100_000, src, src, true))
	for rank := range src {
		if !reducetest.SameBits(src[rank], want) {
			t.Errorf("rank %d has another sum", rank)
		}
	}
}

// TestUnregisteredAfterFailure: what a failed run had registered is given back.
func TestUnregisteredAfterFailure(t *testing.T) {
	leak.Check(t)
	plan := schedule.Ring(2)
	r := newTestGroup(t, plan, pipeline.Config{RegisterThreshold: 1, SubChunk: 4 << 10}, 1, func(tr transport.Transport) transport.Transport {
		return &pinningTransport{Transport: tr, limit: 1 << 30}
	})
	r.unregistered = true
	x := buffers(2, 100_000)
	go func() {
		for r.runners[0].WaitingFor() != 1 {
		}
		r.runners[0].Abort(errors.New("on purpose"))
	}()
	r.runners[1].Abort(errors.New("never comes"))
	for rank, err := range r.run(plan, reduce.Sum, len(x[0]), x, x, true) {
		assert.Error(t, err, "rank %d has not failed", rank)
	}
	tr := r.trs[0].(*pinningTransport)
	during := tr.registered()
	tr.Close()
	r.runners[0].Drain()
	if after := tr.registered(); after >= during || during-after > 16*4<<10*2 {
		t.Errorf("%d bytes are registered, %d were during the run", after, during)
	}
}
