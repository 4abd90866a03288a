package shm

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/test/leak"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport"
)

// workerEnv makes TestWorker serve commands. Its value is the descriptor limit, or 0 for the default.
const workerEnv = "RINGO_TEST_SHM_WORKER"

// command is a request to a worker. The worker replies with the same value, results filled in. Op
// applies to the worker's transport for Job, and is one of:
//
//	listen  open the transport as Rank of WorldSize, and return its address in Text
//	map     call Map with Addrs
//	alloc   allocate a shared copy of Text, and return its Address
//	write   write Text to Address in the memory of Rank
type command struct {
	Op              string
	Job             uint64
	Rank, WorldSize int
	Addrs           map[int]string
	Address         extension.Address
	Text            string
}

// worker is a child process that acts as one rank in any number of jobs.
type worker struct {
	t   testing.TB
	cmd *exec.Cmd
	in  *json.Encoder
	out *json.Decoder
}

// startWorkers starts n workers. With a descriptor limit they run unprivileged, because root is
// exempt from the limit on descriptors in flight.
func startWorkers(t testing.TB, n, fdLimit int) []*worker {
	var workers []*worker
	for range n {
		workers = append(workers, startWorker(t, fdLimit))
	}
	return workers
}

func startWorker(t testing.TB, fdLimit int) *worker {
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestWorker$")
	cmd.Env = append(os.Environ(), workerEnv+"="+strconv.Itoa(fdLimit))
	cmd.Stderr = os.Stderr
	if fdLimit > 0 && os.Getuid() == 0 {
		runAs(cmd, 2000)
	}

	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())

	w := &worker{t: t, cmd: cmd, in: json.NewEncoder(in), out: json.NewDecoder(out)}
	t.Cleanup(w.kill)
	return w
}

func (w *worker) kill() {
	w.cmd.Process.Kill()
	w.cmd.Wait()
}

// call sends c to the worker and waits for the reply.
func (w *worker) call(c command) command {
	var reply command
	assert.NoError(w.t, w.in.Encode(c))
	assert.NoError(w.t, w.out.Decode(&reply), c.Op)
	return reply
}

// workerIdentity returns the identity of a rank in a job with workers. It has a token, because the
// workers may run as another user.
func workerIdentity(job uint64, rank, worldSize int) transport.Identity {
	return transport.Identity{Job: job, Rank: rank, WorldSize: worldSize, Token: []byte("token")}
}

// mapWorkers maps a job in which worker i is rank i and this process is the last rank. It returns
// this process's transport, and the duration and error of its Map.
func mapWorkers(t testing.TB, job uint64, workers []*worker) (*shmTransport, time.Duration, error) {
	ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(30*time.Second))
	defer cancel()

	me := len(workers)
	worldSize := len(workers) + 1
	tr, addr := listenAs(t, workerIdentity(job, me, worldSize))
	addrs := map[int]string{me: addr}
	for rank, w := range workers {
		reply := w.call(command{Op: "listen", Job: job, Rank: rank, WorldSize: worldSize})
		addrs[rank] = reply.Text
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	start := time.Now()
	for _, w := range workers {
		wg.Go(func() { w.call(command{Op: "map", Job: job, Addrs: addrs}) })
	}
	err := tr.Map(ctx, addrs, 4096)
	return tr, time.Since(start), err
}

// TestWorker is the main function of a worker.
func TestWorker(t *testing.T) {
	limit, err := strconv.ParseUint(os.Getenv(workerEnv), 10, 64)
	if err != nil {
		t.Skip("helper process for other tests")
	}
	if limit > 0 {
		limitDescriptors(t, limit)
	}

	jobs := map[uint64]*shmTransport{}
	in := json.NewDecoder(os.Stdin)
	out := json.NewEncoder(os.Stdout)
	for in.More() {
		var c command
		require.NoError(t, in.Decode(&c))
		c.execute(t, jobs)
		require.NoError(t, out.Encode(c))
	}
}

// execute runs c in a worker whose transports are in jobs, and stores the results in c.
func (c *command) execute(t *testing.T, jobs map[uint64]*shmTransport) {
	tr := jobs[c.Job]
	switch c.Op {
	case "listen":
		jobs[c.Job], c.Text = listenAs(t, workerIdentity(c.Job, c.Rank, c.WorldSize))
	case "map":
		ctx, cancel := context.WithTimeout(t.Context(), testenv.TimeLimit(30*time.Second))
		defer cancel()
		_ = tr.Map(ctx, c.Addrs, 4096) // the parent's Map reports any failure
	case "alloc":
		r, err := allocRegion(tr, len(c.Text))
		require.NoError(t, err)
		copy(r.Memory().Bytes(), c.Text)
		c.Address, _ = tr.Address(r, 0)
	case "write":
		v, err := tr.View(c.Rank, c.Address, len(c.Text))
		require.NoError(t, err)
		copy(v.Bytes(), c.Text)
	}
}

// TestShareAcrossProcesses follows an allocation through a recovery: a peer dies, the survivors
// close the old job, and they use the same allocation in a new one.
func TestShareAcrossProcesses(t *testing.T) {
	leak.Check(t)
	workers := startWorkers(t, 3, 0)
	old, _, err := mapWorkers(t, 1, workers)
	require.NoError(t, err)

	// Map a buffer of each worker, so that this process holds memory of the one that will die.
	for rank, w := range workers {
		text := fmt.Sprint("rank ", rank)
		reply := w.call(command{Op: "alloc", Job: 1, Text: text})
		v, err := old.View(rank, reply.Address, len(text))
		require.NoError(t, err)
		assert.Equal(t, text, string(v.Bytes()))
	}
	a, err := old.Alloc(6)
	require.NoError(t, err)
	copy(a.Memory().Bytes(), "..kept")

	workers[0].kill()
	survivors := workers[1:]
	shrunk, _, err := mapWorkers(t, 2, survivors)
	require.NoError(t, err)
	assert.Equal(t, 4+2, currentUsage(t).descriptors, "one arena per process and one control file per job")

	// Three arenas and the new control file stay open. That file and the allocation stay mapped.
	closeAll(t, old)
	assert.Equal(t, usage{descriptors: 3 + 1, mappings: 2}, currentUsage(t), "after releasing the dead peer's arena")

	// Each survivor writes its new rank to one byte of the allocation. This process is now rank 2.
	r, err := shrunk.Share(a)
	require.NoError(t, err)
	for rank, w := range survivors {
		addr, _ := shrunk.Address(r, rank)
		w.call(command{Op: "write", Job: 2, Rank: 2, Address: addr, Text: fmt.Sprint(rank)})
	}
	require.NoError(t, r.Close())
	closeAll(t, shrunk)
	assert.Equal(t, "01kept", string(a.Memory().Bytes()))
	require.NoError(t, a.Close())
	assert.Zero(t, currentUsage(t))
}

// TestArenaDescriptorLimits maps a job whose leader sends more descriptors than it may have in
// flight, and then one with a follower that can connect but cannot hold all arenas.
func TestArenaDescriptorLimits(t *testing.T) {
	testenv.Long(t)
	leak.Check(t)

	// The leader needs 65 descriptors for 21 ranks, but sends 21 arenas to each of 20 followers.
	workers := startWorkers(t, 20, 128)
	tr, _, err := mapWorkers(t, 1, workers)
	assert.NoError(t, err)
	closeAll(t, tr)

	// Rank 20 may open 24 descriptors in all, which leaves no room for 22 arenas.
	workers = append(workers, startWorker(t, 24))
	tr, _, err = mapWorkers(t, 2, workers)
	assert.ErrorIs(t, err, transport.ErrNotSupported)
	assert.ErrorContains(t, err, "rank 20: not supported: cannot receive shared-memory file descriptors; raise ulimit -n")
	closeAll(t, tr)
}

// BenchmarkMapProcesses measures the first Map of newly started processes.
func BenchmarkMapProcesses(b *testing.B) {
	for _, ranks := range []int{4, 64} {
		b.Run(fmt.Sprintf("P=%d", ranks), func(b *testing.B) {
			var total time.Duration
			for range b.N {
				workers := startWorkers(b, ranks-1, 0)
				tr, elapsed, err := mapWorkers(b, 1, workers)
				require.NoError(b, err)
				total += elapsed

				closeAll(b, tr)
				for _, w := range workers {
					w.kill()
				}
			}
			b.ReportMetric(float64(total.Microseconds())/float64(b.N), "µs/map")
		})
	}
}
