package pipeline

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

var update = flag.Bool("update", false, "rewrite the scenarios in testdata")

// TestScenarios replays the transcripts in testdata, which also document the progress loop. A "run"
// line starts a collective, "progress RANK" calls that rank's loop.progress once, and the indented
// lines are the expected actions.
func TestScenarios(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			got := play(t, string(text))
			if *update {
				require.NoError(t, os.WriteFile(file, []byte(got), 0o644))
				return
			}
			assert.Equal(t, string(text), got, "run with -update if the change is intended")
		})
	}
}

// play executes the commands in text and returns the new transcript.
func play(t *testing.T, text string) string {
	var out strings.Builder
	var s *scenario
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "  ") {
			continue // expected output
		}
		out.WriteString(line)
		command := strings.Fields(line)
		switch {
		case len(command) == 0 || command[0] == "#":
		case command[0] == "run":
			s = newScenario(t, strings.TrimSpace(strings.TrimPrefix(line, "run")))
		default:
			var rank int
			_, err := fmt.Sscanf(line, "progress %d", &rank)
			require.NoError(t, err, "%q", line)
			out.WriteString(s.progress(rank))
		}
	}
	return out.String()
}

// A scenario runs the loops of all ranks on a fake transport and stream that log every action.
type scenario struct {
	t     *testing.T
	ranks []*fakeRank
	wires map[[2]int]*wire
}

// A wire holds the unmatched sends and receives from one rank to another.
type wire struct{ sends, recvs []transport.Request }

// newScenario parses a description such as "allreduce ring ranks 3 count 48 subchunk 64 depth 2".
func newScenario(t *testing.T, what string) *scenario {
	var collective, algorithm string
	var ranks, count int
	var c Config
	_, err := fmt.Sscanf(what, "%s %s ranks %d count %d subchunk %d depth %d",
		&collective, &algorithm, &ranks, &count, &c.SubChunk, &c.Depth)
	require.NoError(t, err, "%q", what)
	kind, err := schedule.ParseCollective(collective)
	require.NoError(t, err)
	sched, err := schedule.Lookup(kind, algorithm, schedule.Shape{Ranks: ranks})
	require.NoError(t, err)
	s := &scenario{t: t, wires: map[[2]int]*wire{}}
	for rank := range ranks {
		s.ranks = append(s.ranks, newFakeRank(t, s, sched, rank, count, c))
	}
	for _, fr := range s.ranks {
		require.NoError(t, fr.loop.prepare(fr.job, fr.job.Program, fr.loop.executor))
		require.NoError(t, fr.loop.postFingerprints())
		fr.log.Reset()
	}
	return s
}

// progress advances rank's loop once and returns its log.
func (s *scenario) progress(rank int) string {
	fr := s.ranks[rank]
	fr.log.Reset()
	if fr.loop.finished() {
		return "  already finished\n"
	}
	_, err := fr.loop.progress()
	require.NoError(s.t, err)
	fr.loop.advanceWindows() // retire completed windows
	if fr.loop.finished() {
		fmt.Fprintf(&fr.log, "  finishes with %v\n", fr.result())
	}
	if fr.log.Len() == 0 {
		return "  waits for rank " + fmt.Sprint(fr.loop.blockedOn()) + "\n"
	}
	return fr.log.String()
}

// A fakeRank is the transport and stream of one rank's loop.
type fakeRank struct {
	transport.Transport
	reduce.HostStream
	scenario    *scenario
	rank        int
	loop        *loop
	job         *Job
	data        []float32
	log         strings.Builder
	completions []transport.Completion
}

func newFakeRank(t *testing.T, s *scenario, sched *schedule.Schedule, rank, count int, c Config) *fakeRank {
	fr := &fakeRank{scenario: s, rank: rank, data: make([]float32, count)}
	for i := range fr.data {
		fr.data[i] = float32(int(1) << rank)
	}
	p, err := program.Compile(sched, rank)
	require.NoError(t, err)
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	require.NoError(t, err)
	buffer := job.Buffer{Region: &region{"result", mem.Of(fr.data)}}
	fr.job = &Job{Program: p, Layout: sched.Layout(4, count), Reducer: reducer, Seq: 1, Source: buffer, Result: buffer}
	fr.job.Prepare(0)
	r, err := New(fr, func(_ context.Context, peers []int) (map[int][]transport.Conn, error) {
		conns := map[int][]transport.Conn{}
		for _, peer := range peers {
			conns[peer] = []transport.Conn{&fakeConn{fr: fr, peer: peer}}
		}
		return conns, nil
	}, nil, mem.NewPool(mem.PoolConfig{Pin: mem.PinNever}), c)
	require.NoError(t, err)
	t.Cleanup(func() { _ = r.Close() })
	require.NoError(t, r.Connect(t.Context(), p.Peers))
	fr.loop = &r.loop
	r.host.work.Stream = fr
	fr.loop.executor = r.host
	return fr
}

// result returns the buffer with consecutive duplicates removed.
func (fr *fakeRank) result() (parts []float32) {
	for i, v := range fr.data {
		if i == 0 || v != fr.data[i-1] {
			parts = append(parts, v)
		}
	}
	return parts
}

// region is a fake memory registration.
type region struct {
	name string
	m    mem.Memory
}

func (r *region) Memory() mem.Memory { return r.m }
func (r *region) Close() error       { return nil }

func (fr *fakeRank) Caps() transport.Caps {
	return transport.Caps{Name: "fake", MaxMessage: 1 << 20, QueueDepth: 64}
}
func (fr *fakeRank) Register(m mem.Memory) (transport.MemoryRegion, error) {
	return &region{"slot", m}, nil
}
func (fr *fakeRank) Wake()        {}
func (fr *fakeRank) Close() error { return nil }

func (fr *fakeRank) Poll(done []transport.Completion) (int, error) {
	n := copy(done, fr.completions)
	fr.completions = fr.completions[n:]
	return n, nil
}

// describe names m as a range of buffer elements or as a slot.
func (fr *fakeRank) describe(m mem.Memory) string {
	if at := m.Address() - mem.Of(fr.data).Address(); at < uintptr(4*len(fr.data)) {
		return fmt.Sprintf("elements %d to %d", at/4, int(at)/4+m.Len()/4-1)
	}
	for i := range fr.loop.executor.slots.Count() {
		if fr.loop.executor.slots.Memory(int16(i), 1).Address() == m.Address() {
			return fmt.Sprintf("slot %d", i)
		}
	}
	return "other memory"
}

// Reduce logs and performs a reduction.
func (fr *fakeRank) Reduce(f *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	var names []string
	for _, x := range xs {
		names = append(names, fr.describe(x))
	}
	end := ""
	if ranks > 0 {
		end = fmt.Sprintf(", completing the result of %d ranks", ranks)
	}
	fmt.Fprintf(&fr.log, "  reduces %s into %s%s\n", strings.Join(names, " and "), fr.describe(dst), end)
	return fr.HostStream.Reduce(f, dst, ranks, xs...)
}

// A fakeConn is one end of a connection.
type fakeConn struct {
	fr   *fakeRank
	peer int
}

func (c *fakeConn) Peer() transport.Peer { return transport.Peer{Rank: c.peer} }
func (c *fakeConn) Close() error         { return nil }

func (c *fakeConn) PostSend(r transport.Request) error {
	if r.Tag != fingerprintTag {
		fmt.Fprintf(&c.fr.log, "  sends %s to rank %d\n", c.fr.describe(r.Region.Memory().Slice(r.Off, r.Len)), c.peer)
	}
	w := c.fr.scenario.wire(c.fr.rank, c.peer)
	w.sends = append(w.sends, r)
	c.fr.scenario.deliver(c.fr.rank, c.peer)
	return nil
}

func (c *fakeConn) PostRecv(r transport.Request) error {
	if requestID(r.ID).kind() == subChunkDone {
		fmt.Fprintf(&c.fr.log, "  posts a receive into %s from rank %d\n",
			c.fr.describe(r.Region.Memory().Slice(r.Off, r.Len)), c.peer)
	}
	w := c.fr.scenario.wire(c.peer, c.fr.rank)
	w.recvs = append(w.recvs, r)
	c.fr.scenario.deliver(c.peer, c.fr.rank)
	return nil
}

func (s *scenario) wire(from, to int) *wire {
	w := s.wires[[2]int{from, to}]
	if w == nil {
		w = &wire{}
		s.wires[[2]int{from, to}] = w
	}
	return w
}

// deliver completes matching sends and receives.
func (s *scenario) deliver(from, to int) {
	w := s.wire(from, to)
	for len(w.sends) > 0 && len(w.recvs) > 0 {
		out, in := w.sends[0], w.recvs[0]
		w.sends, w.recvs = w.sends[1:], w.recvs[1:]
		copy(in.Region.Memory().Bytes()[in.Off:][:in.Len], out.Region.Memory().Bytes()[out.Off:][:out.Len])
		s.ranks[from].completions = append(s.ranks[from].completions, transport.Completion{
			ID: out.ID, Peer: transport.Peer{Rank: to}, N: out.Len,
		})
		s.ranks[to].completions = append(s.ranks[to].completions, transport.Completion{
			ID: in.ID, Peer: transport.Peer{Rank: from}, Seq: out.Seq, Tag: out.Tag, N: out.Len,
		})
	}
}
