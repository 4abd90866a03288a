package training

import (
	"flag"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gonum.org/v1/gonum/stat/distuv"

	"github.com/ringo-ccl/ringo/internal/test/testhosts"
	"github.com/ringo-ccl/ringo/observe"
)

var (
	programDir = flag.String("programs", "", "absolute `directory` of the programs ringo and charlm")
	plotFile   = flag.String("plot", "charlm.svg", "SVG `file` for the loss through failures")
)

const (
	maxHosts = 4
	linkRate = 1e9 // bits per second

	// These describe charlm and its defaults.
	seed            = 1
	batchSize       = 1024
	gradientBytes   = 4 * (128*16 + 3*(128*128+128))
	checkpointSteps = 100
)

// A site has the hosts on which charlm trains, and one more for the launcher. Each of the former computes on one
// CPU, which it shares if the machine has too few.
type site struct {
	*testhosts.Network
	b   *testing.B
	dir string // shared by all hosts
}

// loginScript stands in for ssh. Its arguments are options, a host and a command.
const loginScript = `#!/bin/sh
for word; do
	shift
	case $word in
%s	esac
done
`

func newSite(b *testing.B) *site {
	if *programDir == "" {
		b.Skip("run it with make study NAME=charlm")
	}
	s := &site{Network: testhosts.New(b, maxHosts+1), b: b, dir: b.TempDir()}
	rate := fmt.Sprintf("%.0fbit", linkRate)
	require.NoError(b, s.Racks(1, rate, rate))

	var cases strings.Builder
	for i, h := range s.Hosts[:maxHosts] {
		const enter = `	%s) exec nsenter -t %d -n -m -u -i -p env %s taskset -c %d sh -c "$*" ;;` + "\n"
		fmt.Fprintf(&cases, enter, h.Addresses[0], h.PID(), strings.Join(h.Env, " "), i%runtime.NumCPU())
	}
	require.NoError(b, os.WriteFile(s.file("login"), fmt.Appendf(nil, loginScript, &cases), 0o700))
	return s
}

func (s *site) file(name string) string { return filepath.Join(s.dir, name) }

// noLauncher is the number of hosts of a process that is started directly.
const noLauncher = 0

// start starts charlm with one rank on each of the first hosts. The launcher replaces one failed rank.
func (s *site) start(hosts int, flags ...string) *testhosts.Process {
	command := []string{"taskset", "-c", "0"}
	if hosts != noLauncher {
		var addresses []string
		for _, h := range s.Hosts[:hosts] {
			addresses = append(addresses, h.Addresses[0])
		}
		command = append(s.Hosts[maxHosts].NetworkWrapper(), filepath.Join(*programDir, "ringo"), "run",
			"--hosts", strings.Join(addresses, ","), "--ssh", s.file("login"), "--restarts", "1", "--label=false", "--")
	}
	command = append(command, filepath.Join(*programDir, "charlm"), "-plot", s.file("loss.svg"))
	command = append(command, flags...)

	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "XDG_CACHE_HOME="+s.dir) // for the dumps of failed groups
	p, err := testhosts.Local.Launch("charlm", cmd)
	require.NoError(s.b, err)
	s.b.Cleanup(func() { p.Signal(syscall.SIGKILL) })
	return p
}

// A progress is a line that charlm prints after a step.
type progress struct {
	step, ranks int
	loss        float64
	throughput  float64 // samples per second since the end of the first step
}

func parseProgress(line string) (p progress, ok bool) {
	var lastStep int
	_, err := fmt.Sscanf(line, "step %d/%d loss %f ranks %d %f samples/s", &p.step, &lastStep, &p.loss, &p.ranks, &p.throughput)
	return p, err == nil
}

// seconds returns the time from the end of the first step to the end of p's, on the leader's clock.
func (p progress) seconds() float64 { return float64(batchSize*(p.step-1)) / p.throughput }

// await returns the first progress of a job that matches.
func (s *site) await(job *testhosts.Process, match func(progress) bool) (found progress) {
	_, err := job.WaitForLine(s.b.Context(), func(line string) (ok bool) {
		found, ok = parseProgress(line)
		return ok && match(found)
	})
	require.NoError(s.b, err, job.Output())
	return found
}

func (s *site) awaitStep(job *testhosts.Process, step int) progress {
	return s.await(job, func(p progress) bool { return p.step == step })
}

// wait returns the exit status of a job.
func (s *site) wait(job *testhosts.Process) int {
	status, err := job.Wait(s.b.Context())
	require.NoError(s.b, err)
	return status
}

// records returns the records of the running job's ranks, from "ringo status".
func (s *site) records(ranks int) []*observe.Record {
	// Status 1 means that there is a finding, such as ranks that wait often.
	const script = `"$0" status --timeout 10s --dump "$1" || [ $? = 1 ]`
	file := filepath.Join(s.b.TempDir(), "status"+observe.Extension)
	require.NoError(s.b, s.Hosts[0].Run("", "sh", "-c", script, filepath.Join(*programDir, "ringo"), file))

	records, err := observe.Load(file)
	require.NoError(s.b, err)
	groups := observe.ByGroup(records)
	i := slices.IndexFunc(groups, func(g []*observe.Record) bool { return len(g) == ranks })
	require.NotEqual(s.b, -1, i, "no group has %d records", ranks)
	return groups[i]
}

// rankTimes holds the sums over the ranks of a job.
type rankTimes struct {
	blocked time.Duration // in Ringo
	elapsed time.Duration
}

// timesSoFar queries the running job. It returns zero without a launcher.
func (s *site) timesSoFar(hosts int) (times rankTimes) {
	if hosts == noLauncher {
		return times
	}
	for _, r := range s.records(hosts) {
		total := r.Account.Total
		times.blocked += total.Transferring + total.Waiting()
		times.elapsed += total.Elapsed()
	}
	return times
}

// latestStep returns the last step that a job has printed so far, or 0.
func latestStep(job *testhosts.Process) int {
	lines, _ := job.Lines()
	for _, line := range slices.Backward(lines) {
		if p, ok := parseProgress(line); ok {
			return p.step
		}
	}
	return 0
}

// timeSteps runs a job, and returns the milliseconds per step and the percentage of the ranks' time for which
// they were blocked in Ringo. The latter is 0 without a launcher.
func (s *site) timeSteps(hosts int) (step, waiting float64) {
	const (
		printSteps = 25
		timedSteps = 6 * printSteps
	)
	job := s.start(hosts, "-steps", "1000000", "-print", fmt.Sprint(printSteps))
	s.awaitStep(job, printSteps) // warms up

	// The queries cost CPU time, so the timed steps begin after the first has returned.
	before := s.timesSoFar(hosts)
	first := s.awaitStep(job, latestStep(job)+printSteps)
	last := s.awaitStep(job, first.step+timedSteps)
	after := s.timesSoFar(hosts)

	job.Signal(syscall.SIGTERM)
	s.wait(job)

	step = 1000 * (last.seconds() - first.seconds()) / timedSteps
	if hosts != noLauncher {
		waiting = 100 * float64(after.blocked-before.blocked) / float64(after.elapsed-before.elapsed)
	}
	return step, waiting
}

// BenchmarkCharLMSteps measures the steps of the language model at the same total batch size. Each iteration is
// a round with a new job for each number of hosts.
func BenchmarkCharLMSteps(b *testing.B) {
	s := newSite(b)
	hostCounts := []int{1, 2, maxHosts}
	order := append([]int{noLauncher}, hostCounts...)
	steps, shares := map[int][]float64{}, map[int][]float64{}
	for b.Loop() {
		for _, hosts := range order {
			step, waiting := s.timeSteps(hosts)
			steps[hosts] = append(steps[hosts], step)
			shares[hosts] = append(shares[hosts], waiting)
		}
		slices.Reverse(order)
	}
	b.ReportMetric(0, "ns/op")

	// bench/internal/publish reads this line, and rejects too few rounds.
	fmt.Printf("\n- seed: %d; rounds: %d; duration: %.0f s\n", seed, len(steps[noLauncher]), b.Elapsed().Seconds())
	fmt.Printf("without a launcher: %.2f ms per step\n", steps[noLauncher])
	for _, hosts := range hostCounts {
		fmt.Printf("%d of the hosts: %.2f ms per step, %.1f percent waiting\n", hosts, steps[hosts], shares[hosts])
	}
	fmt.Printf("links: %g Gbit/s without added delay; they pass bursts of 64 KiB at once\n\n", linkRate/1e9)
	fmt.Println("| hosts | cores | step (ms) | waiting (%) | wire (ms) |\n|---|---|---|---|---|")
	fmt.Printf("| none | 1 | %s | - | - |\n", interval(steps[noLauncher]))
	for _, hosts := range hostCounts {
		// In an AllReduce, some rank sends at least this much.
		bits := 8 * gradientBytes * 2 * float64(hosts-1) / float64(hosts)
		fmt.Printf("| %d | %d | %s | %s | %.1f |\n",
			hosts, min(hosts, runtime.NumCPU()), interval(steps[hosts]), interval(shares[hosts]), 1000*bits/linkRate)
	}
	fmt.Println()
}

// interval formats the median of values with its distribution-free 95% confidence interval, which takes six values.
func interval(values []float64) string {
	sorted := slices.Sorted(slices.Values(values))
	n := len(sorted)
	median := (sorted[(n-1)/2] + sorted[n/2]) / 2

	// The number of values below the true median is binomial.
	const tail = 0.025
	below := distuv.Binomial{N: float64(n), P: 0.5}
	k := 0
	for below.CDF(float64(k)) <= tail {
		k++
	}
	if k == 0 {
		return fmt.Sprintf("%.1f", median)
	}
	return fmt.Sprintf("%.1f [%.1f, %.1f]", median, sorted[k-1], sorted[n-k])
}

func TestInterval(t *testing.T) {
	values := []float64{5, 3, 1, 2, 4, 6, 9, 8, 7}
	assert.Equal(t, "3.0", interval(values[:5]))
	assert.Equal(t, "3.5 [1.0, 6.0]", interval(values[:6]))
	assert.Equal(t, "5.0 [2.0, 8.0]", interval(values))
}

// BenchmarkCharLMFailures kills one rank of a job and later all, and compares the loss of each step with that of
// one process.
func BenchmarkCharLMFailures(b *testing.B) {
	const (
		steps    = 1000
		killStep = 200
		victim   = 2

		// Ranks add the samples' gradients in another order, which changes the rounding. charlm prints six decimals.
		tolerance = 1e-5
	)
	s := newSite(b)
	flags := []string{"-steps", fmt.Sprint(steps), "-print", "1"}

	reference := s.curve(s.start(noLauncher, flags...), 0)
	require.Len(b, reference, steps)

	flags = append(flags, "-checkpoint", s.file("checkpoints"))
	job := s.start(maxHosts, flags...)
	s.awaitStep(job, killStep/2)
	records := s.records(maxHosts)
	s.awaitStep(job, killStep)
	s.kill(records[victim])

	shrunk := s.await(job, func(p progress) bool { return p.ranks < maxHosts })
	grown := s.await(job, func(p progress) bool { return p.step > shrunk.step && p.ranks == maxHosts })
	records = s.records(maxHosts)

	// Let the replacement write a checkpoint with the others, and lose half of the steps up to the next one.
	checkpoint := (grown.step/checkpointSteps + 2) * checkpointSteps
	s.awaitStep(job, checkpoint+checkpointSteps/2)
	s.kill(records...)
	before := s.curve(job, 128+int(syscall.SIGKILL))

	after := s.curve(s.start(maxHosts, flags...), 0)
	require.Equal(b, checkpoint+1, after[0].step)
	require.Equal(b, steps, after[len(after)-1].step)

	largest := 0.0
	for _, p := range slices.Concat(before, after) {
		largest = max(largest, math.Abs(p.loss-reference[p.step-1].loss))
	}
	b.ReportMetric(0, "ns/op")
	fmt.Printf("\nsteps %d to %d ran on three ranks, and steps %d to %d ran twice\n",
		shrunk.step, grown.step-1, after[0].step, len(before))
	fmt.Printf("largest difference from the loss of one process in %d steps: %.6f\n\n", steps, largest)

	require.NoError(b, plotLoss(*plotFile, reference, before, after, shrunk.step, grown.step, largest))
	require.True(b, largest <= tolerance, "the losses differ by %g, want at most %g", largest, tolerance) // false for NaN
}

// kill sends SIGKILL to the ranks of the given records.
func (s *site) kill(records ...*observe.Record) {
	for _, r := range records {
		host := s.Hosts[r.Group.LaunchRank]
		require.NoError(s.b, host.Run("", "sh", "-c", `kill -KILL "$0"`, fmt.Sprint(r.Group.PID)))
	}
}

// curve waits until a job has ended with the given status, and returns its progress, in which no step is missing.
func (s *site) curve(job *testhosts.Process, status int) (curve []progress) {
	require.Equal(s.b, status, s.wait(job), job.Output())

	lines, _ := job.Lines()
	for _, line := range lines {
		p, ok := parseProgress(line)
		if !ok {
			fmt.Println(">", line)
			continue
		}
		curve = append(curve, p)
		require.Equal(s.b, curve[0].step+len(curve)-1, p.step)
	}
	return curve
}
