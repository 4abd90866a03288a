package versus

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/arbench/internal/workload"
)

// replyVariable makes the test binary act as a rank. Its value is the reply to allreduce requests,
// or "crash" or "hang". Other operations always succeed.
const replyVariable = "VERSUS_TEST_REPLY"

// memoryVariable is the GPU that such a rank claims to use.
const memoryVariable = "VERSUS_TEST_MEMORY"

// Replies of the control protocol; see workload.ResultColumns.
const (
	goodReply  = "9,1,2,3,0,2,4,0,0,5,4" // a median of 2 µs
	slowReply  = "9,5,6,7,0,6,6,0,0,9,8" // a median of 6 µs
	wrongReply = "9,1,1,1,5,1,1,0,0,1,1" // 5 wrong elements
)

func TestMain(m *testing.M) {
	if reply := os.Getenv(replyVariable); reply != "" {
		actAsRank(reply)
		return
	}
	m.Run()
}

// actAsRank answers requests as described for replyVariable.
func actAsRank(reply string) {
	memory := cmp.Or(os.Getenv(memoryVariable), workload.HostMemory)
	conn, err := workload.Dial(context.Background(), 0, memory, "Fake 1.0")
	if err != nil {
		panic(err)
	}

	requests := bufio.NewScanner(conn)
	for requests.Scan() {
		switch {
		case !strings.HasPrefix(requests.Text(), "allreduce "):
			fmt.Fprintln(conn, goodReply)
		case reply == "crash":
			panic("crashed")
		case reply == "hang":
			// Never reply.
		default:
			fmt.Fprintln(conn, reply)
		}
	}
}

// fake returns a command that runs the test binary as the only rank of a library.
func fake(library, reply string) Command {
	return Command{
		peer:        library,
		library:     library,
		config:      "x",
		cases:       []workload.Case{reduceCase, scanCase},
		args:        os.Args[:1],
		env:         []string{replyVariable + "=" + reply, "GORACE=atexit_sleep_ms=0"},
		connections: 1,
	}
}

// shell returns a command that runs script and never connects.
func shell(script string) Command {
	c := fake("shell", "")
	c.args = []string{"sh", "-c", script}
	return c
}

// configOf returns the configuration of three rounds of one job.
func configOf(commands ...Command) Config {
	return Config{
		Cases:    commands[0].cases,
		Commands: [][]Command{commands},
		Rounds:   3,
		Limit:    time.Minute,
		Progress: func(int) {},
	}
}

// TestRun checks that failures are reported and affect no other peer or case.
func TestRun(t *testing.T) {
	r, err := Run(t.Context(), configOf(
		fake(ringo, goodReply),
		fake("good", slowReply),
		fake("crashes", "crash"),
		fake("malformed", "hello"),
		fake("wrong", wrongReply),
		shell("echo no license >&2; exit 3"),
	))
	require.NoError(t, err)

	report := markdown(t, r)
	assert.Contains(t, report, "- good: Fake 1.0")
	assert.Contains(t, report, "| allreduce:1M | 2 | 6 | good x | 3.00 |")
	assert.Contains(t, report, "crashes x, allreduce:1M, rewritten: exit status 2: panic: crashed")
	assert.Contains(t, report, `malformed x, allreduce:1M, rewritten: invalid reply "hello"`)
	assert.Contains(t, report, "wrong x, allreduce:1M, rewritten: 5 wrong elements")
	assert.Contains(t, report, "shell x, start: exit status 3: no license")

	const failingCommands = 4 // all but the first two
	assert.Len(t, r.failures(), failingCommands*maxAttempts)
	crashes := r.jobs[0][2]
	assert.Len(t, crashes.samples[scanCase], 3, "a library that crashed must be restarted for the next case")

	// The failure of a peer is an error only if the peer is required.
	assert.NoError(t, r.Err())
	r.config.Required = []string{"good", "wrong"}
	assert.ErrorContains(t, r.Err(), "wrong has no result for allreduce:1M")
	assert.NoError(t, r.WriteJSON(io.Discard))
}

func TestRefusesDifferentMemory(t *testing.T) {
	peer := fake("nccl", slowReply)
	peer.env = append(peer.env, memoryVariable+"=0000:07:00.0")
	r, err := Run(t.Context(), configOf(fake(ringo, goodReply), peer))
	require.NoError(t, err)

	assert.Regexp(t, "nccl x is not comparable with Ringo: rank 0 uses GPU 0000:07:00.0 .* instead of host memory", r.Err())
	assert.Zero(t, r.tables()[0].Summary.Compared)
}

func TestPlacement(t *testing.T) {
	a0 := workload.Location{Host: "a", Memory: "0"}
	a1 := workload.Location{Host: "a", Memory: "1"}
	b0 := workload.Location{Host: "b", Memory: "0"}

	assert.NoError(t, placement{a0, a1, b0}.check(2, false))
	assert.ErrorContains(t, placement{a0, a1}.check(2, false), "on 1 distinct hosts, want 2")
	assert.ErrorContains(t, placement{a0, a1, a0}.check(1, false), "ranks 0 and 2 share GPU 0 of a")
	assert.NoError(t, placement{a0, a0}.check(1, true))
	assert.ErrorContains(t, placement{a1, a0}.match(placement{a1, b0}), "rank 1 uses GPU 0 of a instead of GPU 0 of b")
}

func TestAcceptRelaysAValue(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var p process
	accepted := make(chan bool, 1)
	go func() { accepted <- p.accept(l, "secret", 2) }()

	answer := func(conn net.Conn) string {
		text, err := io.ReadAll(conn)
		require.NoError(t, err)
		return string(text)
	}
	waiting := sendTo(t, l, "secret relay \n")
	assert.Empty(t, answer(sendTo(t, l, "guess relay bad\n")))
	assert.Equal(t, "00ff\n", answer(sendTo(t, l, "secret relay 00ff\n")))
	assert.Equal(t, "00ff\n", answer(waiting))
	assert.Empty(t, answer(sendTo(t, l, "guess relay\n")))

	l.Close()
	assert.False(t, <-accepted)
}

// sendTo connects to l and sends text.
func sendTo(t *testing.T, l net.Listener, text string) net.Conn {
	conn, err := net.Dial("tcp", l.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { conn.Close() })
	fmt.Fprint(conn, text)
	return conn
}

func TestAcceptIgnoresOtherConnections(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	send := func(text string) net.Conn { return sendTo(t, l, text) }

	var p process
	accepted := make(chan bool, 1)
	go func() { accepted <- p.accept(l, "secret", 1) }()

	send("") // stays silent, which must not delay the others
	rejected := map[string]string{
		"another protocol":  "GET /\n",
		"wrong token":       "guess 0 a host bad\n",
		"rank out of range": "secret 1 a host bad\n",
	}
	for name, line := range rejected {
		_, err := send(line).Read(make([]byte, 1))
		assert.Error(t, err, "%s: want the connection closed", name)
	}

	send("secret 0 a host good\n")
	assert.True(t, <-accepted)
	assert.Equal(t, "good", p.version)
	p.disconnect()
}

func TestStartTimeout(t *testing.T) {
	c := shell("sleep 600 & sleep 600")
	c.library = ringo
	config := configOf(c)
	config.Limit = 10 * time.Millisecond

	r, err := Run(t.Context(), config)
	require.NoError(t, err)
	assert.Contains(t, markdown(t, r), "start: timed out after 10ms")
	assert.ErrorContains(t, r.Err(), "2 Ringo benchmark runs failed")
	assert.Error(t, r.Plot(io.Discard, "svg"))
}

func TestMeasureTimeout(t *testing.T) {
	p, err := launch(t.Context(), fake("a", "hang"))
	require.NoError(t, err)
	defer p.close()

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	_, err = p.measure(ctx, reduceCase)
	assert.ErrorIs(t, err, context.DeadlineExceeded)
}

// TestStopEarly stops a comparison after its first round, by cancellation and by Config.Duration.
func TestStopEarly(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	config := configOf(fake(ringo, goodReply))
	config.Progress = func(int) { cancel() } // first called at the end of a round
	r, err := Run(ctx, config)
	assert.ErrorIs(t, err, context.Canceled)
	assert.Len(t, r.jobs[0][0].samples[scanCase], 1)

	config.Duration = time.Nanosecond
	r, err = Run(t.Context(), config)
	assert.NoError(t, err)
	assert.Equal(t, 1, r.round)
}

// TestRestart checks that processes serve Config.Restart rounds, and that no round is lost.
func TestRestart(t *testing.T) {
	starts := filepath.Join(t.TempDir(), "starts")
	c := fake(ringo, goodReply)
	c.args = []string{"sh", "-c", `echo >>"$1"; exec "$0"`, os.Args[0], starts}
	config := configOf(c)
	config.Rounds = 5
	config.Restart = 3

	r, err := Run(t.Context(), config)
	require.NoError(t, err)
	assert.Len(t, r.jobs[0][0].samples[scanCase], 5)
	lines, err := os.ReadFile(starts)
	require.NoError(t, err)
	assert.Equal(t, "\n\n", string(lines))
}

// TestOrderRotates checks that each round runs every command and that each command gets to be
// first.
func TestOrderRotates(t *testing.T) {
	const n = 4
	first := map[int]bool{}
	for round := range 2 * n {
		seen := map[int]bool{}
		for k := range n {
			seen[position(k, round, n)] = true
		}
		assert.Len(t, seen, n, "commands in round %d", round)
		first[position(0, round, n)] = true
	}
	assert.Len(t, first, n)
}

// TestNoLeakedProcesses checks that a command's children are killed when it is canceled or exits
// without waiting for them. EOF on a FIFO shows that the child is gone.
func TestNoLeakedProcesses(t *testing.T) {
	for _, last := range []string{"wait", "exit"} {
		t.Run(last, func(t *testing.T) {
			t.Chdir(t.TempDir())
			require.NoError(t, syscall.Mkfifo("pipe", 0o600))
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel() // runs before Wait

			// The child inherits the FIFO, and the newline shows that it has been started.
			command := shell("exec >pipe 2>&1; sleep 600 & echo; " + last)
			wg.Go(func() { _, _ = launch(ctx, command) })
			pipe, err := os.Open("pipe")
			require.NoError(t, err)
			defer pipe.Close()
			_ = pipe.SetReadDeadline(time.Now().Add(time.Minute)) // not supported on every system
			_, err = pipe.Read(make([]byte, 1))
			require.NoError(t, err)

			if last == "wait" {
				cancel()
			}
			_, err = io.ReadAll(pipe)
			assert.NoError(t, err, "child process is still running")
		})
	}
}
