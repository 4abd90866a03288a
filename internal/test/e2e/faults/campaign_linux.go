package faults

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// An oracle is a way to run jobs with faults and to judge them.
type oracle struct {
	run                 func(context.Context, *campaign) error
	faults, parallelism int // the defaults
}

var oracles = map[string]oracle{
	"detection": {run: runDetection, faults: 300, parallelism: 6},
	"outage":    {run: runOutages, faults: 2 * len(outageCycle), parallelism: 8},
	"recovery":  {run: runRecovery, faults: 500, parallelism: 8},
	"latency":   {run: measureLatency},
}

// A campaign holds the settings of one run of the command.
type campaign struct {
	oracle      string
	faults      int
	seed        uint64
	parallelism int
	latency     bool
	outDir      string
}

// Main runs the campaign that the command line describes, or one of its workers. It returns the exit
// status.
func Main() int {
	return harness.Main(campaignMain, work)
}

func campaignMain() int {
	var c campaign
	flag.StringVar(&c.oracle, "oracle", "",
		"detection, outage, recovery or latency; all but the first need ringo next to this program, and etcd")
	flag.IntVar(&c.faults, "n", 0, "number of faults to inject (default 300 for detection, 262 for outage, 500 for recovery)")
	flag.Uint64Var(&c.seed, "seed", 0, "seed of the first job, incremented for each further one (default random)")
	flag.IntVar(&c.parallelism, "j", 0, "number of jobs to run in parallel (default 6 for detection, otherwise 8)")
	flag.BoolVar(&c.latency, "latency", true, "with the recovery oracle, also measure the recovery time")
	flag.StringVar(&c.outDir, "o", "", "directory for results and the logs of failed jobs (default out/faults/ORACLE)")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := c.run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "faults:", err)
		return 1
	}
	return 0
}

func (c *campaign) run(ctx context.Context) error {
	o, ok := oracles[c.oracle]
	if !ok {
		return fmt.Errorf("-oracle is %q, want detection, outage, recovery or latency", c.oracle)
	}
	c.faults = cmp.Or(c.faults, o.faults)
	c.seed = cmp.Or(c.seed, rand.Uint64N(1e9))
	c.parallelism = cmp.Or(c.parallelism, o.parallelism)
	c.outDir = cmp.Or(c.outDir, filepath.Join("out", "faults", c.oracle))

	if err := testhosts.CheckSupport(); err != nil {
		return err
	}
	if err := os.MkdirAll(c.outDir, 0o755); err != nil {
		return err
	}

	if o.faults > 0 {
		fmt.Printf("%d faults from seed %d, %d jobs at a time\n", c.faults, c.seed, c.parallelism)
	}
	return o.run(ctx, c)
}

// runJobs calls run for jobs 0 to n-1, with up to c.parallelism calls at a time. It starts no more once
// ctx is done.
func (c *campaign) runJobs(ctx context.Context, n int, run func(job int)) {
	var jobs sync.WaitGroup
	slots := make(chan struct{}, c.parallelism)
	for job := range n {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		jobs.Go(func() {
			run(job)
			<-slots
		})
	}
	jobs.Wait()
}

// command returns a command line that repeats one job.
func (c *campaign) command(faults int, seed uint64) string {
	return fmt.Sprintf(".ci/env %s -oracle %s -n %d -seed %d", os.Args[0], c.oracle, faults, seed)
}

// logPath returns the file for the log of the job with the given name or seed.
func (c *campaign) logPath(name any) string {
	return filepath.Join(c.outDir, fmt.Sprint(name, ".log"))
}
