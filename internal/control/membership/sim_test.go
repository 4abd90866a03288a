package membership

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/ringo-ccl/ringo/rendezvous"
)

var (
	schedules = flag.Int("schedules", 1000, "number of simulated schedules")
	firstSeed = flag.Int("first-seed", 0, "seed of the first simulated schedule")
)

// TestSimulation runs the real state machine under seeded fault schedules.
func TestSimulation(t *testing.T) {
	var started, generations, agreements, faults atomic.Int64
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for !t.Failed() {
				i := int(started.Add(1)) - 1
				if i >= *schedules {
					return
				}

				seed := *firstSeed + i
				s := simulate(seed, nil)
				if s.violation != "" {
					t.Errorf("%s (repeat with -first-seed %d -schedules 1)", s.violation, seed)
				}
				generations.Add(int64(len(s.records)))
				agreements.Add(int64(len(s.agreed)))
				faults.Add(int64(s.faults))
			}
		})
	}
	wg.Wait()

	t.Logf("%d schedules from seed %d: %d faults, %d generations, %d agreements",
		*schedules, *firstSeed, faults.Load(), generations.Load(), agreements.Load())
}

func TestSimulationIsDeterministic(t *testing.T) {
	for seed := range 30 {
		first := simulate(seed, nil)
		second := simulate(seed, nil)
		if fmt.Sprint(first.log) != fmt.Sprint(second.log) {
			t.Fatalf("two runs of seed %d differ", seed)
		}
	}
}

// A bug replaces a transaction of the state machine.
type bug func(m *machine, tx *txn) *txn

// withoutConditions makes the writes of key unconditional.
func withoutConditions(key string) bug {
	return func(_ *machine, tx *txn) *txn {
		if tx.key() == key {
			tx.conds = nil
		}
		return tx
	}
}

// neverRegisterAgain drops the transaction with which a member restores its expired key.
func neverRegisterAgain(m *machine, tx *txn) *txn {
	createsPresence := strings.HasPrefix(tx.key(), presencePrefix) && tx.conds[0].Revision == absent
	if createsPresence && m.joined() {
		return nil
	}
	return tx
}

// commitEarly replaces a summary with a record that omits the members that have not voted yet.
func commitEarly(m *machine, tx *txn) *txn {
	if tx.key() != summaryKey {
		return tx
	}

	all := m.all.tally()
	for rank, p := range all.requests {
		if p != nil && !p.voted {
			all.requests[rank] = nil
		}
	}
	if early := all.commit(); early != nil {
		return early
	}
	return tx
}

func TestSimulationCatchesBugs(t *testing.T) {
	tests := []struct {
		name string
		bug  bug
		want string // in the violation
	}{
		{"commit without compare-and-swap", withoutConditions(recordKey), "second successor"},
		{"Agree without compare-and-swap", withoutConditions(agreementKey), "Agree"},
		{"all-gather ignores an abort", withoutConditions(gatheredKey), "connected on some members only"},
		{"no registration after a lease expired", neverRegisterAgain, "stuck"},
		{"commit does not wait for slow members", commitEarly, "evicted the healthy"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			for seed := range 20_000 {
				violation := simulate(seed, test.bug).violation
				if strings.Contains(violation, test.want) {
					t.Logf("seed %d: %s", seed, violation)
					return
				}
			}
			t.Errorf("no schedule reported %q", test.want)
		})
	}
}

// phase is the position of a simulated process in the recovery loop of an application.
//
//	           a new record                all-gather                 an abort
//	waiting ----------------> connecting --------------> running ----------------> agreeing
//	   ^                          |                       |   ^                      |  |
//	   |                          |                       |   +------- a result -----+  |
//	   +------------ vote --------+-----------------------+-----------------------------+
//
// A process starts in waiting. An eviction or an injected departure moves it to leaving, and then to
// exited. A crash moves it there directly. A running process may also become closing, and then stays so
// until the others have gone on without it.
type phase string

const (
	waiting    phase = "waiting for a record"
	connecting phase = "connecting"
	running    phase = "running"
	agreeing   phase = "agreeing"
	closing    phase = "closing"
	leaving    phase = "leaving"
	exited     phase = "exited"
)

// cursors holds the positions of a process's watches in the store's log. A watch at 0 starts with a
// snapshot.
type cursors struct{ public, own, all int }

type process struct {
	machine
	phase       phase
	bit         uint64 // cleared in its input to Agree
	cursors     cursors
	paused      bool // takes no steps
	partitioned bool // cannot reach the store
	suspect     bool // has lost a lease, left or been excluded, so it may be evicted
}

func (p *process) leave() {
	p.phase = leaving
	p.leaving = &Departure{}
	p.suspect = true
}

// requestSuccessor starts Shrink or Grow.
func (p *process) requestSuccessor(v Vote) {
	p.phase = waiting
	p.vote(&v)
}

func (p *process) heal() {
	p.paused = false
	p.partitioned = false
}

// A round identifies one round of Agree.
type round struct {
	record uint64
	number int
}

// A simulation runs processes against a model of the store. All its decisions come from rand.
type simulation struct {
	rand      *rand.Rand
	bug       bug  // may be nil
	size      int  // of the first generation
	faulty    bool // faults are still being injected
	faults    int
	processes []*process
	delayed   []*txn // in the network

	// The store.
	keys   map[string]rendezvous.KeyValue
	log    []rendezvous.Update // revision r is log[r-1]
	leases []bool              // whether each is alive, by ID

	// The history that the invariants refer to.
	latest    Record
	records   map[uint64]Record // by ID
	connected map[uint64]bool   // whether the all-gather succeeded, by record ID
	agreed    map[round]uint64
	inputs    map[round]uint64 // the bits that some contribution has cleared
	violation string           // the first one
}

// simulate runs one schedule. Safety is checked throughout, and liveness once the faults have stopped.
func simulate(seed int, b bug) *simulation {
	s := &simulation{
		rand:      rand.New(rand.NewPCG(uint64(seed), 0)),
		bug:       b,
		keys:      map[string]rendezvous.KeyValue{},
		leases:    []bool{false}, // ID 0 means no lease
		records:   map[uint64]Record{},
		connected: map[uint64]bool{},
		agreed:    map[round]uint64{},
		inputs:    map[round]uint64{},
	}
	s.size = 2 + s.rand.IntN(4)
	for slot := range s.size {
		s.start(slot)
	}

	s.runWithFaults()
	s.runUntilRecovered()
	s.checkRecovered()

	for _, p := range s.processes {
		if p.phase != exited {
			p.leave()
		}
	}
	s.settle()
	s.check(len(s.keys) == 0, "%d keys remain after all processes have left", len(s.keys))
	return s
}

func (s *simulation) check(ok bool, format string, args ...any) {
	if !ok && s.violation == "" {
		s.violation = fmt.Sprintf(format, args...)
	}
}

// chance returns true once in n calls, until the faults stop.
func (s *simulation) chance(n int) bool { return s.faulty && s.rand.IntN(n) == 0 }

// runWithFaults runs random processes for a random number of steps.
func (s *simulation) runWithFaults() {
	s.faulty = true
	stepsPerFault := 6 + s.rand.IntN(30)
	steps := 50 + s.rand.IntN(300)
	for range steps {
		p := s.processes[s.rand.IntN(len(s.processes))]
		if s.chance(stepsPerFault) {
			s.inject(p)
		}
		if len(s.delayed) > 0 && s.chance(10) {
			s.deliverDelayed()
		}
		s.run(p)
	}
	s.faulty = false
}

// runUntilRecovered ends all pauses and partitions, and restarts the job if no member has survived.
func (s *simulation) runUntilRecovered() {
	for _, p := range s.processes {
		if p.partitioned && s.rand.IntN(3) == 0 { // never heals
			p.phase = exited
		}
		p.heal()
	}

	s.settle()
	for s.violation == "" {
		if started := s.restart(); !started {
			return
		}
		s.settle()
	}
}

// checkRecovered checks that the latest generation consists of the live processes, apart from those
// that wait for a slot that is taken.
func (s *simulation) checkRecovered() {
	for _, p := range s.processes {
		isMember := s.latest.Rank(p.self.ID) >= 0
		if p.phase == exited {
			s.check(!isMember, "process %s has exited but is still a member", p.self.ID)
			continue
		}

		_, slotTaken := findSlot(s.latest.Members, p.self.Slot)
		spare := !p.joined() && slotTaken && !isMember
		inLatest := p.phase == running && p.current.ID == s.latest.ID
		s.check(spare || inLatest, "process %s is stuck %s", p.self.ID, p.phase)
	}
}

// firstID is the member ID of the first process. IDs have the same length, so that the watch of one
// presence key matches no other.
const firstID = 100

func (s *simulation) start(slot int) {
	index := len(s.processes)
	self := Member{ID: strconv.Itoa(firstID + index), Slot: slot, WorldSize: max(s.size, slot+1)}
	p := &process{machine: newMachine(self), phase: waiting, bit: 1 << (index % 64)}
	s.processes = append(s.processes, p)
}

func (s *simulation) process(id string) *process {
	n, _ := strconv.Atoi(id)
	return s.processes[n-firstID]
}

// anyLive reports whether f holds for a process that has not exited.
func (s *simulation) anyLive(f func(*process) bool) bool {
	return slices.ContainsFunc(s.processes, func(p *process) bool { return p.phase != exited && f(p) })
}

// restart starts a process in each empty slot, as a supervisor would, unless a group is running.
func (s *simulation) restart() (started bool) {
	if s.anyLive((*process).joined) {
		return false
	}
	for slot := range s.size {
		occupied := s.anyLive(func(p *process) bool { return p.self.Slot == slot })
		if !occupied {
			s.start(slot)
			started = true
		}
	}
	return started
}

// The faults that inject draws from. The remaining values, and faults that do not apply to a process,
// interrupt its Shrink or Grow.
const (
	faultNewProcess = iota
	faultCrash
	faultLeave
	faultPause
	faultPartition
	faultLeaseEnds
	faultWatchesRestart
	faultLinkFails
	faultExclusion
	faultClose

	numFaults = 12
)

func (s *simulation) inject(p *process) {
	s.faults++
	fault := s.rand.IntN(numFaults)
	switch {
	case fault == faultNewProcess || p.phase == exited: // a replacement, a duplicate or an additional rank
		s.start(s.rand.IntN(s.size + 1))
	case fault == faultCrash:
		p.phase = exited
		s.start(p.self.Slot)
	case fault == faultLeave:
		p.leave()
	case fault == faultClose && p.phase == running:
		p.phase = closing
		p.suspect = true
		p.announceClosing(0)
	case fault == faultPause:
		p.paused = true
	case fault == faultPartition:
		p.partitioned = true
	case fault == faultLeaseEnds:
		s.endLease(p)
	case fault == faultWatchesRestart: // as after a connection reset
		p.cursors = cursors{}
	case fault == faultLinkFails && p.joined():
		peer := s.rand.IntN(len(p.current.Members))
		p.failure = &Abort{Kind: LinkFailure, Rank: peer, Reporter: p.rank()}
	case fault == faultExclusion && p.phase == running:
		rank := s.rand.IntN(len(p.current.Members))
		s.process(p.current.Members[rank].ID).suspect = true
		p.requestSuccessor(Vote{Exclude: []int{rank}})
	case p.phase == waiting && p.joined(): // Shrink times out and is retried
		p.phase = running
		p.failure = &Abort{}
		p.vote(nil)
	}
}

// settle runs all processes without faults until nothing changes.
func (s *simulation) settle() {
	const maxPasses = 200
	for range maxPasses {
		revision := len(s.log)
		busy := false
		if len(s.delayed) > 0 {
			s.deliverDelayed()
			busy = true
		}
		for _, p := range s.processes {
			before := p.phase
			s.run(p)
			if p.phase != before {
				busy = true
			}
		}

		if !busy && len(s.log) == revision {
			return
		}
	}
	s.check(false, "the protocol does not terminate")
}

// run lets p take one step, doing what Node does with a real store.
func (s *simulation) run(p *process) {
	if p.phase == exited || p.paused || p.partitioned {
		s.runDisconnected(p)
		return
	}

	if !s.leases[p.lease] && !s.chance(3) { // a grant may be slow
		p.setLease(s.grant())
	}
	s.updateViews(p)
	s.application(p)

	tx := p.step(timers{deferClaim: s.chance(4), deferSummary: s.chance(4), patient: s.chance(4)})
	if tx != nil && s.bug != nil {
		tx = s.bug(&p.machine, tx)
	}
	if tx == nil {
		return
	}
	if acknowledged := s.send(tx); acknowledged {
		p.applied(tx)
	}
}

// runDisconnected takes a step for a process that does not reach the store.
func (s *simulation) runDisconnected(p *process) {
	onlyPartitioned := p.phase != exited && !p.paused
	if onlyPartitioned {
		s.application(p) // on stale views
	}

	// Nothing renews the lease, so it expires sooner or later.
	if !s.faulty || s.chance(5) {
		s.endLease(p)
	}
	if s.chance(6) {
		p.heal()
	}
}

func (s *simulation) updateViews(p *process) {
	s.watch(&p.public, &p.cursors.public, publicPrefix)
	s.watch(&p.own, &p.cursors.own, presencePrefix+p.self.ID)
	if p.coordinating() {
		s.watch(&p.all, &p.cursors.all, "")
	} else {
		p.all = view{}
		p.cursors.all = 0
	}
}

// send submits tx over an unreliable connection and reports whether it was acknowledged.
func (s *simulation) send(tx *txn) bool {
	if s.chance(6) {
		s.delayed = append(s.delayed, tx)
		if s.chance(2) { // otherwise a retry overtakes it
			return false
		}
	}

	if applied := s.execute(tx); !applied {
		return false
	}
	responseLost := s.chance(10)
	return !responseLost
}

func (s *simulation) deliverDelayed() {
	i := s.rand.IntN(len(s.delayed))
	s.execute(s.delayed[i])
	s.delayed = slices.Delete(s.delayed, i, i+1)
}

// application follows the recovery loop and checks what the protocol returns to it.
func (s *simulation) application(p *process) {
	switch p.phase {
	case waiting:
		s.awaitRecord(p)
	case connecting:
		s.connect(p)
	case running:
		s.work(p)
	case agreeing:
		s.agree(p)
	case closing:
		othersRun := s.anyLive(func(q *process) bool { return q.current.ID == p.current.ID && q.phase != closing })
		if p.evicted() || !othersRun {
			p.leave()
		}
	case leaving:
		s.exit(p)
	case exited:
	}
}

func (s *simulation) awaitRecord(p *process) {
	advanced, err := p.advance()
	if err != nil {
		p.leave()
		return
	}
	if !advanced {
		return
	}

	committed := s.records[p.current.ID]
	s.check(slices.Equal(p.current.Members, committed.Members), "members disagree on a generation")
	p.phase = connecting
	p.gather(p.self.ID)
}

func (s *simulation) connect(p *process) {
	values, err := p.gatherResult()
	if values == nil && err == nil {
		return
	}

	// A member that already sees the next record can no longer learn the outcome.
	succeeded := err == nil
	if p.upToDate() {
		others, known := s.connected[p.current.ID]
		s.check(!known || others == succeeded, "generation %d connected on some members only", p.current.Generation)
		s.connected[p.current.ID] = succeeded
	}
	if !succeeded {
		p.requestSuccessor(Vote{})
		return
	}

	p.phase = running
	isID := func(value string, m Member) bool { return value == m.ID }
	s.check(slices.EqualFunc(values, p.current.Members, isID), "wrong all-gather result")
}

// work reacts to the events that interrupt the collectives of a running process.
func (s *simulation) work(p *process) {
	aborted := p.public.abort.exists()
	summary := &p.public.summary.value
	switch {
	case aborted && s.rand.IntN(3) > 0: // some call Agree while others call Shrink
		p.phase = agreeing
		p.agree(^p.bit)
		r := round{record: p.current.ID, number: p.request.agreeRound}
		s.inputs[r] |= p.bit
	case aborted || !p.upToDate():
		p.requestSuccessor(Vote{})
	case len(summary.departures) > 0: // the next collective fails
		p.failure = &Abort{}
	case summary.joining || s.growing(p.current.ID):
		p.requestSuccessor(Vote{Grow: true})
	}
}

// growing stands for the broadcast that makes all ranks vote in Grow if one does.
func (s *simulation) growing(record uint64) bool {
	return slices.ContainsFunc(s.processes, func(p *process) bool {
		return p.current.ID == record && p.request.vote.Grow
	})
}

func (s *simulation) agree(p *process) {
	flags, done, err := p.agreeResult()
	switch {
	case errors.Is(err, ErrEvicted):
		s.check(p.suspect, "Agree evicted the healthy process %s", p.self.ID)
		p.leave()
	case err != nil:
		p.requestSuccessor(Vote{})
	case done:
		r := round{record: p.current.ID, number: p.agreed}
		others, known := s.agreed[r]
		cleared := ^flags
		s.check(!known || others == flags, "Agree returned both %x and %x", others, flags)
		s.check(cleared&p.bit != 0, "Agree ignored the input of process %s", p.self.ID)
		s.check(cleared&^s.inputs[r] == 0, "Agree cleared a bit that every input has")

		s.agreed[r] = flags
		p.phase = running
	}
}

// exit does what Node.Leave does after the announcement.
func (s *simulation) exit(p *process) {
	if !p.finished() {
		return
	}
	p.phase = exited
	s.endLease(p)

	var v view
	s.snapshot(&v, "")
	if tx := v.cleanUp(); tx != nil {
		s.send(tx)
	}
}

// committed checks a change of the record. value is nil if the record is deleted.
func (s *simulation) committed(value []byte) {
	var r Record
	if value != nil {
		err := decode(value, &r)
		s.check(err == nil, "malformed record")

		_, repeated := s.records[r.ID]
		inSequence := r.Generation == 1 || r.Generation == s.latest.Generation+1
		s.check(!repeated && inSequence, "generation %d has a second successor", r.Generation-1)
		s.records[r.ID] = r
	}

	for _, m := range s.latest.Members {
		stays := r.Rank(m.ID) >= 0
		s.check(stays || s.process(m.ID).suspect, "generation %d evicted the healthy process %s", r.Generation, m.ID)
	}
	for rank := 1; rank < len(r.Members); rank++ {
		s.check(r.Members[rank-1].Slot < r.Members[rank].Slot, "slots are not unique and ordered")
	}
	s.latest = r
}

// The rest of this file models the store.

// execute applies tx if it can, and reports whether it did.
func (s *simulation) execute(tx *txn) bool {
	s.check(rendezvous.CheckTxn(tx.conds, tx.ops) == nil, "invalid transaction")
	if !s.canApply(tx) {
		return false
	}

	var u rendezvous.Update
	revision := int64(len(s.log) + 1)
	for _, op := range tx.ops {
		switch op.Kind {
		case rendezvous.OpPut:
			kv := rendezvous.KeyValue{Key: op.Key, Value: op.Value, Revision: revision, Lease: op.Lease}
			s.keys[op.Key] = kv
			u.Put = append(u.Put, kv)
		case rendezvous.OpDelete:
			s.remove(&u, func(kv rendezvous.KeyValue) bool { return kv.Key == op.Key })
		case rendezvous.OpDeletePrefix:
			s.remove(&u, func(kv rendezvous.KeyValue) bool { return strings.HasPrefix(kv.Key, op.Key) })
		}
		if op.Key == recordKey {
			s.committed(op.Value)
		}
	}
	s.log = append(s.log, u)
	return true
}

// canApply reports whether the conditions of tx hold and its leases are alive.
func (s *simulation) canApply(tx *txn) bool {
	for _, c := range tx.conds {
		if s.keys[c.Key].Revision != c.Revision {
			return false
		}
	}
	for _, op := range tx.ops {
		if op.Lease != 0 && !s.leases[op.Lease] {
			return false
		}
	}
	return true
}

// remove deletes the matching keys and adds them to u.
func (s *simulation) remove(u *rendezvous.Update, match func(rendezvous.KeyValue) bool) {
	for key, kv := range s.keys {
		if match(kv) {
			delete(s.keys, key)
			u.Deleted = append(u.Deleted, key)
		}
	}
	slices.Sort(u.Deleted) // the log must not depend on the order of the map
}

func (s *simulation) grant() rendezvous.LeaseID {
	id := rendezvous.LeaseID(len(s.leases))
	s.leases = append(s.leases, true)
	return id
}

func (s *simulation) endLease(p *process) {
	if !s.leases[p.lease] {
		return
	}
	s.leases[p.lease] = false
	p.suspect = true

	var u rendezvous.Update
	s.remove(&u, func(kv rendezvous.KeyValue) bool { return kv.Lease == p.lease })
	s.log = append(s.log, u)
}

func (s *simulation) snapshot(v *view, prefix string) {
	all := slices.Collect(maps.Values(s.keys))
	s.deliver(v, prefix, rendezvous.Update{Snapshot: true, Put: all})
}

// watch advances v by some or all of the pending updates.
func (s *simulation) watch(v *view, cursor *int, prefix string) {
	if *cursor == 0 {
		*cursor = len(s.log)
		s.snapshot(v, prefix)
	}
	for *cursor < len(s.log) {
		if s.chance(12) {
			return // the view stays stale
		}
		s.deliver(v, prefix, s.log[*cursor])
		*cursor++
	}
}

// deliver applies to v the changes in u of the keys that start with prefix.
func (s *simulation) deliver(v *view, prefix string, u rendezvous.Update) {
	part := rendezvous.Update{Snapshot: u.Snapshot}
	for _, kv := range u.Put {
		if strings.HasPrefix(kv.Key, prefix) {
			part.Put = append(part.Put, kv)
		}
	}
	for _, key := range u.Deleted {
		if strings.HasPrefix(key, prefix) {
			part.Deleted = append(part.Deleted, key)
		}
	}

	err := v.apply("", part)
	s.check(err == nil, "malformed value")
}
