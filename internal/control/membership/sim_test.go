package membership

// The simulation runs this package as it is: sessions, nodes, Join, Change and Locate. It replaces only what
// lies outside:
//
//	sim_system_test.go   tasks and time
//	sim_store_test.go    the store and its clients
//	sim_process_test.go  the application, the data plane and the beacon
//
// A schedule starts a job, runs some rounds of faults (sim_faults_test.go) and finishes the job. A round with
// a single fault has an exact cost and a time limit. In a round with overlapping faults, only ranks that have
// a fault may be lost. After every round, the job must return to its full size. That is impossible once the rank
// with an embedded store has been evicted. If that rank has handed the store over, the job must only admit its
// spares, and the schedule then ends. The invariants in sim_checks_test.go hold throughout.

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
)

var (
	schedules = flag.Int("schedules", 0, "number of simulated schedules (default 300, or 30 with -short)")
	firstSeed = flag.Int("first-seed", -1, "seed of the first simulated schedule; if negative, it derives from RINGO_TEST_SEED")
	keepGoing = flag.Bool("keep-going", false, "run the remaining schedules after one has failed")
	showTrace = flag.Bool("show-trace", false, "print the events of a schedule that fails")
)

// scheduleCount returns the number of schedules that TestSimulation runs.
func scheduleCount() int {
	switch {
	case *schedules > 0:
		return *schedules
	case testing.Short():
		return 30
	}
	return 300
}

// firstSchedule returns the seed of t's first schedule. The others follow consecutively.
func firstSchedule(t *testing.T) int {
	if *firstSeed >= 0 {
		return *firstSeed
	}
	return testenv.Rand(t).IntN(1 << 30)
}

func TestSimulation(t *testing.T) {
	first := firstSchedule(t)
	count := scheduleCount()

	var started, generations, injected atomic.Int64
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for *keepGoing || !t.Failed() {
				i := int(started.Add(1)) - 1
				if i >= count {
					return
				}

				seed := first + i
				s := simulate(seed, nil)
				if s.violation != "" && *showTrace {
					t.Log(strings.Join(s.trace, "\n"))
				}
				if s.violation != "" {
					t.Errorf("%s (repeat with -first-seed %d -schedules 1 -show-trace)", s.violation, seed)
				}
				generations.Add(int64(len(s.groups)))
				injected.Add(int64(s.injected))
			}
		})
	}
	wg.Wait()

	ran := min(count, int(started.Load()))
	t.Logf("%d schedules from seed %d: %d faults, %d generations", ran, first, injected.Load(), generations.Load())
}

// A broken link costs the rank with the embedded store, and the spare is on the same host. These schedules are too
// rare for TestSimulation to find. A seed would not keep them when the simulation changes.
func TestSpareIsCutOffWithTheEmbeddedStore(t *testing.T) {
	tests := []struct {
		name            string
		minSize         int
		closesIfEvicted bool
		wantWorking     bool
		wantStoreLost   bool // the survivors end with ErrStoreLost
	}{
		{name: "the survivors go on without the spare", wantWorking: true},
		{name: "the spare is needed and the store ends", minSize: 6, wantStoreLost: true},
		{name: "the spare is needed and the store moves", minSize: 6, closesIfEvicted: true},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			for seed := range 5 {
				s := newSimulation(seed)
				s.minSize = test.minSize
				s.closesIfEvicted = test.closesIfEvicted
				survivors := s.cutOffStoreAndSpare()

				hasLostStore := func(p *simProcess) bool { return errors.Is(p.result, ErrStoreLost) }
				gaveUp := countFunc(survivors, hasLostStore)
				s.check(gaveUp == oneIf(test.wantStoreLost)*len(survivors), "%d survivors got ErrStoreLost", gaveUp)
				s.check(s.isWorking() == test.wantWorking, "the group is working: %v", s.isWorking())

				s.terminateAll()
				if s.violation != "" {
					t.Errorf("seed %d: %s", seed, s.violation)
				}
			}
		})
	}
}

// cutOffStoreAndSpare starts a job of 6 ranks, and then breaks the links between the host of rank 0 and another host.
// It returns the other five ranks when the job has come to rest.
func (s *simulation) cutOffStoreAndSpare() []*simProcess {
	a, b, c := &simHost{name: "a"}, &simHost{name: "b"}, &simHost{name: "c"}
	s.hosts = []*simHost{a, b, b, c, c, c, a}
	s.size = 6
	s.spares = 1
	s.embedded = true
	s.recover() // starts the job

	before := s.latest()
	spares := s.waitingSpares()
	s.restarting = false
	s.breakLinks(func(x, y *simProcess) bool { return x.host == a && y.host == b })
	s.checkRecovery("the cut", costs(withinLinks, before.members[:1]), before, spares)
	s.runFor(8 * simTimeout) // the evicted rank may take half of that to exit
	return before.members[1:]
}

func TestSlowGrantDoesNotAccuseTheStoreHost(t *testing.T) {
	s := newSimulation(0)
	defer s.terminateAll()
	s.embedded = true
	s.beacons = true
	s.recover() // starts the job

	before := s.latest()
	s.store.grantDelay = simTimeout / 2
	s.store.revokeAll(before.members[1].client)
	s.runFor(2 * simTimeout)
	if s.violation != "" || before.abort != nil {
		t.Errorf("violation %q, abort %+v; want neither", s.violation, before.abort)
	}
}

func TestRejectedCoordinatorKeepsItsSlowNeighbor(t *testing.T) {
	a, b := &simHost{name: "a"}, &simHost{name: "b"}
	t.Run("two hosts", func(t *testing.T) { testRejectedCoordinator(t, a, a, b, b) })
	t.Run("one host", func(t *testing.T) { testRejectedCoordinator(t, a, a, a, a) })

	c := &simHost{name: "c", containers: true}
	t.Run("containers", func(t *testing.T) { testRejectedCoordinator(t, a, a, c, c) })
}

func testRejectedCoordinator(t *testing.T, hosts ...*simHost) {
	s := newSimulation(0)
	defer s.terminateAll()
	s.hosts = hosts
	s.size, s.spares, s.minSize = 4, 0, 0
	s.beacons = true
	s.recover() // starts the job

	before := s.latest()
	victim, neighbor := before.members[2], before.members[3]
	want := s.injectIsolatedRank(victim)
	s.restarting = false
	s.rejecting = true
	s.dataOnly = false
	s.reset = reset{from: victim, to: before.members[0], record: before.ID}
	s.pause(neighbor, simTimeout/2)

	s.checkRecovery("the isolation", want, before, nil)
	if s.violation != "" {
		t.Error(s.violation)
	}
}

func TestSimulationIsDeterministic(t *testing.T) {
	testenv.Long(t)
	start := firstSchedule(t)
	for seed := start; seed < start+20; seed++ {
		first := simulate(seed, nil)
		second := simulate(seed, nil)
		if first.store.revision != second.store.revision || first.rand.Uint64() != second.rand.Uint64() {
			t.Fatalf("two runs of seed %d differ", seed)
		}
	}
}

// A bug replaces the conditions of a transaction.
type bug func(conds []rendezvous.Cond, ops []rendezvous.Op) []rendezvous.Cond

// withoutConditions makes the writes of key unconditional.
func withoutConditions(key string) bug {
	return func(conds []rendezvous.Cond, ops []rendezvous.Op) []rendezvous.Cond {
		if _, written, _ := splitKey(ops[0].Key); strings.HasPrefix(written, key) {
			return nil
		}
		return conds
	}
}

// TestSimulationCatchesBugs checks that the model of the store is hostile enough to need the conditions.
// Its seeds are fixed, because few schedules expose some of the bugs.
func TestSimulationCatchesBugs(t *testing.T) {
	testenv.Long(t)
	for _, key := range []string{recordKey, abortKey, gatheredKey, agreementKey, presencePrefix} {
		t.Run(key, func(t *testing.T) {
			for seed := range 5000 {
				if violation := simulate(seed, withoutConditions(key)).violation; violation != "" {
					t.Logf("seed %d: %s", seed, violation)
					return
				}
			}
			t.Error("no schedule failed")
		})
	}
}

// A simulation is one job with its store, its network and its launcher.
type simulation struct {
	*scheduler
	store     *simStore
	bug       bug           // may be nil
	processes []*simProcess // by PID
	hosts     []*simHost    // by launch rank
	strangers *simHost

	// The job.
	size, spares, minSize int
	embedded              bool // the store ends with launch rank 0
	closesIfEvicted       bool // an evicted rank calls Close before it exits, which hands an embedded store over
	auto                  bool // the processes are workers, except for strangers
	startSize             int  // see AutoConfig
	beacons               bool
	subgroups, nested     bool
	clock                 time.Time // of new processes, at the start of the simulation
	skewed                bool      // some processes have a slow clock
	restarting            bool      // the launcher restarts the processes that have exited
	finishing             bool
	twoPhases             bool // the processes join again after lastOfPhase
	lastOfPhase           *simGroup
	joinsOnce             bool // no process calls Join again
	givingUp              bool // the processes exit after an error

	// The faults of this round.
	overlapping bool
	repairedAt  time.Duration                 // 0 until the faults are repaired
	broken      func(a, b *simProcess) bool   // nil if all links work
	wasBroken   []func(a, b *simProcess) bool // all values of broken
	brokenAt    time.Duration
	rejecting   bool   // a broken link refuses connections instead of dropping them
	dataOnly    bool   // a broken link still carries probes, as if only RDMA had failed
	locating    func() // runs when the next Locate starts; may be nil
	reset       reset
	unrestUntil time.Duration // the subgroups keep changing until then
	stuckAt     time.Duration
	repairs     []func()
	triggers    []trigger

	history
	injected int
}

// A reset is a connection of one generation that has failed.
type reset struct {
	from, to *simProcess
	record   uint64
}

// A trigger runs after a number of further transactions, which aims it at the steps of the protocol.
type trigger struct {
	remaining int
	run       func()
}

func simulate(seed int, b bug) *simulation {
	s := newSimulation(seed)
	s.bug = b
	defer s.terminateAll()

	if !s.embedded && s.chance(4) {
		s.auto = true
		s.startSize = s.minSize
		if s.minSize == 0 && s.chance(2) { // one straggler would be enough for a run
			s.startSize = 1
		}
		s.logf("the processes have no ranks")
	}

	s.startJob()
	for range 1 + s.rand.IntN(2) {
		switch {
		case s.violation != "" || !s.store.isFindable():
			return s
		case s.chance(2):
			s.runSingleFault()
		case s.chance(12) && !s.embedded:
			s.runRequeue()
		case s.chance(12) && !s.embedded:
			s.runFailedJob()
		case s.chance(12) && !s.embedded && s.spares == 0:
			s.runSecondPhase()
		default:
			s.runOverlappingFaults()
		}
	}
	switch {
	case s.violation != "" || !s.store.isFindable():
	case !s.embedded && s.chance(12):
		s.runMismatch()
	case s.auto && !s.hasRelayedFailure() && s.chance(4):
		s.runStoreRestart()
	case s.embedded && s.chance(3):
		s.freezeStoreHost()
	case s.embedded && s.chance(2):
		s.closeStoreHosts()
		s.finishJob()
	default:
		s.finishJob()
	}
	return s
}

func (s *simulation) terminateAll() {
	for len(s.machines) > 0 {
		s.machines[0].terminate()
	}
}

func newSimulation(seed int) *simulation {
	s := &simulation{scheduler: &scheduler{rand: rand.New(rand.NewPCG(uint64(seed), 0))}}
	s.history = newHistory()
	s.strangers = &simHost{name: "strangers"}
	s.store = &simStore{simulation: s, keys: map[string]rendezvous.KeyValue{}}
	s.after(leaseTick, s.store.expireLeases)

	hosts, perHost := 2+s.rand.IntN(3), 1+s.rand.IntN(2)
	if s.chance(50) { // large enough that Locate tests only some links
		hosts, perHost = 3, 8
	}
	if s.chance(10) {
		hosts, perHost = 1, 2+s.rand.IntN(4)
	}
	s.size = hosts * perHost
	if s.chance(3) {
		s.spares = 1 + s.rand.IntN(2)
	}
	if s.chance(3) {
		s.minSize = s.size - s.rand.IntN(2)
	}
	s.embedded = s.chance(8)
	s.closesIfEvicted = s.embedded && s.chance(2)
	s.beacons = !s.chance(8)
	s.subgroups = s.chance(4)
	s.nested = s.subgroups && s.chance(2)
	s.clock = time.Unix(1e9, 0)

	all := make([]*simHost, hosts+1)
	for i := range all {
		all[i] = &simHost{name: fmt.Sprint("host", i)}
	}
	cyclic := s.chance(3)
	for rank := range s.size {
		if cyclic {
			s.hosts = append(s.hosts, all[rank%hosts])
		} else {
			s.hosts = append(s.hosts, all[rank/perHost])
		}
	}
	for range s.spares {
		s.hosts = append(s.hosts, all[s.rand.IntN(len(all))])
	}

	s.logf("%d ranks on %d hosts, %d spares, minimum %d, embedded %v, beacons %v, subgroups %v",
		s.size, hosts, s.spares, s.minSize, s.embedded, s.beacons, s.subgroups)
	return s
}

// latency returns the time that a message to or from the store takes.
func (s *simulation) latency() time.Duration {
	if s.overlapping && s.chance(20) {
		return s.upTo(simTimeout / 10)
	}
	return s.upTo(time.Millisecond)
}

func (s *simulation) start(rank int, host *simHost) *simProcess {
	p := &simProcess{sim: s, host: host, rank: rank, settings: "version=1"}
	p.client = &simClient{store: s.store, process: p}
	p.simSystem = &simSystem{
		scheduler: s.scheduler,
		epoch:     s.clock,
		identity:  Member{Host: host.name, PID: len(s.processes), PIDNamespace: "shared"},
		hasExited: func(pid int) bool { return s.processes[pid].dead },
		isHeld:    func(pid int) bool { return s.processes[pid].held },
	}
	if host.containers {
		p.identity.PIDNamespace = fmt.Sprint("container ", p.identity.PID)
	}
	s.processes = append(s.processes, p)
	s.machines = append(s.machines, p.simSystem)

	p.start(func() {
		sleep(background, p, p.upTo(simTimeout/10))
		p.run()
	})
	s.logf("start %v", p)
	return p
}

func (s *simulation) isWorker(p *simProcess) bool { return s.auto && p.host != s.strangers }

// exit ends a process whose main function has returned.
func (s *simulation) exit(p *simProcess) {
	if !p.dead {
		s.logf("%v returns %v", p, p.result)
		s.exited(p)
		if s.holdsStore(p) && s.handsOver(p) {
			s.store.handOver()
		}
		p.suspect = true
		s.terminate(p)
	}
}

// handsOver reports whether p, which serves the embedded store and exits, hands the store over first.
func (s *simulation) handsOver(p *simProcess) bool {
	switch {
	case p.leaving:
		return true
	case errors.Is(p.result, ErrEvicted):
		// A fault that is still to come could strike the successor, and the model cannot suspend an embedded store.
		return s.closesIfEvicted && !s.overlapping
	default:
		// Jobs whose store has never moved test the end of a job without a handover.
		return s.finishing && s.store.successor != nil
	}
}

func (s *simulation) kill(p *simProcess) {
	if p.dead {
		return
	}
	s.logf("kill %v", p)
	p.suspect = true
	s.terminate(p)
	if s.chance(4) && !s.store.down {
		s.store.revokeAll(p.client)
	}
}

func (s *simulation) terminate(p *simProcess) {
	p.terminate()
	p.using = nil
	if s.holdsStore(p) {
		s.store.shutDown()
	}
	s.after(s.upTo(simTimeout), s.restartMissing)
}

// restartMissing does what a launcher would.
func (s *simulation) restartMissing() {
	if !s.restarting || !s.store.isFindable() {
		return
	}
	for rank, host := range s.hosts {
		if !slices.ContainsFunc(s.live(), func(p *simProcess) bool { return p.rank == rank && !p.unwanted }) {
			p := s.start(rank, host)
			p.suspect = host.down
		}
	}
}

func (s *simulation) live() []*simProcess {
	return slices.DeleteFunc(slices.Clone(s.processes), func(p *simProcess) bool { return p.dead })
}

// waitingSpares returns the processes that are waiting in Join.
func (s *simulation) waitingSpares() []*simProcess {
	return slices.DeleteFunc(s.live(), func(p *simProcess) bool { return p.joined })
}

func (s *simulation) liveOn(host *simHost) []*simProcess {
	return slices.DeleteFunc(s.live(), func(p *simProcess) bool { return p.host != host })
}

// membersAmong returns those of processes that are in the latest generation.
func (s *simulation) membersAmong(processes []*simProcess) []*simProcess {
	return slices.DeleteFunc(slices.Clone(processes), func(p *simProcess) bool { return !slices.Contains(s.latest().members, p) })
}

// randomMember returns a member of the latest generation or, if that has none, any process.
func (s *simulation) randomMember() *simProcess {
	candidates := s.latest().members
	if len(candidates) == 0 {
		candidates = s.processes
	}
	return candidates[s.rand.IntN(len(candidates))]
}

func (s *simulation) isBroken(a, b *simProcess) bool { return s.broken != nil && s.broken(a, b) }

// isReset reports whether the connection from a to b in gen has been closed unexpectedly.
func (s *simulation) isReset(a, b *simProcess, gen *Generation) bool {
	crashed := b.dead && !b.leaving && !s.isBroken(a, b)
	return crashed || s.reset == reset{from: a, to: b, record: gen.ID}
}

func (s *simulation) onHeal(repair func()) { s.repairs = append(s.repairs, repair) }

func (s *simulation) onLocate() {
	if s.locating != nil {
		s.after(0, s.locating)
		s.locating = nil
	}
}

func (s *simulation) countTransaction() {
	for i := range s.triggers {
		t := &s.triggers[i]
		t.remaining--
		if t.remaining == 0 {
			s.after(0, t.run)
		}
	}
}

// runUntil runs until done holds, for at most limit, and reports whether it does.
func (s *simulation) runUntil(limit time.Duration, done func() bool) bool {
	const resolution = simTimeout / 50
	for end := s.elapsed + limit; !done() && s.violation == ""; {
		if s.elapsed >= end {
			return false
		}
		s.runFor(resolution)
	}
	return true
}

func (s *simulation) runFor(d time.Duration) {
	const maxSteps = 1_000_000
	end := s.elapsed + d
	for steps := 0; s.violation == "" && s.step(end); steps++ {
		s.check(steps < maxSteps, "the protocol does not come to rest")
	}
}

// isWorking reports whether all members of the latest generation are using it, undisturbed.
func (s *simulation) isWorking() bool {
	g := s.latest()
	isAway := func(p *simProcess) bool { return p.using == nil || p.using.ID != g.ID || p.leaving }
	return len(g.members) > 0 && g.abort == nil && g.decision == undecided && !slices.ContainsFunc(g.members, isAway)
}

// awaitsReplacements reports whether the latest generation is too small to connect.
func (s *simulation) awaitsReplacements() bool {
	g := s.latest()
	return len(g.members) < s.minSize && g.abort == nil
}

// recover repairs all faults and requires the job to return to its full size, with its spares.
func (s *simulation) recover() {
	s.logf("repair")
	s.repairedAt = s.elapsed
	s.triggers = nil
	s.locating = nil
	for _, repair := range s.repairs {
		repair()
	}
	s.repairs = nil
	for _, p := range s.live() {
		p.leaving = p.leaving && p.joined // or it would leave in a later round
	}
	s.restarting = true
	s.restartMissing()

	// The job must stay healthy until the consequences of the faults, such as old leases, have passed.
	for attempt := 0; s.violation == "" && s.store.isFindable(); attempt++ {
		recovered := s.runUntil(3*simJoinTimeout, func() bool { return s.isComplete() || !s.store.isFindable() })
		s.check(recovered && attempt < 5, "the job does not return to its full size")

		g := s.latest()
		s.runFor(s.calmPeriod())
		if s.latest() == g && s.isComplete() {
			s.checkAtRest()
			break
		}
	}
	if s.store.successor != nil {
		s.checkAfterHandover()
	}

	s.overlapping = false
	s.repairedAt = 0
	s.wasBroken = nil
	for _, p := range s.live() {
		p.suspect = false
	}
}

// calmPeriod returns the time after which a job without faults behaves as if there had been none.
func (s *simulation) calmPeriod() time.Duration {
	if s.injected == 0 {
		return simTimeout / 4 // for the spares to get ready
	}
	return 2 * simTimeout
}

// isComplete reports whether the job works at its full size, and all other processes are spares.
func (s *simulation) isComplete() bool {
	if !s.isWorking() || len(s.latest().members) != s.size || s.store.down || s.store.full {
		return false
	}
	live := s.live()
	return len(live) == s.size+s.spares && !slices.ContainsFunc(live, s.isBusy)
}

// isBusy reports whether p is paused, or is neither a member nor a spare that is ready.
func (s *simulation) isBusy(p *simProcess) bool {
	isSpare := !p.joined && !p.unwanted && p.prepared
	return p.paused || (!isSpare && !slices.Contains(s.latest().members, p))
}

// startJob forms the first generation, during which a process may crash.
func (s *simulation) startJob() {
	if s.chance(20) && !s.auto {
		s.startWithDuplicate()
	}

	s.restarting = true
	s.restartMissing()
	if s.chance(4) {
		s.overlapping = true
		s.injected++
		first := oneIf(s.embedded) // the store would end with rank 0
		victim := s.processes[first+s.rand.IntN(s.size-first)]
		s.triggers = []trigger{{remaining: 1 + s.rand.IntN(3*s.size), run: func() { s.kill(victim) }}}
		s.runFor(simTimeout)
	}
	s.recover()
}

// startWithDuplicate starts rank 1 twice, long before the others. Only the later one must give up.
func (s *simulation) startWithDuplicate() {
	s.injected++
	first := s.start(1, s.hosts[1])
	s.runFor(simTimeout / 4)
	second := s.start(1, s.strangers)
	second.suspect = true
	second.unwanted = true

	s.runUntil(3*simTimeout, func() bool { return second.dead })
	_, isDuplicate := errors.AsType[*rdzv.DuplicateRankError](second.result)
	s.check(isDuplicate && !first.dead, "two processes with one rank got %v and %v", first.result, second.result)
}

// injectRandom injects a fault that applies, and returns its expectation.
func (s *simulation) injectRandom() (name string, want *expectation) {
	for {
		f := faults[s.rand.IntN(len(faults))]
		if want := f.inject(s, s.randomMember()); want != nil {
			s.injected++
			s.logf("fault: %s", f.name)
			return f.name, want
		}
	}
}

// runSingleFault checks what one fault costs, and how long the recovery takes.
func (s *simulation) runSingleFault() {
	before := s.latest()
	s.restarting = false
	spares := s.waitingSpares()
	name, want := s.injectRandom()
	if want.lasts > 0 {
		s.runFor(want.lasts)
		s.check(s.latest() == before && before.abort == nil, "%s has disturbed the group", name)
	} else {
		s.checkRecovery(name, want, before, spares)
	}

	if isWaiting := len(s.latest().members) < s.minSize; isWaiting && !s.overlapping && !s.store.lost && s.chance(8) {
		waiting := s.latest()
		tooFew := s.tooFew
		s.runFor(simJoinTimeout + simTimeout/10) // Change returns shortly after its deadline
		s.check(s.tooFew > tooFew || s.latest() != waiting || s.store.lost, "Change waits for replacements forever")
	}
	s.recover()
}

func (s *simulation) runOverlappingFaults() {
	s.overlapping = true
	s.restarting = s.chance(2)
	s.injectRandom()
	for range 1 + s.rand.IntN(3) {
		inject := func() { s.injectRandom() }
		if s.chance(3) {
			s.after(s.upTo(2*simTimeout), inject)
		} else {
			s.triggers = append(s.triggers, trigger{remaining: 1 + s.rand.IntN(8*s.size), run: inject})
		}
	}
	s.runFor(2*simTimeout + s.upTo(2*simTimeout))
	s.recover()
}

// runRequeue starts the job again while the old copy is cut off from the store.
func (s *simulation) runRequeue() {
	s.logf("fault: requeue")
	s.injected++
	s.overlapping = true
	old := s.latest()
	for _, p := range s.live() {
		p.unwanted = true
		p.suspect = true
		s.cutFromStore(p)
		if !p.joined {
			s.kill(p)
		}
	}

	// The store remembers the old run, so the new hosts need not know the time.
	s.skewed = true
	s.clock = s.clock.Add(-time.Hour)
	s.restartMissing()
	s.clock = s.clock.Add(time.Hour)
	if s.auto && s.beacons { // workers leave a run alone while its members answer
		s.runFor(3 * simTimeout)
		s.check(s.latest() == old, "workers have replaced a run whose members answer")
		for _, p := range s.live() {
			if p.unwanted {
				s.kill(p)
			}
		}
	}
	started := s.runUntil(4*simTimeout, func() bool { return s.latest() != old && s.isWorking() })
	s.check(started, "the new run does not start")
	s.check(s.latest().Generation > old.Generation, "two runs work with the same generation")
	s.recover()
}

// runFailedJob ends the job before it has finished, and starts it again with the lost ranks first.
func (s *simulation) runFailedJob() {
	s.logf("fault: the job fails")
	s.injected++
	s.restarting = false
	s.givingUp = true
	failed := s.latest()
	members := failed.members
	victims := members[:1]
	if preempted := s.chance(2); preempted { // one rank leaves in time, and the others are killed
		s.injectLeave(members[0])
		s.runUntil(2*simStep, func() bool { return members[0].dead })
		victims = members[1:]
	}
	for _, p := range victims {
		s.kill(p)
	}

	ended := func() bool { return !slices.ContainsFunc(members, func(p *simProcess) bool { return !p.dead }) }
	s.check(s.runUntil(withinLease, ended), "a member remains after the job has failed")
	if s.spares > 0 && s.chance(4) {
		// The waiting processes exit, unless they include every launch rank and so form a new run.
		settled := func() bool {
			if hasNewRun := s.latest() != failed && s.latest().First; hasNewRun && s.isWorking() {
				return !slices.ContainsFunc(s.live(), s.isBusy)
			}
			return len(s.live()) == 0
		}
		s.check(s.runUntil(3*simJoinTimeout, settled), "a spare waits forever")
	}
	for _, p := range victims {
		s.start(p.rank, p.host)
	}
	s.runFor(2 * simTimeout)

	s.givingUp = false
	s.overlapping = true
	s.recover()
}

// runSecondPhase has all processes close their group and join another of the same name.
func (s *simulation) runSecondPhase() {
	s.logf("second phase")
	processes := len(s.processes)
	s.lastOfPhase = s.latest()
	s.finishing = true
	s.twoPhases = true
	started := s.runUntil(2*slack, func() bool { return s.latest() != s.lastOfPhase && s.isWorking() })
	s.check(started && len(s.processes) == processes, "the second phase does not start")
	s.check(s.latest().First && s.latest().Generation == 1, "the second phase continues the first")

	s.runFor(simTimeout / 4) // for the old subgroups to end
	s.finishing = false
	s.twoPhases = false
	s.finished = false
	s.recover()
}

// runMismatch lets one member make another collective than the others, and then makes the group change. That member
// either survives or is the first to close the group. All survivors must get the mismatch.
func (s *simulation) runMismatch() {
	s.logf("fault: a mismatch")
	s.restarting = false
	members := s.latest().members
	odd, leaver := s.randomMember(), s.randomMember()
	odd.diverged = true
	leaver.suspect = true
	switch {
	case odd == leaver:
		s.injectLeave(leaver)
	case len(members) > 2:
		s.kill(leaver)
	default:
		return // a single survivor has nobody to compare itself with
	}

	s.joinsOnce = true
	hasEnded := func(p *simProcess) bool { return p.dead }
	s.runUntil(withinLease+4*simTimeout, func() bool { return countFunc(members, hasEnded) == len(members) })
	for _, p := range members {
		_, isMismatch := errors.AsType[*Mismatch](p.result)
		s.check(isMismatch || p == leaver, "%v got %v after a mismatch", p, p.result)
	}
}

// hasRelayedFailure reports whether a member has received a failure from a peer. Unlike a real application, the model
// ignores that and keeps working, but the member's node takes the group for failed.
func (s *simulation) hasRelayedFailure() bool {
	return slices.ContainsFunc(s.latest().members, func(p *simProcess) bool { return p.using != nil && p.using.State().Relayed != nil })
}

// runStoreRestart replaces the store of a job of workers with an empty one, in which enough new workers arrive for a run.
func (s *simulation) runStoreRestart() {
	s.logf("fault: the store restarts without its state")
	s.restarting = false
	s.joinsOnce = true
	running := s.latest()
	for _, p := range s.waitingSpares() {
		s.kill(p)
	}

	isLate := s.chance(4)
	for _, p := range running.members {
		if isLate {
			p.redialDelay = 2 * simTimeout
			p.suspect = true
		}
	}
	s.restartEmpty()
	var newcomers []*simProcess
	for rank := range s.size {
		newcomers = append(newcomers, s.start(rank, s.hosts[rank]))
	}

	if isLate { // the members cannot keep the second run from starting, so they must end
		s.runFor(8 * simTimeout)
		s.check(s.latest() != running && s.isWorking(), "the second run is not working")
		for _, p := range running.members {
			s.check(errors.Is(p.result, ErrEvicted), "%v got %v after a second run had started", p, p.result)
		}
		return
	}

	s.runFor(2 * simJoinTimeout)
	s.check(s.latest() == running && s.isWorking(), "a second run has started beside the first")
	s.finishing = true
	s.runUntil(simStep+slack+2*simTimeout, func() bool { return len(s.live()) == 0 })
	for _, p := range newcomers {
		s.check(errors.Is(p.result, ErrFinished), "%v got %v after the end of the first run", p, p.result)
	}
}

// freezeStoreHost checks that the members give up an embedded store that has become silent.
func (s *simulation) freezeStoreHost() {
	s.logf("fault: the embedded store freezes")
	s.restarting = false
	s.overlapping = true
	s.store.down = true
	others := s.latest().members[1:]
	s.latest().members[0].paused = true

	gaveUp := func(p *simProcess) bool { return errors.Is(p.result, ErrStoreLost) }
	allGaveUp := s.runUntil(4*simTimeout, func() bool { return countFunc(others, gaveUp) == len(others) })
	s.check(allGaveUp, "a member keeps waiting for the embedded store")
}

// closeStoreHosts lets one server of an embedded store after the other leave. The group must go on each time,
// with its spares.
func (s *simulation) closeStoreHosts() {
	s.restarting = false
	for range 2 {
		before := s.latest()
		remaining := len(s.live()) - 1
		if remaining <= max(s.minSize, 2) { // finishJob may kill another
			return
		}

		host := before.members[slices.IndexFunc(before.members, func(p *simProcess) bool { return s.holdsStore(p) })]
		s.logf("%v leaves with the embedded store", host)
		host.leaving = true
		host.suspect = true
		continues := func() bool { return host.dead && s.isWorking() && len(s.latest().members) >= min(remaining, s.size) }
		s.check(s.runUntil(withinLease, continues), "the group does not continue without the store's rank")
		s.check(!s.store.lost && !s.latest().StoreEnding, "the store has ended with its rank")
		if s.violation != "" {
			return
		}
	}
}

// finishJob ends the job, possibly just after a failure, and checks what becomes of those who come too late.
func (s *simulation) finishJob() {
	s.logf("finish")
	s.restarting = false
	victim := s.randomMember()
	losesRank := s.chance(3) && !s.holdsStore(victim) && s.minSize < s.size
	if losesRank {
		before := s.latest()
		s.kill(victim)
		s.check(s.runUntil(withinLease, func() bool { return s.latest() != before && s.isWorking() }), "no recovery at the end")
	}

	for _, p := range s.live() {
		if p.rejoined && !p.joined { // for all it knows, the others are going to join again too
			s.kill(p)
		}
	}
	waiting := s.waitingSpares()
	s.finishing = true
	s.check(s.runUntil(simStep+slack+simTimeout/2, func() bool { return len(s.live()) == 0 }), "processes remain after the end: %v", s.live())
	if losesRank && !s.embedded {
		waiting = append(waiting, s.start(victim.rank, victim.host))
		limit := simTimeout
		if s.auto { // the worker may be the first of a new run
			limit += simJoinTimeout
		}
		s.runUntil(limit, func() bool { return len(s.live()) == 0 })
	}
	for _, p := range waiting {
		s.check(errors.Is(p.result, ErrFinished), "%v got %v after the end", p, p.result)
	}
	if s.embedded {
		return
	}

	s.runFor(simTimeout + leaseTick)
	s.checkLeftovers(losesRank || s.spares > 0)
	if s.chance(4) { // the same job ID once more
		s.finishing = false
		s.injected = 0
		before := len(s.processes)
		s.recover()
		s.check(len(s.processes) == before+len(s.hosts), "a process of the second run has failed")
		s.check(s.latest().Generation == 1, "the second run starts with generation %d", s.latest().Generation)
	}
}
