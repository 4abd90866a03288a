package combination

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// A testbed is a set of hosts that runs one job at a time.
type testbed struct {
	network  *testhosts.Network // nil if hosts cannot be emulated
	storeDir string             // used without a network
	cpus     []int              // those that this process may use
	jobs     int                // the number started so far
}

func newTestbed(t *testing.T) *testbed {
	bed := &testbed{storeDir: t.TempDir()}
	if emulatedHosts.probe() == nil {
		bed.network = testhosts.New(t, maxHosts())
	}

	var allowed unix.CPUSet
	require.NoError(t, unix.SchedGetaffinity(0, &allowed))
	for cpu := 0; len(bed.cpus) < allowed.Count(); cpu++ {
		if allowed.IsSet(cpu) {
			bed.cpus = append(bed.cpus, cpu)
		}
	}
	return bed
}

// maxHosts returns the number of hosts of the largest layout.
func maxHosts() int {
	highest := 0
	for _, c := range dimensions.choices() {
		s := dimensions.scenario(dimensions.with(0, c))
		highest = max(highest, slices.Max(s.hosts))
	}
	return highest + 1
}

// run runs a job, and returns the result of each rank of its group.
func (bed *testbed) run(ctx context.Context, s *scenario, p plan) ([]result, error) {
	bed.jobs++
	j := &job{bed: bed, started: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, *hangLimit+timeoutsPerJob*p.Timeout)
	defer cancel()

	err := j.start(s, p)
	if err == nil {
		err = j.supervise(ctx)
	}
	if err == nil {
		err = j.checkReleased()
	}
	err = errors.Join(err, j.cleanUp(), j.checkWarnings(s))
	if err != nil {
		return nil, j.explain(err)
	}
	return j.results(), nil
}

// A job is the test's side of one run of a combination.
type job struct {
	bed     *testbed
	started time.Time
	ranks   []*harness.Rank // the processes that were started, by their rank in the world

	cluster *emulator.Cluster // nil unless the scenario has hardware
	places  []emulator.Place  // in cluster, by rank in the world

	// These are used by the goroutine that serves the late rank, and then by cleanUp.
	unplugged []*testhosts.Host
	blocked   bool
	loss      string // matches the packets that the switch drops during the whole job; empty for none
}

func (j *job) start(s *scenario, p plan) error {
	indexes := slices.Clone(s.hosts)

	// The extra rank runs next to the store, which notices at once if a process on its own host exits.
	switch {
	case s.hasSpare:
		indexes = append(indexes, indexes[extraRank])
		indexes[extraRank] = indexes[0]
	case s.derive != nil:
		indexes = slices.Insert(indexes, extraRank, indexes[0])
	}

	launcher := harness.NewJob("combination", p, slices.Repeat([]*testhosts.Host{testhosts.Local}, len(indexes))...)
	launcher.Variables = harness.RingoVariables
	launcher.Env = append([]string{"RINGO_DUMP_DIR=none", "RINGO_LOG=warn"}, s.env...)
	if j.bed.network != nil {
		launcher.Hosts = harness.HostsByIndex(j.bed.network, indexes)
	} else {
		launcher.Store = fmt.Sprintf("file://%s/%d", j.bed.storeDir, j.bed.jobs)
	}

	if s.hardware != nil {
		if err := j.installHardware(s, indexes); err != nil {
			return err
		}
	}

	if s.lossy {
		if err := j.startLoss(p); err != nil {
			return err
		}
	}

	firstCPU := p.newRand().IntN(len(j.bed.cpus)) // spreads concurrent jobs over the CPUs
	for rank := range indexes {
		var override harness.Override
		if j.cluster != nil {
			override.Env = j.cluster.Env(j.places[rank])
		}
		if s.zones != nil {
			override.Env = append(override.Env, "RINGO_PLACE=zone="+s.zones[indexes[rank]])
		}
		if s.cpu != nil {
			cpu := j.bed.cpus[(firstCPU+s.cpu(rank))%len(j.bed.cpus)]
			override.Wrapper = []string{"taskset", "-c", strconv.Itoa(cpu)}
		}
		if err := launcher.StartWith(rank, override); err != nil {
			return err
		}
		j.ranks = append(j.ranks, launcher.Ranks[rank])
	}
	return nil
}

// startLoss makes the switch drop TCP packets until cleanUp. A job mostly exchanges single packets, whose loss
// only a timeout repairs. To keep it short, that timeout is lowered, and handshakes are spared.
func (j *job) startLoss(p plan) error {
	const interval = 30 // even the shortest job has more packets
	j.loss = testhosts.EstablishedPackets + testhosts.EveryNthPacket(interval, p.newRand().IntN(interval))

	if err := j.bed.network.SetMinRetransmission(5 * time.Millisecond); err != nil {
		return err
	}
	return j.bed.network.Drop(nil, nil, j.loss)
}

// installHardware sets j.cluster and j.places, given the index of each rank's host.
func (j *job) installHardware(s *scenario, indexes []int) error {
	hosts := s.hardware.Times(slices.Max(indexes) + 1)
	lastHost := len(hosts) - 1
	hosts[lastHost] = hosts[lastHost].With(s.faults...)

	for _, index := range indexes {
		j.places = append(j.places, emulator.Place{Host: index, LocalRank: hosts[index].Ranks})
		hosts[index].Ranks++
	}

	var err error
	j.cluster, err = emulator.Install(j.bed.network, hosts...)
	return err
}

// checkReleased returns an error if a rank that was not killed has leaked resources of its GPU or NICs.
func (j *job) checkReleased() error {
	var errs []error
	for rank, place := range j.places {
		if !j.ranks[rank].WasKilled() {
			errs = append(errs, j.cluster.CheckReleased(place))
		}
	}
	return errors.Join(errs...)
}

// supervise serves the ranks until all have exited, one has failed, or ctx is done.
func (j *job) supervise(ctx context.Context) error {
	serving, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	var running sync.WaitGroup
	for _, r := range j.ranks {
		running.Go(func() {
			if err := j.serve(serving, r); err != nil {
				fail(err)
			}
		})
	}
	running.Wait()

	err := context.Cause(serving)
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("the job hangs")
	}
	return err
}

// serve answers the requests of r until it exits, and checks how it did.
func (j *job) serve(ctx context.Context, r *harness.Rank) error {
	var serveErr error
	_, _ = r.WaitForFunc(ctx, func(e harness.Event) bool { // Wait tells why this has failed
		if m := decode(e); m.Awaits != "" {
			serveErr = j.awaitOthers(ctx, r, m)
			r.Resume()
		}
		return serveErr != nil
	})
	if serveErr != nil {
		return serveErr
	}

	status, err := r.Wait(ctx)
	if err != nil {
		return err
	}
	crashedAsPlanned := r.WasKilled() && hasReached(r, crashing)
	if status != 0 && !crashedAsPlanned {
		return fmt.Errorf("process %d exited with status %d", r.Number, status)
	}
	return nil
}

// awaitOthers waits until all ranks but waiter have reached a point or exited. For a late rank, it then
// gives them time to close their groups, and unplugs the hosts on which all have.
func (j *job) awaitOthers(ctx context.Context, waiter *harness.Rank, m message) error {
	await := func(ctx context.Context, p point) {
		for _, r := range j.ranks {
			if r != waiter {
				// The goroutine that serves r reports it if r has failed or ctx has expired.
				_, _ = r.WaitForFunc(ctx, func(e harness.Event) bool { return decode(e).Reached == p })
			}
		}
	}
	await(ctx, m.Awaits)

	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case m.Block:
		j.blocked = true
		return j.bed.network.Drop(nil, []*testhosts.Host{waiter.Host}, "ip protocol tcp") // a lost ARP request would cost a second
	case m.Delay > 0:
		delay, cancel := context.WithTimeout(ctx, m.Delay)
		defer cancel()
		if !m.Hold {
			await(delay, closed)
		} else if err := waiter.Hold(func() { await(delay, closed) }); err != nil {
			return err
		}
		return errors.Join(j.unplugFinishedHosts(), j.unblock())
	default:
		return nil
	}
}

func (j *job) unblock() error {
	if !j.blocked {
		return nil
	}
	j.blocked = false

	if err := j.bed.network.Heal(); err != nil || j.loss == "" {
		return err
	}
	return j.bed.network.Drop(nil, nil, j.loss)
}

func (j *job) unplugFinishedHosts() error {
	for _, r := range j.ranks {
		inUse := slices.ContainsFunc(j.ranks, func(other *harness.Rank) bool {
			return other.Host == r.Host && !hasReached(other, closed) && !other.WasKilled()
		})
		if inUse || slices.Contains(j.unplugged, r.Host) {
			continue
		}

		j.unplugged = append(j.unplugged, r.Host)
		if err := j.bed.network.Unplug(r.Host); err != nil {
			return err
		}
	}
	return nil
}

// cleanUp ends the remaining processes and restores the testbed. It returns an error if the job has left
// something on a host.
func (j *job) cleanUp() error {
	for _, r := range j.ranks {
		if *only != "" {
			r.Signal(syscall.SIGQUIT) // prints the stacks
		} else {
			r.Kill()
		}
	}
	for _, r := range j.ranks {
		_, _ = r.Wait(context.Background()) // fails only if the context is done
	}
	if j.bed.network == nil {
		return nil
	}

	errs := []error{j.unblock()}
	if j.loss != "" {
		errs = append(errs, j.bed.network.Heal(), j.bed.network.SetMinRetransmission(0))
	}
	if j.cluster != nil {
		errs = append(errs, j.cluster.Close())
	}
	for _, h := range j.unplugged {
		errs = append(errs, j.bed.network.Plug(h))
	}
	for _, h := range j.bed.network.Hosts {
		leftovers, err := h.Leftovers()
		errs = append(errs, err)
		if len(leftovers) > 0 {
			errs = append(errs, fmt.Errorf("left on %s: %s", h.Name, strings.Join(leftovers, ", ")))
		}
	}
	return errors.Join(errs...)
}

// checkWarnings returns an error if a rank has warned of something that the combination does not cause.
func (j *job) checkWarnings(s *scenario) error {
	crashed := slices.ContainsFunc(j.ranks, func(r *harness.Rank) bool { return hasReached(r, crashing) })
	for _, r := range j.ranks {
		for line := range strings.Lines(r.Output()) {
			expected := crashed && (strings.Contains(line, "lease expired") || strings.Contains(line, "evicted rank"))
			if s.hasSpare && strings.Contains(line, "waiting for replacements") { // the spare was still starting
				expected = true
			}
			expected = expected || (s.lateIsHeld && strings.Contains(line, "a debugger holds"))
			expected = expected || (s.closesEarly && strings.Contains(line, "close has found a mismatch"))
			for _, code := range s.warnings {
				expected = expected || slices.Contains(strings.Fields(line), code.Attr().String())
			}
			if strings.Contains(line, " WARN ") && !expected {
				return fmt.Errorf("process %d has warned: %s", r.Number, strings.TrimSpace(line))
			}
		}
	}
	return nil
}

// explain returns err with the timeline and the error of each process. The timelines show whether the job was stuck or
// only slow. The other output of the processes comes last, because it may hold long stacks, and a log may be cut short.
func (j *job) explain(err error) error {
	var summary, output strings.Builder
	for _, r := range j.ranks {
		name := fmt.Sprintf("process %d on %s", r.Number, r.Host.Name)
		events, others := splitOutput(r)

		fmt.Fprintf(&summary, "\n%s: %s", name, j.timeline(events))
		for _, e := range events {
			if e.Kind == harness.GaveUp || e.Kind == harness.Evicted {
				summary.WriteString("\n    " + e.Text)
			}
		}

		if len(others) > 0 {
			fmt.Fprintf(&output, "\noutput of %s:\n    %s", name, strings.Join(others, "\n    "))
		}
	}

	return fmt.Errorf("%w%s%s", err, &summary, &output)
}

// splitOutput returns the events that r has emitted, and the other lines of its output.
func splitOutput(r *harness.Rank) (events []harness.Event, others []string) {
	lines, _ := r.Lines()
	for _, line := range lines {
		if e, isEvent := harness.ParseEvent(line); isEvent {
			events = append(events, e)
		} else {
			others = append(others, line)
		}
	}
	return events, others
}

// timeline says when a process has called Join, reached or awaited each point, and ended.
func (j *job) timeline(events []harness.Event) string {
	var steps []string
	for _, e := range events {
		if e.Kind == harness.Joined {
			continue // the rank reports a point of the same name
		}

		m := decode(e)
		step := cmp.Or(string(m.Reached), string(m.Awaits), string(e.Kind))
		steps = append(steps, fmt.Sprintf("%q at %.1f s", step, e.Time.Sub(j.started).Seconds()))
	}

	if len(steps) == 0 {
		return "has not called Join"
	}
	return strings.Join(steps, ", ")
}

// results returns the results in the order of the group's ranks.
func (j *job) results() []result {
	var results []result
	for _, r := range j.ranks {
		for _, m := range messages(r) {
			if m.Result != nil {
				results = append(results, *m.Result)
			}
		}
	}
	slices.SortFunc(results, func(a, b result) int { return a.Rank - b.Rank })
	return results
}

// decode returns the message in e, or the zero value.
func decode(e harness.Event) message {
	var m message
	_ = json.Unmarshal(e.Value, &m) // fails only for other kinds of events
	return m
}

func messages(r *harness.Rank) []message {
	var all []message
	for _, e := range r.Events(harness.Reported) {
		all = append(all, decode(e))
	}
	return all
}

func hasReached(r *harness.Rank, p point) bool {
	return slices.ContainsFunc(messages(r), func(m message) bool { return m.Reached == p })
}
