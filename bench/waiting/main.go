//go:build unix

// Command waiting measures small-message AllReduce latency on oversubscribed CPUs, where a spinning
// rank can starve the ranks it waits for.
//
//	go run ./bench/waiting [-rounds N] [-programs OLD,NEW] RANKS:GROUP:BUSY...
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
// -programs lists builds of this command from different commits, which run alternately.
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
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

// roleVar selects the role of a child process: "rank", "goroutines" or "busy".
const roleVar = "WAITING_ROLE"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	run := compare
	switch os.Getenv(roleVar) {
	case "busy":
		for ctx.Err() == nil { // occupy a CPU
		}
		return
	case "rank", "goroutines":
		run = measure
	}
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "waiting:", err)
		os.Exit(1)
	}
}

// scenario is a parsed RANKS:GROUP:BUSY argument.
type scenario struct {
	ranks int
	kind  string
	busy  int
}

func parse(s string) (sc scenario, err error) {
	f := strings.Split(s, ":")
	if len(f) == 3 {
		sc.kind = f[1]
		sc.ranks, err = strconv.Atoi(f[0])
		if err == nil {
			sc.busy, err = strconv.Atoi(f[2])
		}
	}
	if err != nil || sc.ranks < 1 || sc.busy < 0 ||
		!slices.Contains([]string{"one", "session", "cgroup", "load", "process", "halves"}, sc.kind) {
		return sc, fmt.Errorf("invalid scenario %q: want RANKS:GROUP:BUSY, such as 4:session:2; "+
			"GROUP is one, session, cgroup, load, process or halves", s)
	}
	return sc, nil
}

// compare prints one row per scenario with each program's median and mean latency in microseconds.
// Both are shown as the median and range over the rounds.
func compare(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	rounds := flag.Int("rounds", 5, "number of rounds")
	programs := flag.String("programs", self, "comma-separated builds of this command to compare")
	flag.Parse()
	for _, arg := range flag.Args() {
		sc, err := parse(arg)
		if err != nil {
			return err
		}
		list := strings.Split(*programs, ",")
		times := make([][2][]float64, len(list))
		for range *rounds {
			for i, p := range list {
				median, mean, err := sc.run(ctx, p)
				if err != nil {
					return fmt.Errorf("%s of %s: %w", arg, p, err)
				}
				times[i][0], times[i][1] = append(times[i][0], median), append(times[i][1], mean)
			}
		}
		fmt.Printf("| %s |", arg)
		for _, t := range times {
			fmt.Printf(" %s / %s |", summarize(t[0]), summarize(t[1]))
		}
		fmt.Println()
	}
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
	start := func(processRole string, session bool, env ...string) (*exec.Cmd, error) {
		c := exec.CommandContext(ctx, program)
		c.Env = append(os.Environ(),
			append(env, roleVar+"="+processRole, "RINGO_STORE=file://"+dir, "RINGO_WORLD_SIZE="+strconv.Itoa(sc.ranks))...)
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: session}
		c.Stdout, c.Stderr = &bytes.Buffer{}, os.Stderr
		return c, c.Start()
	}
	for range sc.busy {
		c, err := start("busy", sc.kind != "load")
		if err != nil {
			return 0, 0, err
		}
		defer func() { c.Process.Kill(); c.Wait() }()
	}
	processRole, step := "rank", 1 // ranks per process
	switch sc.kind {
	case "process":
		processRole, step = "goroutines", sc.ranks
	case "halves":
		processRole, step = "goroutines", (sc.ranks+1)/2
	}
	var ranks []*exec.Cmd
	for r := 0; r < sc.ranks; r += step {
		env := []string{"RINGO_RANK=" + strconv.Itoa(r), "WAITING_RANKS=" + strconv.Itoa(min(step, sc.ranks-r))}
		if sc.kind == "cgroup" {
			cg, err := os.MkdirTemp(cpuCgroupRoot(), "waiting")
			if err != nil {
				return 0, 0, err
			}
			defer removeCgroup(cg)
			env = append(env, "WAITING_CGROUP="+cg)
		}
		c, err := start(processRole, sc.kind == "session", env...)
		if err != nil {
			return 0, 0, err
		}
		defer c.Process.Kill()
		ranks = append(ranks, c)
	}
	for _, c := range ranks {
		if err := c.Wait(); err != nil {
			return 0, 0, err
		}
	}
	_, err = fmt.Sscan(ranks[0].Stdout.(*bytes.Buffer).String(), &median, &mean)
	return median, mean, err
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
	if cg := os.Getenv("WAITING_CGROUP"); cg != "" {
		if err := os.WriteFile(filepath.Join(cg, "cgroup.procs"), []byte(strconv.Itoa(os.Getpid())), 0); err != nil {
			return err
		}
	}
	c := allreduce.Config{Logger: slog.New(slog.DiscardHandler)}
	if os.Getenv("WAITING_TCP") != "" {
		c.Drivers = []transport.Driver{tcp.New(tcp.Config{Listen: "127.0.0.1"})}
	}
	if os.Getenv(roleVar) == "rank" {
		return rank(ctx, c)
	}
	var first, local, ranks int
	if _, err := fmt.Sscan(os.Getenv("RINGO_RANK")+" "+os.Getenv("WAITING_RANKS")+" "+os.Getenv("RINGO_WORLD_SIZE"),
		&first, &local, &ranks); err != nil {
		return err
	}
	errs := make([]error, local)
	var all sync.WaitGroup
	for i := range local {
		all.Go(func() {
			launch, err := rendezvous.StoreFromEnv(os.Getenv, first+i, ranks)
			if err != nil {
				errs[i] = err
				return
			}
			store, err := rendezvous.Open(ctx, launch, c.Logger)
			if err != nil {
				errs[i] = err
				return
			}
			defer store.Close()
			c := c
			c.Rank, c.WorldSize, c.Store = first+i, ranks, store
			errs[i] = rank(ctx, c)
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// rank repeats a one-element AllReduce until rank 0 signals that half a second has passed.
func rank(ctx context.Context, c allreduce.Config) error {
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		return err
	}
	defer g.Close()
	x, err := allreduce.Alloc[float32](g, 1)
	if err != nil {
		return err
	}
	defer allreduce.Free(g, x)
	var times []time.Duration
	begin := time.Now()
	for last := begin; x[0] == 0; {
		if g.Rank() == 0 && last.Sub(begin) > 500*time.Millisecond {
			x[0] = 1
		}
		if err := allreduce.AllReduce(ctx, g, x, reduce.Max); err != nil {
			return err
		}
		now := time.Now()
		times = append(times, now.Sub(last))
		last = now
	}
	if g.Rank() == 0 {
		mean := time.Since(begin) / time.Duration(len(times))
		slices.Sort(times)
		fmt.Println(float64(times[len(times)/2])/1e3, float64(mean)/1e3)
	}
	return nil
}
