package pipeline

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/engine/hoststream"
	"github.com/ringo-ccl/ringo/internal/engine/job"
	"github.com/ringo-ccl/ringo/internal/engine/mempool"
	"github.com/ringo-ccl/ringo/internal/plan/program"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/pipeline/internal/steps"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
)

var update = flag.Bool("update", false, "rewrite the scenarios in testdata")

// TestScenarios replays the transcripts in testdata, which also document the progress loop. A "run"
// line starts a collective, "progress RANK" calls that rank's progressQueue.progress once, and the indented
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
	var transcript strings.Builder
	var s *scenario
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "  ") {
			continue // expected output
		}
		transcript.WriteString(line)

		words := strings.Fields(line)
		switch {
		case len(words) == 0 || words[0] == "#": // nothing to execute
		case words[0] == "run":
			s = newScenario(t, strings.Join(words[1:], " "))
		default:
			var rank int
			_, err := fmt.Sscanf(line, "progress %d", &rank)
			require.NoError(t, err, "%q", line)
			transcript.WriteString(s.progress(rank))
		}
	}
	return transcript.String()
}

// A scenario runs the loops of all ranks on a fake transport and stream that log every action.
type scenario struct {
	t     *testing.T
	ranks []*fakeRank
	wires map[direction]*wire
}

type direction struct{ from, to int }

// A wire holds the unmatched sends and receives from one rank to another.
type wire struct{ sends, recvs []transport.Request }

// newScenario parses a description such as "allreduce ring ranks 3 count 48 subchunk 64 depth 2".
func newScenario(t *testing.T, description string) *scenario {
	var collectiveName, algorithm string
	var ranks, count int
	var cfg Config
	_, err := fmt.Sscanf(description, "%s %s ranks %d count %d subchunk %d depth %d",
		&collectiveName, &algorithm, &ranks, &count, &cfg.SubChunk, &cfg.Depth)
	require.NoError(t, err, "%q", description)

	collective, err := schedule.ParseCollective(collectiveName)
	require.NoError(t, err)
	sched, err := schedule.Lookup(collective, algorithm, schedule.Shape{Ranks: ranks})
	require.NoError(t, err)

	s := &scenario{t: t, wires: map[direction]*wire{}}
	for rank := range ranks {
		s.ranks = append(s.ranks, newFakeRank(t, s, sched, rank, count, cfg))
	}

	for _, fr := range s.ranks {
		fr.begin(t)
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

	_, err := fr.runner.queue.progress(s.t.Context())
	require.NoError(s.t, err)
	fr.loop.advanceWindows() // retire completed windows

	if fr.loop.finished() {
		fr.logf("finishes with %v", fr.result())
	}
	if fr.log.Len() == 0 {
		fr.logf("waits for rank %d", fr.loop.blockedOn())
	}
	return fr.log.String()
}

func (s *scenario) wire(from, to int) *wire {
	key := direction{from, to}
	if s.wires[key] == nil {
		s.wires[key] = &wire{}
	}
	return s.wires[key]
}

// deliver completes matching sends and receives.
func (s *scenario) deliver(from, to int) {
	w := s.wire(from, to)
	sender, receiver := s.ranks[from], s.ranks[to]
	for len(w.sends) > 0 && len(w.recvs) > 0 {
		send, recv := w.sends[0], w.recvs[0]
		w.sends = w.sends[1:]
		w.recvs = w.recvs[1:]
		copy(memoryOf(recv).Bytes(), memoryOf(send).Bytes())

		sent := transport.Completion{ID: send.ID, Peer: transport.Peer{Rank: to}, N: send.Len}
		sender.completions = append(sender.completions, sent)
		received := transport.Completion{ID: recv.ID, Peer: transport.Peer{Rank: from}, Seq: send.Seq, Tag: send.Tag, N: send.Len}
		receiver.completions = append(receiver.completions, received)
	}
}

func memoryOf(req transport.Request) mem.Memory { return req.Region.Memory().Slice(req.Off, req.Len) }

// A fakeRank is the transport and stream of one rank's loop.
type fakeRank struct {
	transport.Transport // nil; only the methods below are called
	hoststream.Stream

	scenario    *scenario
	rank        int
	runner      *Runner
	loop        *loop
	job         *job.Job
	data        []float32 // both source and result
	log         strings.Builder
	completions []transport.Completion
}

// float32Size is the size in bytes of the scenarios' elements.
const float32Size = 4

func newFakeRank(t *testing.T, s *scenario, sched *schedule.Schedule, rank, count int, cfg Config) *fakeRank {
	// Each rank contributes its own bit, so a sum shows whose inputs it contains.
	fr := &fakeRank{scenario: s, rank: rank, data: make([]float32, count)}
	for i := range fr.data {
		fr.data[i] = float32(int(1) << rank)
	}

	p, err := program.Compile(sched, rank)
	require.NoError(t, err)
	reducer, err := reduce.Sum.Reducer(reduce.Float32)
	require.NoError(t, err)
	buffer := job.Buffer{Region: &fakeRegion{mem.Of(fr.data)}, Host: mem.Of(fr.data).Bytes()}
	fr.job = &job.Job{Program: p, Layout: sched.Layout(float32Size, count), Reducer: reducer, Seq: 1, Source: buffer, Result: buffer}
	fr.job.Prepare()

	r, err := New(fr, fr.connect, nil, mempool.NewPool(mempool.PoolConfig{}), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = r.Close() })
	require.NoError(t, r.Connect(t.Context(), p.Peers))

	r.host.work.Stream = fr // log the reductions
	fr.runner = r
	return fr
}

// begin does what progressQueue.runFlow does before its first call of progress, and posts the fingerprints.
func (fr *fakeRank) begin(t *testing.T) {
	r := fr.runner
	c, err := r.queue.prepareFlow(fr.job, r.host, &r.cfg)
	require.NoError(t, err)
	r.queue.push(c)

	fr.loop = &c.loop
	require.NoError(t, fr.loop.startPosting())
}

// connect is the rank's connector.
func (fr *fakeRank) connect(_ context.Context, peers []int) (map[int][]transport.Conn, error) {
	conns := map[int][]transport.Conn{}
	for _, peer := range peers {
		conns[peer] = []transport.Conn{&fakeConn{fr: fr, peer: peer}}
	}
	return conns, nil
}

// logf adds an action to the transcript.
func (fr *fakeRank) logf(format string, args ...any) {
	fmt.Fprintf(&fr.log, "  "+format+"\n", args...)
}

// result returns the buffer with consecutive duplicates removed.
func (fr *fakeRank) result() []float32 { return slices.Compact(slices.Clone(fr.data)) }

// describe names m as a range of buffer elements or as a scratch buffer.
func (fr *fakeRank) describe(m mem.Memory) string {
	buffer := mem.Of(fr.data)
	off := m.Address() - buffer.Address() // wraps around if m precedes the buffer
	if off < uintptr(buffer.Len()) {
		first := int(off) / float32Size
		last := first + m.Len()/float32Size - 1
		return fmt.Sprintf("elements %d to %d", first, last)
	}

	scratchBufs := &fr.loop.executor.scratchBufs
	for i := range scratchBufs.Count() {
		if scratchBufs.Memory(int16(i), 1).Address() == m.Address() {
			return fmt.Sprintf("scratch buffer %d", i)
		}
	}
	return "other memory"
}

func (fr *fakeRank) Caps() transport.Caps {
	return transport.Caps{Name: "fake", MaxMessage: 1 << 20, QueueDepth: 64}
}

func (fr *fakeRank) Register(m mem.Memory) (transport.MemoryRegion, error) {
	return &fakeRegion{m}, nil
}

func (fr *fakeRank) Poll(done []transport.Completion) (int, error) {
	n := copy(done, fr.completions)
	fr.completions = fr.completions[n:]
	return n, nil
}

func (fr *fakeRank) Wake()        {}
func (fr *fakeRank) Close() error { return nil }

// Reduce logs and performs a reduction.
func (fr *fakeRank) Reduce(r *reduce.Reducer, dst mem.Memory, ranks int, xs ...mem.Memory) error {
	var operands []string
	for _, x := range xs {
		operands = append(operands, fr.describe(x))
	}
	suffix := ""
	if ranks > 0 {
		suffix = fmt.Sprintf(", completing the result of %d ranks", ranks)
	}
	fr.logf("reduces %s into %s%s", strings.Join(operands, " and "), fr.describe(dst), suffix)

	return fr.Stream.Reduce(r, dst, ranks, xs...)
}

// A fakeRegion is a memory registration that does nothing.
type fakeRegion struct{ m mem.Memory }

func (r *fakeRegion) Memory() mem.Memory { return r.m }
func (r *fakeRegion) Close() error       { return nil }

// A fakeConn is one end of a connection. It logs all messages except fingerprints.
type fakeConn struct {
	fr   *fakeRank
	peer int
}

func (c *fakeConn) Peer() transport.Peer { return transport.Peer{Rank: c.peer} }
func (c *fakeConn) Close() error         { return nil }

func (c *fakeConn) PostSend(req transport.Request) error {
	if req.Tag != steps.FingerprintTag {
		c.fr.logf("sends %s to rank %d", c.fr.describe(memoryOf(req)), c.peer)
	}
	w := c.fr.scenario.wire(c.fr.rank, c.peer)
	w.sends = append(w.sends, req)
	c.fr.scenario.deliver(c.fr.rank, c.peer)
	return nil
}

func (c *fakeConn) PostRecv(req transport.Request) error {
	if requestID(req.ID).kind() == subChunkDone {
		c.fr.logf("posts a receive into %s from rank %d", c.fr.describe(memoryOf(req)), c.peer)
	}
	w := c.fr.scenario.wire(c.peer, c.fr.rank)
	w.recvs = append(w.recvs, req)
	c.fr.scenario.deliver(c.peer, c.fr.rank)
	return nil
}
