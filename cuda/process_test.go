//go:build linux && cgo

package cuda

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/plan/schedule"
	"github.com/ringo-ccl/ringo/internal/test/reducetest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// A scenario is a job with default tuning and one fake GPU per rank.
type scenario struct {
	Hosts, Processes, Ranks int   // processes per host, and ranks per process
	Sizes                   []int // of the larger buffer, in bytes
	ViaHost                 bool  // the data is expected to pass through host memory
	Process                 int   // index of the child
}

// TestStaysOnGPUs checks that a repeated collective opens no IPC handle and copies nothing between
// the host and a GPU. With -v, it prints the counts.
func TestStaysOnGPUs(t *testing.T) {
	for name, s := range map[string]scenario{
		"8 processes": {Hosts: 1, Processes: 8, Ranks: 1, Sizes: []int{64, 512 << 10}},
		"1 process":   {Hosts: 1, Processes: 1, Ranks: 3, Sizes: []int{4800, 48_000}},
		"2 hosts":     {Hosts: 2, Processes: 3, Ranks: 1, Sizes: []int{768 << 10}},
	} {
		t.Run(name, func(t *testing.T) {
			out := s.run(t)
			t.Log(out)
			assert.NotContains(t, out, "WARN")
		})
	}
}

// TestPeerFaults checks that each fault gives correct results and one warning per rank.
func TestPeerFaults(t *testing.T) {
	for fault, cause := range map[string]string{
		"peer-refused":      "PEER_ACCESS_UNSUPPORTED",
		"peer-zeros":        "pattern test failed",
		"peer-kernel-zeros": "pattern test failed: a kernel",
		"peer-copy-zeros":   "pattern test failed: a copy",
		"export-refused":    "cuIpcGetMemHandle",
	} {
		for _, processes := range []int{1, 2} {
			t.Run(fmt.Sprint(fault, "/", processes), func(t *testing.T) {
				s := scenario{Hosts: 1, Processes: processes, Ranks: 2 / processes, Sizes: []int{1 << 18}, ViaHost: true}
				out := s.run(t, "RINGO_TEST_CUDA_FAULT="+fault)
				assert.Equal(t, 2, strings.Count(out, cause), out)
			})
		}
	}
	t.Run("2 hosts", func(t *testing.T) {
		s := scenario{Hosts: 2, Processes: 3, Ranks: 1, Sizes: []int{384 << 10}, ViaHost: true}
		assert.Contains(t, s.run(t, "RINGO_TEST_CUDA_FAULT=peer-zeros"), "pattern test failed")
	})
	s := scenario{Hosts: 1, Processes: 2, Ranks: 1, Sizes: []int{1 << 18}}
	for _, call := range []string{"cuIpcGetMemHandle", "cuIpcOpenMemHandle"} { // the second call is for the caller's buffer
		t.Run(call, func(t *testing.T) {
			assert.Contains(t, s.run(t, "RINGO_TEST_CUDA_FAIL="+call+":2:1"), "cannot share a GPU buffer")
		})
	}
	t.Run("disabled", func(t *testing.T) {
		s.ViaHost = true
		assert.NotContains(t, s.run(t, "RINGO_P2P_DISABLE=1", "RINGO_TEST_CUDA_FAULT=peer-zeros"), "WARN")
	})
}

// run runs the processes of s with additional environment variables and returns their output.
func (s scenario) run(t *testing.T, variables ...string) string {
	needFakeDriver(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dir, outputs := t.TempDir(), make([]string, s.Hosts*s.Processes)
	attributes := &syscall.SysProcAttr{}
	if s.Hosts > 1 {
		testenv.Need(t, "namespaces", exec.CommandContext(ctx, "unshare", "--uts", "true").Run)
		attributes.Cloneflags = syscall.CLONE_NEWUTS
	}
	var all sync.WaitGroup
	for i := range outputs {
		s.Process = i
		encoded, err := json.Marshal(s)
		require.NoError(t, err)
		child := exec.CommandContext(ctx, os.Args[0])
		child.SysProcAttr = attributes
		child.Env = append(append(os.Environ(), variables...), "RINGO_TEST_SCENARIO="+string(encoded),
			"RINGO_TEST_CUDA_COUNTERS="+filepath.Join(dir, strconv.Itoa(i)),
			"RINGO_STORE=file://"+dir, "RINGO_JOB=test", "RINGO_TOKEN=secret-token-for-tests")
		all.Go(func() {
			out, err := child.CombinedOutput()
			if outputs[i] = string(out); !assert.NoError(t, err, "process %d: %s", i, out) {
				cancel()
			}
		})
	}
	all.Wait()
	return strings.Join(outputs, "")
}

func TestMain(m *testing.M) {
	var s scenario
	if json.Unmarshal([]byte(os.Getenv("RINGO_TEST_SCENARIO")), &s) != nil {
		os.Exit(m.Run())
	}
	if s.Hosts > 1 {
		check(syscall.Sethostname(fmt.Append(nil, "host", s.Process/s.Processes)))
	}
	var all sync.WaitGroup
	for i := range s.Ranks {
		all.Go(func() { s.runRank(s.Process*s.Ranks + i) })
	}
	all.Wait()
	if readCounters().FreedWhileImported > 0 {
		check(errors.New("memory was freed while a peer had it mapped"))
	}
}

// check ends a child process if err is not nil.
func check(err error) {
	if err != nil {
		fmt.Println("failed:", err)
		os.Exit(1)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

// counters mirrors enum counter in fakedriver/driver.cpp.
type counters struct {
	IPCOpens, Kernels, DeviceCopies, DeviceBytes, BytesToHost, BytesFromHost, FreedWhileImported int64
}

func readCounters() (c counters) {
	must(binary.Decode(must(os.ReadFile(os.Getenv("RINGO_TEST_CUDA_COUNTERS"))), binary.NativeEndian, &c))
	return c
}

func (s scenario) runRank(rank int) {
	d := must(Open(rank % (s.Processes * s.Ranks)))
	c := allreduce.Config{Rank: rank, WorldSize: s.Hosts * s.Processes * s.Ranks}
	if s.Hosts > 1 {
		c.Drivers = []transport.Driver{shm.New(shm.Config{}), reducetest.GPUDirect(tcp.New(tcp.Config{}))}
	}
	g, stream := must(allreduce.Join(context.Background(), c)), must(d.NewStream())
	requests := []allreduce.Request{
		{Collective: schedule.AllReduce, Type: reduce.Float32, Op: reduce.Sum},
		{Collective: schedule.AllReduce, Type: reduce.BF16, Op: reduce.Sum},
		{Collective: schedule.AllReduce, Type: reduce.BF16, Op: reduce.Sum.Prescale(0.3 + float64(rank))},
		{Collective: schedule.ReduceScatter, Type: reduce.BF16, Op: reduce.Avg},
		{Collective: schedule.AllGather, Type: reduce.Float32},
		{Collective: schedule.Broadcast, Type: reduce.Float32, Root: 1},
	}
	for _, size := range s.Sizes {
		x, input := must(d.Alloc(size)), reducetest.Noise(rank, size/2)
		for _, r := range requests {
			s.measure(g, stream, r, x, input, "unregistered")
		}
		registration := must(g.Register(x))
		for _, r := range requests {
			s.measure(g, stream, r, x, input, "registered")
		}
		check(errors.Join(registration.Close(), d.Free(x)))
	}
	check(errors.Join(g.Close(), stream.Close(), d.Close()))
}

// measure runs r twice in x, compares the result with that in host memory and checks the counts of
// the second run.
func (s scenario) measure(g *allreduce.Group, stream reduce.Stream, r allreduce.Request, x mem.Memory, input []float32, kind string) {
	ctx, n := context.Background(), x.Len()
	label := fmt.Sprintf("%v of %d bytes, %s %v", r.Collective, n, kind, r.Type)
	if r.Collective.Reduces() {
		label += " " + r.Op.String()
	}
	count := func() counters { // between barriers, because the ranks of a process share the counters
		check(g.Barrier(ctx))
		defer func() { check(g.Barrier(ctx)) }()
		return readCounters()
	}
	want, got := mem.Bytes(make([]byte, n)), mem.Bytes(make([]byte, n))
	check(g.Do(ctx, inPlace(g, r, x)))
	reduce.Convert(want.Bytes(), r.Type, mem.Of(input[:n/r.Type.Size()]).Bytes(), reduce.Float32, 1)
	check(errors.Join(copySync(stream, x, want), g.Do(ctx, inPlace(g, r, want))))
	before := count()
	check(g.Do(ctx, inPlace(g, r, x)))
	after := count()
	check(copySync(stream, got, x))
	if !bytes.Equal(inPlace(g, r, got).Dst.Bytes(), inPlace(g, r, want).Dst.Bytes()) {
		check(fmt.Errorf("%s: %w", label, errBitsDiffer))
	}
	opens := after.IPCOpens - before.IPCOpens
	viaHost := after.BytesToHost + after.BytesFromHost - before.BytesToHost - before.BytesFromHost
	line := fmt.Sprintf("%s, %s: %d IPC opens, %d bytes to or from the host, %d kernels, %d GPU copies of %d bytes",
		label, must(g.Explain(inPlace(g, r, x))).Algorithm, opens, viaHost,
		after.Kernels-before.Kernels, after.DeviceCopies-before.DeviceCopies, after.DeviceBytes-before.DeviceBytes)
	if opens > 0 || viaHost > 0 && !s.ViaHost || viaHost == 0 && s.ViaHost && s.Hosts == 1 {
		check(errors.New(line))
	}
	if g.Rank() == 0 {
		fmt.Println(line)
	}
}

// inPlace returns r with its buffers in x.
func inPlace(g *allreduce.Group, r allreduce.Request, x mem.Memory) allreduce.Request {
	n := x.Len() / g.Size()
	r.Src, r.Dst = x, x
	if block := x.Slice(g.Rank()*n, n); r.Collective.ReducesBlocks() {
		r.Dst = block
	} else if r.Collective.HasBlocks() {
		r.Src = block
	}
	return r
}
