package faults

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/e2e/harness"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// defaultJoinTimeout is that of allreduce.Config.
const defaultJoinTimeout = 2 * time.Minute

// An outageKind is a class of trials of the outage oracle.
type outageKind struct {
	name   string
	trials int // in each cycle of seeds

	// The length is drawn from this range, unless the outage is permanent.
	shortest, longest time.Duration
	// bound is harmless, or else the time in which a permanent outage must be named.
	bound       time.Duration
	peerTimeout time.Duration // 0 for the default
	blockages   []blockage
	states      []jobState
}

var (
	talkingStates = []jobState{busy, largeMessage, splitting, idleSubgroup}
	runningStates = append([]jobState{idle}, talkingStates...)
	allStates     = append([]jobState{closing}, runningStates...)
)

// outageKinds holds the promises of docs/reference/failures.md. Half of the brief outages are at the limit.
var outageKinds = []outageKind{
	{name: "1 to 7 s", trials: 50, shortest: time.Second, longest: 7 * time.Second, blockages: briefBlockages, states: allStates},
	{name: "8 s", trials: 50, shortest: 8 * time.Second, longest: 8 * time.Second, blockages: briefBlockages, states: allStates},
	{name: "permanent", trials: 20, bound: silenceBound, blockages: hostBlockages, states: runningStates},
	{name: "permanent between two hosts", trials: 5, bound: silenceBound, blockages: pathBlockages, states: []jobState{busy}},
	{
		name:      "dead connections",
		trials:    2,
		bound:     2 * defaultPeerTimeout,
		blockages: []blockage{largePackets},
		states:    []jobState{busy},
	},
	{
		name:      "10% loss for 1 min",
		trials:    2,
		shortest:  time.Minute,
		longest:   time.Minute,
		blockages: []blockage{packetLoss},
		states:    runningStates,
	},
	{
		name:        "50 s with a timeout of 60 s",
		trials:      2,
		shortest:    50 * time.Second,
		longest:     50 * time.Second,
		peerTimeout: time.Minute,
		blockages:   briefBlockages,
		states:      runningStates,
	},
}

// outageCycle lists each kind as often as it has trials, and spreads those evenly.
var outageCycle = func() []*outageKind {
	type slot struct {
		kind     *outageKind
		position float64
	}
	var slots []slot
	for i, kind := range outageKinds {
		for n := range kind.trials {
			slots = append(slots, slot{&outageKinds[i], float64(n) / float64(kind.trials)})
		}
	}
	slices.SortStableFunc(slots, func(a, b slot) int { return cmp.Compare(a.position, b.position) })

	var cycle []*outageKind
	for _, s := range slots {
		cycle = append(cycle, s.kind)
	}
	return cycle
}()

// A blockage says which packets an outage drops.
type blockage struct {
	name  string
	paths []path // none if the victim is unplugged instead
	match string // see testhosts.Network.Drop
	// suspect is the end whose ranks the others must blame if the outage is permanent.
	suspect end
}

// An end is a set of hosts, given the two that an outage concerns.
type end int

const (
	anyHost end = iota
	victimHost
	otherHost
	bothHosts
)

type path struct{ from, to end }

var (
	isolated      = blockage{name: "isolated", paths: []path{{victimHost, anyHost}, {anyHost, victimHost}}, suspect: victimHost}
	cannotReceive = blockage{name: "cannot receive", paths: []path{{anyHost, victimHost}}, suspect: victimHost}
	cannotSend    = blockage{name: "cannot send", paths: []path{{victimHost, anyHost}}, suspect: victimHost}
	unplugged     = blockage{name: "unplugged", suspect: victimHost}
	onePath       = blockage{name: "one way between two hosts", paths: []path{{victimHost, otherHost}}, suspect: bothHosts}
	bothPaths     = blockage{name: "between two hosts", paths: []path{{victimHost, otherHost}, {otherHost, victimHost}}, suspect: bothHosts}
	largePackets  = blockage{name: "large packets", paths: []path{{anyHost, victimHost}}, match: testhosts.LargePackets}
	everything    = blockage{name: "whole network", paths: []path{{anyHost, anyHost}}}
	packetLoss    = blockage{name: "random packets", paths: []path{{anyHost, anyHost}}, match: testhosts.RandomPackets(10)}

	hostBlockages  = []blockage{isolated, cannotReceive, cannotSend, unplugged}
	pathBlockages  = []blockage{onePath, bothPaths}
	briefBlockages = slices.Concat(hostBlockages, pathBlockages, []blockage{largePackets, everything})
)

// An outage holds all choices of a trial of the outage oracle.
type outage struct {
	*outageKind
	blockage blockage
	plan     servicePlan

	hosts, ranksPerHost int
	victim, other       int // indexes of two hosts

	delay  time.Duration // from the start of the job's state to that of the outage
	length time.Duration // whole seconds, or 0 if it is permanent
	resume time.Duration // from the start of a brief outage to the end of the state
}

func (o *outage) String() string {
	return fmt.Sprintf("%s, host %d (and %d), for %v after %v, resumed after %v, %+v",
		o.blockage.name, o.victim+1, o.other+1, o.length, o.delay, o.resume, o.plan)
}

// runOutages runs the sweep. Consecutive seeds go through outageCycle.
func runOutages(ctx context.Context, c *campaign) error {
	var names []string
	for _, kind := range outageKinds {
		names = append(names, kind.name)
	}

	_, err := c.runTrials(ctx, names, func(seed uint64) *trialResult {
		t := &trial{testbed: newTestbed(ctx, seed, outageModes[seed%uint64(len(outageModes))])}
		o := t.drawOutage(outageCycle[seed%uint64(len(outageCycle))])
		t.result = &trialResult{Seed: seed, Fault: o.name, Mode: t.mode.name}
		t.result.judge(c.logPath(seed), func(logPath string) error { return t.runOutage(o, logPath) })
		return t.result
	})
	return err
}

func (t *trial) drawOutage(kind *outageKind) *outage {
	o := &outage{
		outageKind:   kind,
		blockage:     pick(t.random, kind.blockages),
		plan:         servicePlan{State: pick(t.random, kind.states), OldKernel: t.random.IntN(2) == 0},
		hosts:        2 + t.random.IntN(maxHosts-1),
		ranksPerHost: pick(t.random, []int{1, 1, 2}),
		delay:        t.upTo(3 * time.Second), // longer than the intervals of renewals and keepalives
	}
	order := t.random.Perm(o.hosts)
	o.victim = order[0]
	o.other = order[1]

	o.length = kind.shortest + t.upTo(kind.longest-kind.shortest+time.Second).Truncate(time.Second)
	switch o.plan.State {
	case closing:
		o.resume = t.upTo(o.length)
	case idle: // during the outage, or after any timer that it has set off
		o.resume = t.upTo(o.length + 6*time.Second)
	default:
		o.resume = o.length + t.upTo(6*time.Second)
	}

	o.plan.Conns = pick(t.random, []int{0, 4})
	return o
}

// runOutage runs a job through o, and records its problems in t.result.
func (t *trial) runOutage(o *outage, logPath string) error {
	t.fault.bound = o.bound
	t.result.Hosts = o.hosts
	t.result.Ranks = o.hosts * o.ranksPerHost
	t.result.Target = o.String()

	defer t.close()
	if err := t.open(logPath, o.hosts); err != nil {
		return err
	}
	if err := t.startService(o); err != nil {
		return fmt.Errorf("job failed to start: %w", err)
	}
	t.sleep(o.delay)

	if err := t.beginOutage(o); err != nil {
		return err
	}
	t.log.Print("FAULT: ", o)

	if o.bound != harmless {
		t.checkOutageIsNamed(o)
	} else if err := t.checkOutageIsSurvived(o); err != nil {
		return err
	}
	return t.checkLeftovers()
}

// beginOutage sets t.began, and returns at that time.
func (t *trial) beginOutage(o *outage) error {
	if o.blockage.paths == nil {
		t.began = time.Now()
		return t.net.Unplug(t.hosts[o.victim])
	}

	t.began = time.Now().Add(2 * time.Second).Truncate(time.Second) // leaves time to add the rules
	t.notBefore = t.began.Add(defaultPeerTimeout)
	match := testhosts.PacketsBetween(t.began, t.began.Add(cmp.Or(o.length, time.Hour))) + o.blockage.match
	for _, p := range o.blockage.paths {
		if err := t.net.Drop(t.hostsAt(o, p.from), t.hostsAt(o, p.to), match); err != nil {
			return err
		}
	}
	t.sleep(time.Until(t.began))
	return nil
}

func (t *trial) hostsAt(o *outage, e end) []*testhosts.Host {
	switch e {
	case victimHost:
		return only(t.hosts[o.victim])
	case otherHost:
		return only(t.hosts[o.other])
	case bothHosts:
		return []*testhosts.Host{t.hosts[o.victim], t.hosts[o.other]}
	default:
		return t.net.Hosts
	}
}

// startService starts the job, and waits until it is in its state.
func (t *trial) startService(o *outage) error {
	if o.plan.State == largeMessage { // so that the outage is likely to hit a transfer
		if err := harness.Throttle(t.hosts[0], "200mbit"); err != nil {
			return err
		}
	}

	t.job = t.newJob(jobName, workerPlan{Service: &o.plan}, slices.Repeat(t.hosts, o.ranksPerHost))
	if o.peerTimeout != 0 {
		t.job.Env = append(t.job.Env, fmt.Sprint("RINGO_PEER_TIMEOUT=", o.peerTimeout))
	}
	if err := t.job.StartAll(); err != nil {
		return err
	}
	return t.awaitAll(harness.Reported, 4*hangTimeout)
}

// awaitAll waits for an event of each rank, and returns an error if one fails instead.
func (t *trial) awaitAll(kind harness.Kind, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(t.ctx, timeout)
	defer cancel()

	for _, r := range t.job.Ranks {
		e, err := r.WaitFor(ctx, kind, harness.Failed)
		if err != nil {
			return err
		}
		if e.Kind == harness.Failed {
			return fmt.Errorf("%s: %s", r.Name, e.Text)
		}
	}
	return nil
}

func (t *trial) checkOutageIsNamed(o *outage) {
	var suspects []int
	for _, h := range t.hostsAt(o, o.blockage.suspect) {
		suspects = append(suspects, t.ranksOn(h)...)
	}

	t.allowBlaming(suspects...)
	if o.blockage.suspect == victimHost {
		t.faulty = suspects
	}
	if o.plan.State == splitting && t.store != nil { // a rank that is cut off waits for such a store to return
		t.faultyWait = defaultJoinTimeout
	}
	t.checkAborts()
}

// checkOutageIsSurvived ends the job's state on time. Every rank must then complete the job.
func (t *trial) checkOutageIsSurvived(o *outage) error {
	resume := time.AfterFunc(o.resume, func() {
		for _, r := range t.job.Ranks {
			r.Resume()
		}
	})
	defer resume.Stop()

	t.sleep(time.Until(t.began.Add(o.length)))
	if o.blockage.paths == nil {
		if err := t.net.Plug(t.hosts[o.victim]); err != nil {
			return err
		}
	}
	t.log.Print("HEALED")

	// The pause before a retransmission can be as long as the outage.
	if err := t.awaitAll(harness.Done, o.length+4*hangTimeout); err != nil {
		return fmt.Errorf("job did not survive: %w", err)
	}
	return nil
}
