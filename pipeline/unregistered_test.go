package pipeline_test

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

// pinningTransport records registrations and enforces a limit on registered memory.
type pinningTransport struct {
	transport.Transport
	rank    int
	limit   int                      // bytes
	regions []transport.MemoryRegion // includes closed regions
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

// registered returns the number of bytes currently registered.
func (p *pinningTransport) registered() (n int) {
	shm := p.Transport.(transport.SharedMemory)
	for _, r := range p.regions {
		a, _ := shm.Address(r, 0)
		if _, err := shm.View(p.rank, a, 0); err == nil {
			n += r.Memory().Len()
		}
	}
	return n
}

// TestUnregistered checks that unregistered buffers give identical results whether they are
// registered on demand, copied, or copied after hitting the limit, and that no registration leaks.
func TestUnregistered(t *testing.T) {
	leak.Check(t)
	const ranks, count, sub = 3, 100_000, 4 << 10
	for _, c := range []struct {
		name          string
		threshold     int // Config.RegisterThreshold
		capacity      int // bytes allowed beyond the Runner's initial registrations
		pieces, warns bool
	}{
		{"registered", 1, 1 << 30, true, false},
		{"copied", -1, 1 << 30, false, false},
		{"limited", 1, 20 * sub, true, true},
		{"full", 1, 0, false, true},
	} {
		for _, plan := range []schedule.Plan{
			planOf(schedule.AllReduce, "ring", ranks),
			planOf(schedule.AllReduce, "chain", ranks),
			planOf(schedule.AllReduce, "pairwise", ranks),
		} {
			t.Run(c.name+"/"+plan.Name, func(t *testing.T) {
				var trs []*pinningTransport
				var log bytes.Buffer
				g := newTestGroup(t, plan, pipeline.Config{
					SubChunk: sub, RegisterThreshold: c.threshold,
					Logger: slog.New(slog.NewTextHandler(&log, nil)),
				}, 2,
					func(tr transport.Transport) transport.Transport {
						trs = append(trs, &pinningTransport{Transport: tr, rank: len(trs), limit: 1 << 30})
						return trs[len(trs)-1]
					})
				g.unregistered = true
				own := len(trs[0].regions)
				for _, tr := range trs {
					tr.limit = tr.registered() + c.capacity
				}
				src, dst := sources(ranks, count), buffers(ranks, count)
				noErrors(t, g.run(plan, reduce.Sum, count, dst, src, false))
				want := slices.Clone(dst[0])
				if plan.Name != "ring" && !reducetest.SameBits(want, rankSum(src, count)) ||
					plan.Name == "ring" && !reducetest.SameBits(want, ringSum(src, count)) {
					t.Error("wrong sum")
				}
				idle := trs[0].registered() // includes at most one bounce buffer per sub-chunk in flight
				pieces := len(trs[0].regions) - own - 2*len(plan.Steps)*pipeline.DefaultDepth*2
				noErrors(t, g.run(plan, reduce.Sum, count, src, src, true))
				for rank := range ranks {
					if !reducetest.SameBits(dst[rank], want) || !reducetest.SameBits(src[rank], want) {
						t.Errorf("rank %d: wrong sum", rank)
					}
				}
				if open := trs[0].registered(); open != idle || pieces > 0 != c.pieces {
					t.Errorf("%d bytes registered, want %d; at least %d on-demand registrations", open, idle, pieces)
				}
				if warned := bytes.Contains(log.Bytes(), []byte("too much memory")); warned != c.warns {
					t.Errorf("warned: %v; %s", warned, &log)
				}
			})
		}
	}
}

// TestUnregisteredWithoutSlots checks that buffers are registered when the pool has no space left
// for bounce buffers.
func TestUnregisteredWithoutSlots(t *testing.T) {
	leak.Check(t)
	plan := planOf(schedule.AllReduce, "pairwise", 5)
	g := newTestGroup(t, plan, pipeline.Config{RegisterThreshold: -1, SubChunk: 2 << 20},
		1, func(tr transport.Transport) transport.Transport {
			return &pinningTransport{Transport: tr, limit: 1 << 30}
		})
	if s := g.pools[0].Stats(); s.Slots > 25+8 {
		t.Fatalf("all 8 channels have a bounce buffer, want some without: %+v", s)
	}
	g.unregistered = true
	src := sources(5, 100_000)
	want := rankSum(src, 100_000)
	noErrors(t, g.run(plan, reduce.Sum, 100_000, src, src, true))
	for rank := range src {
		if !reducetest.SameBits(src[rank], want) {
			t.Errorf("rank %d: wrong sum", rank)
		}
	}
}

// TestUnregisteredAfterFailure checks that Drain releases the registrations of a failed run.
func TestUnregisteredAfterFailure(t *testing.T) {
	leak.Check(t)
	plan := planOf(schedule.AllReduce, "ring", 2)
	g := newTestGroup(t, plan, pipeline.Config{RegisterThreshold: 1, SubChunk: 4 << 10},
		1, func(tr transport.Transport) transport.Transport {
			return &pinningTransport{Transport: tr, limit: 1 << 30}
		})
	g.unregistered = true
	x := buffers(2, 100_000)
	go func() {
		for g.runners[0].WaitingFor() != 1 {
		}
		g.runners[0].Abort(errors.New("injected failure"))
	}()
	g.runners[1].Abort(errors.New("aborted before the run"))
	for rank, err := range g.run(plan, reduce.Sum, len(x[0]), x, x, true) {
		assert.Error(t, err, "rank %d", rank)
	}
	tr := g.trs[0].(*pinningTransport)
	during := tr.registered()
	tr.Close()
	g.runners[0].Drain()
	if after := tr.registered(); after >= during || during-after > 16*4<<10*2 {
		t.Errorf("%d bytes registered after Drain, %d during the run", after, during)
	}
}
