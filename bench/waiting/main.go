//go:build unix

// Command waiting measures what AllReduce of a few bytes takes beside other load, where a rank that waits
// keeps a processor from those that it waits for.
//
//	go run ./bench/waiting [-rounds N] [-programs OLD,NEW] RANKS:GROUP:BUSY…
//
// GROUP says how the operating system's scheduler sees the ranks: "one" session for all, a "session" each
// (as under MPICH's mpiexec), a "cgroup" each (as in containers; needs root), "load" for one session that
// also has the busy loops, "process" for goroutines of one process, or "halves" for those of two. BUSY is the number of processes that
// compute beside them. The programs are this one, built at two commits: they run in turns.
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

// roleVar tells a process that this program started what it is: "rank", "goroutines" or "busy".
const roleVar = "WAITING_ROLE"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	run := compare
	switch os.Getenv(roleVar) {
	case "busy":
		for {
		}
	case "rank", "goroutines":
		run = measure
	}
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "waiting:", err)
		os.Exit(1)
	}
}

// scenario is ranks that the scheduler sees in some way, with busy processes beside them.
type scenario struct {
	ranks int
	kind  string
	busy  int
}

func parse(s string) (g scenario, err error) {
	f := strings.Split(s, ":")
	if len(f) == 3 {
		g.kind = f[1]
		g.ranks, err = strconv.Atoi(f[0])
		if err == nil {
			g.busy, err = strconv.Atoi(f[2])
		}
	}
	if err != nil || g.ranks < 1 || g.busy < 0 || !slices.Contains([]string{"one", "session", "cgroup", "load", "process", "halves"}, g.kind) {
		return g, fmt.Errorf("%q is not RANKS:GROUP:BUSY, such as 4:session:2; GROUP is one, session, cgroup, load, process or halves", s)
	}
	return g, nil
}

// compare prints a row for each group: median and mean of each program, in microseconds, each the median
// of all rounds with the least and the most.
func compare(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	rounds := flag.Int("rounds", 5, "how often each is measured")
	programs := flag.String("programs", self, "this program at some commits, with commas between")
	flag.Parse()
	for _, arg := range flag.Args() {
		g, err := parse(arg)
		if err != nil {
			return err
		}
		list := strings.Split(*programs, ",")
		times := make([][2][]float64, len(list))
		for range *rounds {
			for i, p := range list {
				median, mean, err := g.run(ctx, p)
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

// run starts the group's processes and returns what its rank 0 found.
func (g scenario) run(ctx context.Context, program string) (median, mean float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "waiting")
	if err != nil {
		return 0, 0, err
	}
	defer os.RemoveAll(dir)
	start := func(processRole string, session bool, env ...string) (*exec.Cmd, error) {
		c := exec.CommandContext(ctx, program)
		c.Env = append(os.Environ(), append(env, roleVar+"="+processRole, "RINGO_STORE=file://"+dir, "RINGO_WORLD_SIZE="+strconv.Itoa(g.ranks))...)
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: session}
		c.Stdout, c.Stderr = &bytes.Buffer{}, os.Stderr
		return c, c.Start()
	}
	for range g.busy {
		c, err := start("busy", g.kind != "load")
		if err != nil {
			return 0, 0, err
		}
		defer func() { c.Process.Kill(); c.Wait() }()
	}
	processRole, step := "rank", 1 // ranks in a process
	switch g.kind {
	case "process":
		processRole, step = "goroutines", g.ranks
	case "halves":
		processRole, step = "goroutines", (g.ranks+1)/2
	}
	var ranks []*exec.Cmd
	for r := 0; r < g.ranks; r += step {
		env := []string{"RINGO_RANK=" + strconv.Itoa(r), "WAITING_RANKS=" + strconv.Itoa(min(step, g.ranks-r))}
		if g.kind == "cgroup" {
			cg, err := os.MkdirTemp(cpuCgroupRoot(), "waiting")
			if err != nil {
				return 0, 0, err
			}
			defer removeCgroup(cg)
			env = append(env, "WAITING_CGROUP="+cg)
		}
		c, err := start(processRole, g.kind == "session", env...)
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

// cpuCgroupRoot is where the system shares out processors between cgroups.
func cpuCgroupRoot() string {
	if _, err := os.Stat("/sys/fs/cgroup/cpu"); err == nil {
		return "/sys/fs/cgroup/cpu"
	}
	return "/sys/fs/cgroup"
}

// removeCgroup removes a cgroup, in which the last process may still be ending.
func removeCgroup(dir string) {
	for range 100 {
		if os.Remove(dir) == nil {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// measure is one rank, or all as goroutines. Rank 0 prints the median and the mean.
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
	if _, err := fmt.Sscan(os.Getenv("RINGO_RANK")+" "+os.Getenv("WAITING_RANKS")+" "+os.Getenv("RINGO_WORLD_SIZE"), &first, &local, &ranks); err != nil {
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

// rank calls AllReduce of one float32 for half a second, which rank 0 ends.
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
