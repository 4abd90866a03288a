package status

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/diagnose"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/reduce"
)

const token = "3f1c9a7e5b2d8f406c1e9a7b5d3f2c80"

var (
	oneHost   = []int{0, 0, 0, 0}
	twoHosts  = []int{0, 0, 1, 1}
	fourHosts = []int{0, 1, 2, 3}
)

func TestStatus(t *testing.T) {
	testenv.Long(t)
	testhosts.New(t, 1) // skips the test if hosts cannot be emulated
	ringo := filepath.Join(t.TempDir(), "ringo")
	out, err := exec.Command("go", "build", "-buildvcs=false", "-o", ringo, "github.com/ringo-ccl/ringo/cmd/ringo").CombinedOutput()
	require.NoError(t, err, "%s", out)

	for _, hostOf := range [][]int{oneHost, fourHosts} {
		run := func(behavior string, check func(*job)) {
			t.Run(fmt.Sprint(behavior, hostOf), func(t *testing.T) {
				t.Parallel()
				check(start(t, ringo, behavior, 1<<10, hostOf))
			})
		}
		run("straggler", func(j *job) { j.expect(diagnose.Straggler, 3) })
		run("skip", func(j *job) { j.expect(diagnose.MissingCall, 3) })
		run("deadlock", func(j *job) { j.expect(diagnose.Deadlock, 2, 3) })
		run("mismatch", func(j *job) {
			j.readDumps()
			j.expect(diagnose.Mismatch, 3)
		})
		run("frozen", func(j *job) {
			j.ranks[2].Signal(syscall.SIGSTOP)
			j.expect(diagnose.Frozen, 2)
			j.ranks[2].Signal(syscall.SIGKILL)
			j.readDumps()
			j.expect(diagnose.Aborted, 2)
		})
	}
	t.Run("large straggler", func(t *testing.T) {
		start(t, ringo, "straggler", 1<<20, fourHosts).expect(diagnose.Straggler, 3)
	})
	t.Run("slow link", func(t *testing.T) {
		t.Parallel()
		j := start(t, ringo, "", 4<<20, fourHosts)
		require.NoError(t, j.net.Hosts[1].Run("", "tc", "qdisc", "add", "dev", testhosts.Ethernet.Name, "root",
			"tbf", "rate", "50mbit", "burst", "128kb", "latency", "400ms"))
		j.expect(diagnose.SlowLink, 1, 2)
	})
	t.Run("one-way partition", func(t *testing.T) {
		j := start(t, ringo, "", 4<<20, fourHosts)
		require.NoError(t, j.net.Drop(j.net.Hosts[1:2], j.net.Hosts[2:3], ""))
		j.expect(diagnose.Partition, 1, 2)
		require.NoError(t, j.net.Drop(j.net.Hosts[1:2], nil, ""))
		j.expect(diagnose.Partition, 1)
	})
	t.Run("shared CPU", func(t *testing.T) {
		var allowed unix.CPUSet
		if require.NoError(t, unix.SchedGetaffinity(0, &allowed)); allowed.Count() < 2 || !allowed.IsSet(0) {
			t.Skip("needs CPU 0 and another one")
		}
		start(t, ringo, "pinned", 1<<10, twoHosts).expect(diagnose.SharedCPU, 2, 3)
	})
	for i := range 20 {
		hostOf, size := [][]int{oneHost, twoHosts, fourHosts, {0, 1}}[i%4], []int{4, 1 << 10, 64 << 10, 1 << 20, 4 << 20}[i%5]
		t.Run(fmt.Sprint("healthy ", size, hostOf), func(t *testing.T) {
			r := start(t, ringo, "", size, hostOf).status("--timeout=30s")
			assert.True(t, r.Healthy(), "%v", r)
		})
	}
}

type job struct {
	t            *testing.T
	ringo, dumps string
	net          *testhosts.Network
	ranks        []*testhosts.Process
	env, args    []string // of ringo status
}

// start launches a job with default settings, except for a peer timeout that leaves time for the
// diagnosis. It returns when all ranks have warmed up.
func start(t *testing.T, ringo, behavior string, size int, hostOf []int) *job {
	j := &job{t: t, ringo: ringo, dumps: t.TempDir(), net: testhosts.New(t, slices.Max(hostOf)+1)}
	j.env = append(os.Environ(), "RINGO_STORE=tcp://"+j.net.Hosts[0].Addresses[0]+":7000", "RINGO_JOB=status", "RINGO_TOKEN="+token)
	self, err := os.Executable()
	require.NoError(t, err)
	for rank, host := range hostOf {
		cmd := exec.Command(self, behavior, strconv.Itoa(size))
		if behavior == "pinned" && rank >= 2 {
			cmd = exec.Command("taskset", append([]string{"-c", "0"}, cmd.Args...)...)
		}
		cmd.Env = append(slices.Clip(j.env), fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", len(hostOf)),
			"RINGO_PEER_TIMEOUT=2m", "RINGO_DUMP_DIR="+j.dumps)
		p, err := j.net.Hosts[host].Launch(fmt.Sprint("rank ", rank), cmd)
		require.NoError(t, err)
		j.ranks = append(j.ranks, p)
	}
	for _, p := range j.ranks {
		_, err := p.WaitForLine(t.Context(), func(line string) bool { return line == "warm" })
		require.NoError(t, err)
	}
	return j
}

// readDumps waits for the job to fail, and makes status read its dumps.
func (j *job) readDumps() {
	for _, p := range j.ranks {
		_, err := p.Wait(j.t.Context())
		require.NoError(j.t, err)
		lines, _ := p.Lines()
		assert.NotContains(j.t, fmt.Sprint(lines), token)
	}
	files, _ := filepath.Glob(j.dumps + "/*")
	for _, name := range files {
		dump, err := os.ReadFile(name)
		require.NoError(j.t, err)
		assert.NotContains(j.t, string(dump), token)
	}
	j.args = []string{j.dumps}
}

func (j *job) status(args ...string) *diagnose.Report {
	var stdout, stderr bytes.Buffer
	cmd := exec.Command(j.ringo, slices.Concat([]string{"status", "--json"}, j.args, args)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = j.env, &stdout, &stderr
	require.NoError(j.t, j.net.Hosts[0].Start(cmd))
	err, report := cmd.Wait(), new(diagnose.Report)
	require.NoError(j.t, json.Unmarshal(stdout.Bytes(), report), "%s", &stderr)
	assert.Equal(j.t, report.Healthy(), err == nil, "exit status")
	return report
}

// expect polls until the first finding has the given cause and ranks, since evidence takes time to
// accumulate.
func (j *job) expect(cause diagnose.Cause, ranks ...int) {
	deadline := time.Now().Add(time.Minute)
	for range time.Tick(500 * time.Millisecond) {
		r := j.status()
		if f := r.Groups[0].Findings; len(f) > 0 && f[0].Cause == cause && slices.Equal(slices.Sorted(slices.Values(f[0].Ranks)), ranks) {
			j.t.Logf("\n%v", r)
			return
		}
		require.True(j.t, j.args == nil && time.Now().Before(deadline), "want %s of ranks %v, got\n%v", cause, ranks, r)
	}
}

func TestMain(m *testing.M) {
	if os.Getenv("RINGO_JOB") != "status" {
		os.Exit(m.Run())
	}
	size, _ := strconv.Atoi(os.Args[2])
	fmt.Println(runRank(context.Background(), os.Args[1], make([]float32, size/4)))
	os.Exit(1)
}

// runRank imitates a training loop until it fails. Rank 3 starts to misbehave after a warm-up.
func runRank(ctx context.Context, behavior string, x []float32) error {
	const warmUp, compute, delay = 30, 2 * time.Millisecond, 140 * time.Millisecond
	g, err := allreduce.Join(ctx, allreduce.Config{})
	for step := 0; err == nil; step++ {
		if <-time.After(compute); step == warmUp {
			fmt.Println("warm")
		}
		switch {
		case step <= warmUp:
		case behavior == "deadlock" && g.Rank() >= 2:
			return allreduce.Recv(ctx, g, x, g.Rank()^1)
		case g.Rank() != 3:
		case behavior == "straggler":
			<-time.After(delay)
		case behavior == "skip":
			<-time.After(time.Hour)
		case behavior == "mismatch":
			<-time.After(10 * delay) // so that the majority's calls are on record
			x = x[1:]
		}
		err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
	}
	return err
}
