package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/e2e/faults/worker"
	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

const (
	peerTimeout = 4 * time.Second
	opTimeout   = 2 * peerTimeout
	hangTimeout = 10 * peerTimeout // limit for any one phase of a recovery
)

// The kinds of store.
const (
	standalone = "standalone"
	etcd       = "etcd"
)

// A fate is what may happen to a process as a result of the current faults.
type fate int

const (
	healthy fate = iota // must stay in the group
	suspect             // may be evicted
	fenced              // must be evicted, and must exit with ErrEvicted when the fault ends
	doomed              // must exit
)

// A process is one run of a rank.
type process struct {
	*testhosts.Process
	host   *testhosts.Host
	stdin  io.Writer
	fate   fate
	frozen bool

	// Guarded by job.mu.
	id        string
	last      worker.Event
	firstStep worker.Event // of the latest generation that completed one
	exited    bool
}

func (p *process) send(c worker.Command) { _ = json.NewEncoder(p.stdin).Encode(c) } // it may have exited

// A job is a set of workers on emulated hosts, with a store on a host of its own. The first error
// cancels ctx, after which all waits return immediately.
type job struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	random *rand.Rand
	log    *log.Logger

	net       *testhosts.Network
	hosts     []*testhosts.Host // of the ranks
	storeHost *testhosts.Host
	storeURL  string
	server    *testhosts.Process // the standalone store; idle if etcd is used
	etcd      *etcdtest.Cluster

	ranks   []*process // the latest process of each launch rank
	readers sync.WaitGroup

	mu      sync.Mutex
	history history
}

// runJob sets up the hosts and the store and calls body. It keeps the log only if the job fails.
func runJob(ctx context.Context, name string, seed uint64, store string, hosts int, body func(*job)) error {
	file, err := os.Create(filepath.Join(*outDir, name+".log"))
	if err != nil {
		return err
	}
	defer file.Close()
	j := &job{random: rand.New(rand.NewPCG(seed, 0)), log: log.New(file, "", log.Lmicroseconds), history: newHistory()}
	if j.net, err = testhosts.Open(hosts + 1); err != nil {
		return err
	}
	defer j.readers.Wait()
	defer j.net.Close()
	j.hosts, j.storeHost = j.net.Hosts[:hosts], j.net.Hosts[hosts]
	j.ctx, j.cancel = context.WithCancelCause(ctx)
	defer j.cancel(nil)
	if err := j.startStore(store); err != nil {
		return err
	}
	if j.etcd != nil {
		defer j.etcd.Close()
	}
	if body(j); j.ctx.Err() == nil {
		return os.Remove(file.Name())
	}
	j.log.Print("FAILED: ", context.Cause(j.ctx))
	j.dumpStacks()
	return fmt.Errorf("%w (see %s)", context.Cause(j.ctx), file.Name())
}

func (j *job) dumpStacks() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, p := range j.ranks {
		p.Signal(syscall.SIGQUIT)
	}
	for _, p := range j.ranks {
		_, _ = p.Wait(ctx) // it may be frozen
	}
}

// program returns the path of a program that is installed next to this one.
func program(name string) string { return filepath.Join(filepath.Dir(os.Args[0]), name) }

func command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(program(name), args...)
	cmd.Env = []string{"RINGO_JOB=faults", "RINGO_TOKEN=secret-of-the-fault-campaign",
		fmt.Sprint("RINGO_PEER_TIMEOUT=", peerTimeout), fmt.Sprint("RINGO_OP_TIMEOUT=", opTimeout)}
	return cmd
}

func (j *job) startStore(kind string) (err error) {
	address := j.storeHost.Addresses[0]
	j.storeURL = "ringo://" + address + ":29000"
	if j.server, err = j.storeHost.Launch("store", command("ringo", "store")); err != nil || kind != etcd {
		return err
	}
	ctx, cancel := context.WithTimeout(j.ctx, hangTimeout)
	defer cancel()
	wrapper := []string{"nsenter", "--net", "--target", fmt.Sprint(j.server.PID())}
	if j.etcd, err = etcdtest.Start(ctx, etcdtest.Config{Host: address, Wrapper: wrapper}); err == nil {
		j.storeURL = j.etcd.URL()
	}
	return err
}

// check fails the job unless err is nil, which it reports.
func (j *job) check(err error) bool {
	if err != nil {
		j.cancel(err)
	}
	return err == nil
}

// launch starts a worker. It returns nil if that fails the job.
func (j *job) launch(rank, size int, env ...string) *process {
	p, cmd := &process{host: j.hosts[rank%len(j.hosts)]}, command("faultworker")
	cmd.Env = slices.Concat(cmd.Env, env,
		[]string{"RINGO_STORE=" + j.storeURL, fmt.Sprint("RINGO_RANK=", rank), fmt.Sprint("RINGO_WORLD_SIZE=", size)})
	var err error
	if p.stdin, err = cmd.StdinPipe(); err == nil {
		p.Process, err = p.host.Launch(fmt.Sprintf("rank %d on %s", rank, p.host.Name), cmd)
	}
	if !j.check(err) {
		return nil
	}
	j.readers.Go(func() {
		j.read(p.Process, func(worker.Event) *process { return p })
		j.mu.Lock()
		defer j.mu.Unlock()
		p.exited = true
	})
	return p
}

// read logs and checks the output of source until it exits. It calls sender with j.mu held.
func (j *job) read(source *testhosts.Process, sender func(worker.Event) *process) {
	_, _ = source.WaitForLine(context.Background(), func(line string) bool {
		j.mu.Lock()
		defer j.mu.Unlock()
		if strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ") {
			j.cancel(fmt.Errorf("%s: %s", source.Name, line))
		}
		if e := (worker.Event{}); json.Unmarshal([]byte(line), &e) == nil {
			j.check(j.history.add(&e))
			p := sender(e)
			p.last, p.id = e, cmp.Or(p.id, e.ID)
			if e.Kind == worker.Stepped {
				if e.Generation == p.firstStep.Generation {
					return false
				}
				p.firstStep = e
			}
		}
		j.log.Printf("%s: %s", source.Name, line)
		return false
	})
	j.log.Printf("%s: exited", source.Name)
}

// start starts the ranks and waits for their first step.
func (j *job) start(size int) {
	for rank := range size {
		if p := j.launch(rank, size); p != nil {
			j.ranks = append(j.ranks, p)
		}
	}
	j.restore()
}

// await polls done with j.mu held. It fails the job on a timeout or an unjustified exit.
func (j *job) await(what string, done func() bool) {
	j.log.Print("waiting for ", what)
	for deadline := time.Now().Add(hangTimeout); j.ctx.Err() == nil; j.sleep(20 * time.Millisecond) {
		j.mu.Lock()
		ok := j.check(j.unjustifiedExit()) && done()
		j.mu.Unlock()
		if ok {
			return
		}
		if time.Now().After(deadline) {
			j.cancel(fmt.Errorf("%w: waited %v for %s", errHang, hangTimeout, what))
		}
	}
}

func (j *job) unjustifiedExit() error {
	for _, p := range j.ranks {
		if p.exited && (p.fate == healthy || p.fate != doomed && p.last.Kind != worker.Evicted) {
			return fmt.Errorf("%w: %s %s: %s", errLostRank, p.Name, p.last.Kind, p.last.Text)
		}
	}
	return nil
}

// running returns the members of the generation in which all of ranks have completed a step after
// since, or nil. The caller must hold j.mu.
func (j *job) running(ranks []*process, since time.Time) []string {
	generation := 0
	for _, p := range ranks {
		generation = cmp.Or(generation, p.last.Generation)
		if p.last.Kind != worker.Stepped || p.last.Time.Before(since) || p.last.Generation != generation {
			return nil
		}
	}
	return j.history.members[generation]
}

func (j *job) filter(keep func(*process) bool) []*process {
	return slices.DeleteFunc(slices.Clone(j.ranks), func(p *process) bool { return !keep(p) })
}

// awaitSurvivors waits until the healthy ranks run without the fenced and doomed ones, and returns them.
func (j *job) awaitSurvivors() []*process {
	since, survivors := time.Now(), j.filter(func(p *process) bool { return p.fate == healthy })
	j.await("the survivors to continue", func() bool {
		members := j.running(survivors, since)
		return members != nil &&
			!slices.ContainsFunc(j.ranks, func(p *process) bool { return p.fate >= fenced && slices.Contains(members, p.id) })
	})
	return survivors
}

// restore replaces the ranks that exit until the group is complete and has run for a few steps.
func (j *job) restore() {
	since := time.Now().Add(200 * time.Millisecond)
	j.await("the full group", func() bool {
		for rank, p := range j.ranks {
			if p.exited {
				j.ranks[rank] = cmp.Or(j.launch(rank, len(j.ranks)), p)
			}
		}
		return len(j.running(j.ranks, since)) == len(j.ranks)
	})
	for _, p := range j.ranks {
		p.fate = healthy
	}
}

// stop makes all ranks leave and checks that nothing remains on their hosts.
func (j *job) stop() {
	if j.ctx.Err() != nil {
		return
	}
	for _, p := range j.ranks {
		p.fate = doomed
		p.send(worker.Command{Leave: true})
	}
	j.await("all ranks to leave", func() bool {
		return !slices.ContainsFunc(j.ranks, func(p *process) bool { return !p.exited || p.last.Kind != worker.Left })
	})
	for _, h := range j.hosts {
		if left, err := h.Leftovers(); j.check(err) && len(left) > 0 {
			j.cancel(fmt.Errorf("leftovers on %s: %q", h.Name, left))
		}
	}
}

func (j *job) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-j.ctx.Done():
	}
}

// upTo returns a random duration in [0, limit).
func (j *job) upTo(limit time.Duration) time.Duration {
	return time.Duration(j.random.Int64N(int64(limit)))
}
