//go:build unix

// Command waiting measures small-message AllReduce latency on oversubscribed CPUs, where a spinning
// rank can starve the ranks it waits for.
//
//	go run ./bench/internal/waiting [-rounds N] [-programs OLD,NEW] RANKS:GROUP:BUSY...
//
// BUSY is the number of competing CPU-bound processes. GROUP selects how the ranks are grouped for
// the OS scheduler:
//
//	one      all ranks in one session
//	session  one session per rank, as under MPICH's mpiexec
//	cgroup   one cgroup per rank, as in containers (requires root)
//	load     ranks and busy processes in the same session
//	process  ranks are goroutines in one process
//	halves   ranks are goroutines in two processes
//
// -programs lists builds of this command from different commits, which run alternately. If WAITING_TCP
// is set, the ranks use loopback TCP.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// The variables through which the command configures its child processes.
const (
	roleVar       = "WAITING_ROLE"
	localRanksVar = "WAITING_RANKS"  // the number of ranks in the process
	cgroupVar     = "WAITING_CGROUP" // the directory of the cgroup that the process must enter
)

// The values of roleVar.
const (
	busyRole       = "busy"       // occupies a CPU
	rankRole       = "rank"       // is one rank
	goroutinesRole = "goroutines" // runs several ranks
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	var err error
	switch os.Getenv(roleVar) {
	case busyRole:
		for ctx.Err() == nil {
		}
	case rankRole, goroutinesRole:
		err = measure(ctx)
	default:
		err = compare(ctx)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "waiting:", err)
		os.Exit(1)
	}
}

// scenario is a parsed RANKS:GROUP:BUSY argument.
type scenario struct {
	ranks int
	group string
	busy  int
}

var groups = []string{"one", "session", "cgroup", "load", "process", "halves"}

func parse(text string) (scenario, error) {
	invalid := fmt.Errorf("invalid scenario %q: want RANKS:GROUP:BUSY, such as 4:session:2; "+
		"GROUP is one, session, cgroup, load, process or halves", text)

	fields := strings.Split(text, ":")
	if len(fields) != 3 || !slices.Contains(groups, fields[1]) {
		return scenario{}, invalid
	}
	ranks, err := strconv.Atoi(fields[0])
	if err != nil || ranks < 1 {
		return scenario{}, invalid
	}
	busy, err := strconv.Atoi(fields[2])
	if err != nil || busy < 0 {
		return scenario{}, invalid
	}
	return scenario{ranks: ranks, group: fields[1], busy: busy}, nil
}

// compare prints one row per scenario on the command line.
func compare(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	rounds := flag.Int("rounds", 5, "number of rounds")
	programs := flag.String("programs", self, "comma-separated builds of this command to compare")
	flag.Parse()

	for _, arg := range flag.Args() {
		if err := printRow(ctx, arg, strings.Split(*programs, ","), *rounds); err != nil {
			return err
		}
	}
	return nil
}

// printRow runs the scenario arg and prints each program's median and mean latency in microseconds.
// Both are shown as the median and range over the rounds.
func printRow(ctx context.Context, arg string, programs []string, rounds int) error {
	sc, err := parse(arg)
	if err != nil {
		return err
	}

	medians := make([][]float64, len(programs))
	means := make([][]float64, len(programs))
	for range rounds {
		for i, program := range programs {
			median, mean, err := sc.run(ctx, program)
			if err != nil {
				return fmt.Errorf("%s of %s: %w", arg, program, err)
			}
			medians[i] = append(medians[i], median)
			means[i] = append(means[i], mean)
		}
	}

	fmt.Printf("| %s |", arg)
	for i := range programs {
		fmt.Printf(" %s / %s |", summarize(medians[i]), summarize(means[i]))
	}
	fmt.Println()
	return nil
}

func summarize(x []float64) string {
	slices.Sort(x)
	return fmt.Sprintf("%.3g (%.3g–%.3g)", x[len(x)/2], x[0], x[len(x)-1])
}

// run starts the scenario's processes and returns the latencies measured by rank 0.
func (sc scenario) run(ctx context.Context, program string) (median, mean float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "waiting")
	if err != nil {
		return 0, 0, err
	}
	defer os.RemoveAll(dir)
	j := job{program: program, storeDir: dir, worldSize: sc.ranks}

	// The busy processes never exit on their own, so they compete until run returns.
	for range sc.busy {
		ownSession := sc.group != "load"
		c, err := j.start(ctx, busyRole, ownSession)
		if err != nil {
			return 0, 0, err
		}
		defer func() {
			c.Process.Kill()
			c.Wait()
		}()
	}

	role, perProcess := sc.ranksPerProcess()
	var processes []*exec.Cmd
	for first := 0; first < sc.ranks; first += perProcess {
		local := min(perProcess, sc.ranks-first)
		env := []string{"RINGO_RANK=" + strconv.Itoa(first), localRanksVar + "=" + strconv.Itoa(local)}
		if sc.group == "cgroup" {
			cgroup, err := os.MkdirTemp(cpuCgroupRoot(), "waiting")
			if err != nil {
				return 0, 0, err
			}
			defer removeCgroup(cgroup) // runs after the Kill below
			env = append(env, cgroupVar+"="+cgroup)
		}

		ownSession := sc.group == "session"
		c, err := j.start(ctx, role, ownSession, env...)
		if err != nil {
			return 0, 0, err
		}
		defer c.Process.Kill() // in case of an error; otherwise it has exited
		processes = append(processes, c)
	}
	return waitForLatencies(processes)
}

// waitForLatencies waits for all processes to exit and parses the output of the first, which runs
// rank 0.
func waitForLatencies(processes []*exec.Cmd) (median, mean float64, err error) {
	for _, c := range processes {
		if err := c.Wait(); err != nil {
			return 0, 0, err
		}
	}
	output := processes[0].Stdout.(*bytes.Buffer)
	_, err = fmt.Sscan(output.String(), &median, &mean)
	return median, mean, err
}

// ranksPerProcess returns the role of the processes that run ranks, and how many each runs at most.
func (sc scenario) ranksPerProcess() (role string, n int) {
	switch sc.group {
	case "process":
		return goroutinesRole, sc.ranks
	case "halves":
		return goroutinesRole, (sc.ranks + 1) / 2
	}
	return rankRole, 1
}

// job holds what the processes of one run have in common.
type job struct {
	program   string
	storeDir  string
	worldSize int
}

// start starts a process whose standard output goes to a *bytes.Buffer.
func (j job) start(ctx context.Context, role string, newSession bool, env ...string) (*exec.Cmd, error) {
	c := exec.CommandContext(ctx, j.program)
	c.Env = append(os.Environ(), env...)
	c.Env = append(c.Env, roleVar+"="+role, "RINGO_STORE=file://"+j.storeDir, "RINGO_WORLD_SIZE="+strconv.Itoa(j.worldSize))
	c.SysProcAttr = &syscall.SysProcAttr{Setsid: newSession}
	c.Stdout = &bytes.Buffer{}
	c.Stderr = os.Stderr
	return c, c.Start()
}

// cpuCgroupRoot returns the mount point of the cgroup CPU controller (v1 or v2).
func cpuCgroupRoot() string {
	if _, err := os.Stat("/sys/fs/cgroup/cpu"); err == nil {
		return "/sys/fs/cgroup/cpu"
	}
	return "/sys/fs/cgroup"
}

// removeCgroup removes a cgroup, retrying while its last process exits.
func removeCgroup(dir string) {
	for range 100 {
		if os.Remove(dir) == nil {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// measure runs the ranks of this process. Rank 0 prints the median and mean latency.
func measure(ctx context.Context) error {
	if cgroup := os.Getenv(cgroupVar); cgroup != "" {
		pid := strconv.Itoa(os.Getpid())
		if err := os.WriteFile(filepath.Join(cgroup, "cgroup.procs"), []byte(pid), 0); err != nil {
			return err
		}
	}

	c := allreduce.Config{Logger: slog.New(slog.DiscardHandler)}
	if os.Getenv("WAITING_TCP") != "" {
		c.Drivers = []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.1"})}
	}
	if os.Getenv(roleVar) == rankRole {
		return rank(ctx, c)
	}
	return runGoroutines(ctx, c)
}

// runGoroutines runs consecutive ranks, starting at RINGO_RANK.
func runGoroutines(ctx context.Context, c allreduce.Config) error {
	var first, local, worldSize int
	numbers := os.Getenv("RINGO_RANK") + " " + os.Getenv(localRanksVar) + " " + os.Getenv("RINGO_WORLD_SIZE")
	if _, err := fmt.Sscan(numbers, &first, &local, &worldSize); err != nil {
		return err
	}

	errs := make([]error, local)
	var all sync.WaitGroup
	for i := range local {
		all.Go(func() { errs[i] = goroutineRank(ctx, c, first+i, worldSize) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// goroutineRank runs a rank that shares its environment with others, so it needs an explicit number
// and a store client of its own.
func goroutineRank(ctx context.Context, c allreduce.Config, number, worldSize int) error {
	launch, err := launcher.StoreFromEnv(os.Getenv, number, worldSize)
	if err != nil {
		return err
	}
	store, err := rdzv.Open(ctx, launch, c.Logger)
	if err != nil {
		return err
	}
	defer store.Close()

	c.Rank = number
	c.WorldSize = worldSize
	c.Store = store
	return rank(ctx, c)
}

// rank repeats a one-element AllReduce until rank 0 signals that half a second has passed.
func rank(ctx context.Context, c allreduce.Config) error {
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		return err
	}
	defer g.Close()

	// The element that is reduced is also the signal to stop, so all ranks make the same number of calls.
	stop, err := allreduce.Alloc[float32](g, 1)
	if err != nil {
		return err
	}
	defer allreduce.Free(g, stop)

	var times []time.Duration
	begin := time.Now()
	last := begin
	for stop[0] == 0 {
		if g.Rank() == 0 && last.Sub(begin) > 500*time.Millisecond {
			stop[0] = 1
		}
		if err := allreduce.AllReduce(ctx, g, stop, reduce.Max); err != nil {
			return err
		}
		now := time.Now()
		times = append(times, now.Sub(last))
		last = now
	}

	if g.Rank() == 0 {
		mean := time.Since(begin) / time.Duration(len(times))
		slices.Sort(times)
		median := times[len(times)/2]
		fmt.Println(float64(median)/1e3, float64(mean)/1e3) // microseconds
	}
	return nil
}
