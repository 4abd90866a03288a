package faults

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// jobName is the name of the job under test.
const jobName = "faults"

// A testbed is what one job runs on, under any oracle: its hosts, its store and its log.
type testbed struct {
	ctx    context.Context
	random *rand.Rand // the source of all decisions; only the job's main goroutine uses it
	mode   mode

	net       *testhosts.Network
	hosts     []*testhosts.Host // for ranks
	storeHost *testhosts.Host   // nil with the embedded store
	store     harness.Store     // likewise

	log       *log.Logger
	logFile   *os.File
	followers sync.WaitGroup // goroutines that read the output of a process until it exits
}

// newTestbed returns a testbed that is not open yet, so that its size can be random.
func newTestbed(ctx context.Context, seed uint64, m mode) *testbed {
	return &testbed{ctx: ctx, random: rand.New(rand.NewPCG(seed, 0)), mode: m}
}

// open creates the log, the given number of hosts for ranks, and the store. The caller must call close,
// even after an error.
func (b *testbed) open(logPath string, hosts int) error {
	var err error
	b.logFile, err = os.Create(logPath)
	if err != nil {
		return err
	}
	b.log = log.New(b.logFile, "", log.Lmicroseconds)

	hasStoreHost := b.mode.startStore != nil
	allHosts := hosts
	if hasStoreHost {
		allHosts++
	}
	b.net, err = testhosts.Open(allHosts)
	if err != nil {
		return err
	}
	b.hosts = b.net.Hosts[:hosts]

	if hasStoreHost {
		b.storeHost = b.net.Hosts[hosts]
		b.store, err = b.mode.startStore(b.ctx, b.storeHost)
	}
	return err
}

// close kills all processes and completes the log.
func (b *testbed) close() {
	if b.store != nil {
		b.store.Close()
	}
	if b.net != nil {
		b.net.Close()
	}
	b.followers.Wait()
	if b.logFile != nil {
		b.logFile.Close()
	}
}

// newJob returns a job that uses the testbed's mode and log. Rank i runs on hosts[i].
func (b *testbed) newJob(name string, plan any, hosts []*testhosts.Host) *harness.Job {
	j := harness.NewJob(name, plan, hosts...)
	j.Env = slices.Clone(b.mode.env)
	j.OnStart = func(r *harness.Rank) {
		b.followers.Go(func() { b.logOutput(r) })
	}
	if b.store != nil {
		j.Variables = harness.RingoVariables
		j.Store = b.store.URL()
	}
	return j
}

// logOutput copies the output of r to the log until it exits. Of the Stepped events, it keeps only the
// first of each worker and generation.
func (b *testbed) logOutput(r *harness.Rank) {
	loggedGeneration := map[int]int{} // by PID, since r may be a launcher
	r.Follow(func(line string) {
		if e, ok := harness.ParseEvent(line); ok && e.Kind == harness.Stepped {
			if loggedGeneration[e.PID] == e.Generation {
				return
			}
			loggedGeneration[e.PID] = e.Generation
		}
		b.log.Printf("%s: %s", r.Name, line)
	})
	b.log.Printf("%s: exited", r.Name)
}

// leftovers lists the processes, files and sockets that remain on the hosts of the ranks.
func (b *testbed) leftovers() ([]string, error) {
	var all []string
	var errs []error
	for _, h := range b.hosts {
		left, err := h.Leftovers()
		errs = append(errs, err)
		for _, what := range left {
			all = append(all, fmt.Sprintf("%s: %s", h.Name, what))
		}
	}
	return all, errors.Join(errs...)
}

func (b *testbed) sleep(d time.Duration) {
	sleep.For(b.ctx, d)
}

// upTo returns a random duration in [0, limit).
func (b *testbed) upTo(limit time.Duration) time.Duration {
	return time.Duration(b.random.Int64N(int64(limit)))
}

// between returns a random duration in [lo, hi).
func (b *testbed) between(lo, hi time.Duration) time.Duration {
	return lo + b.upTo(hi-lo)
}

// pick returns a random element of choices.
func pick[T any](random *rand.Rand, choices []T) T {
	return choices[random.IntN(len(choices))]
}

// shuffled returns a copy of list in random order.
func shuffled[T any](random *rand.Rand, list []T) []T {
	list = slices.Clone(list)
	random.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list
}

// only returns a list that consists of h.
func only(h *testhosts.Host) []*testhosts.Host {
	return []*testhosts.Host{h}
}
