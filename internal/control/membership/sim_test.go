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
	var next, generations, agreements, faults atomic.Int64
	var wg sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < *schedules && !t.Failed(); i = int(next.Add(1)) - 1 {
				s := simulate(*firstSeed+i, nil)
				if s.violation != "" {
					t.Errorf("%s (repeat with -first-seed %d -schedules 1)", s.violation, *firstSeed+i)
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
		if a, b := simulate(seed, nil), simulate(seed, nil); fmt.Sprint(a.log) != fmt.Sprint(b.log) {
			t.Fatalf("two runs of seed %d differ", seed)
		}
	}
}

// A bug replaces a transaction of the state machine.
type bug func(m *machine, t *txn) *txn

func withoutConditions(key string) bug {
	return func(_ *machine, t *txn) *txn {
		if t.key() == key {
			t.conds = nil
		}
		return t
	}
}

func TestSimulationCatchesBugs(t *testing.T) {
	for name, c := range map[string]struct {
		bug  bug
		want string
	}{
		"commit without compare-and-swap": {withoutConditions(recordKey), "second successor"},
		"Agree without compare-and-swap":  {withoutConditions(agreementKey), "Agree"},
		"all-gather ignores an abort":     {withoutConditions(gatheredKey), "connected on some members only"},
		"no registration after a lease expired": {func(m *machine, t *txn) *txn {
			if strings.HasPrefix(t.key(), presencePrefix) && m.current.ID != 0 && t.conds[0].Revision == 0 {
				return nil
			}
			return t
		}, "stuck"},
		"commit does not wait for slow members": {func(m *machine, t *txn) *txn {
			if all := m.all.tally(); t.key() == summaryKey {
				for rank, p := range all.requests {
					if p != nil && !p.voted {
						all.requests[rank] = nil
					}
				}
				if early := all.commit(); early != nil {
					return early
				}
			}
			return t
		}, "evicted the healthy"},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range 20_000 {
				if v := simulate(seed, c.bug).violation; strings.Contains(v, c.want) {
					t.Logf("seed %d: %s", seed, v)
					return
				}
			}
			t.Errorf("no schedule reported %q", c.want)
		})
	}
}

// phase is the position of a simulated process in the recovery loop of an application.
type phase string

const (
	waiting    phase = "waiting for a record"
	connecting phase = "connecting"
	running    phase = "running"
	agreeing   phase = "agreeing"
	leaving    phase = "leaving"
	exited     phase = "exited"
)

type process struct {
	machine
	phase       phase
	bit         uint64 // cleared in its input to Agree
	cursors     [3]int // positions of its watches in the log
	paused      bool   // takes no steps
	partitioned bool   // cannot reach the store
	suspect     bool   // has lost a lease, left or been excluded, so it may be evicted
}

type round struct {
	record uint64
	number int
}

type simulation struct {
	rand      *rand.Rand
	bug       bug
	size      int
	faulty    bool // faults are still being injected
	faults    int
	processes []*process
	delayed   []*txn // in the network

	// The store.
	keys   map[string]rendezvous.KeyValue
	log    []rendezvous.Update
	leases []bool // whether each is alive

	// The history that the invariants refer to.
	latest    Record
	records   map[uint64]Record
	connected map[uint64]bool
	agreed    map[round]uint64
	inputs    map[round]uint64 // the bits that some contribution has cleared
	violation string
}

func (s *simulation) check(ok bool, format string, args ...any) {
	if !ok && s.violation == "" {
		s.violation = fmt.Sprintf(format, args...)
	}
}

// chance returns true once in n calls, until the faults stop.
func (s *simulation) chance(n int) bool { return s.faulty && s.rand.IntN(n) == 0 }

func simulate(seed int, b bug) *simulation {
	s := &simulation{
		rand: rand.New(rand.NewPCG(uint64(seed), 0)), bug: b, leases: []bool{false},
		keys: map[string]rendezvous.KeyValue{}, records: map[uint64]Record{},
		connected: map[uint64]bool{}, agreed: map[round]uint64{}, inputs: map[round]uint64{},
	}
	s.size, s.faulty = 2+s.rand.IntN(4), true
	for slot := range s.size {
		s.start(slot)
	}
	rarity := 6 + s.rand.IntN(30)
	for range 50 + s.rand.IntN(300) {
		p := s.processes[s.rand.IntN(len(s.processes))]
		if s.chance(rarity) {
			s.inject(p)
		}
		if len(s.delayed) > 0 && s.chance(10) {
			s.deliverDelayed()
		}
		s.run(p)
	}

	s.faulty = false
	for _, p := range s.processes {
		if p.partitioned && s.rand.IntN(3) == 0 { // never heals
			p.phase = exited
		}
		p.paused, p.partitioned = false, false
	}
	for s.settle(); s.violation == "" && s.restart(); {
		s.settle()
	}
	for _, p := range s.processes {
		if p.phase != exited {
			_, taken := findSlot(s.latest.Members, p.self.Slot)
			spare := p.current.ID == 0 && taken && s.latest.Rank(p.self.ID) < 0
			s.check(spare || p.phase == running && p.current.ID == s.latest.ID, "process %s is stuck %s", p.self.ID, p.phase)
			p.leave()
		} else {
			s.check(s.latest.Rank(p.self.ID) < 0, "process %s has exited but is still a member", p.self.ID)
		}
	}
	s.settle()
	s.check(len(s.keys) == 0, "%d keys remain after all processes have left", len(s.keys))
	return s
}

func (s *simulation) start(slot int) {
	n := len(s.processes)
	self := Member{ID: strconv.Itoa(100 + n), Slot: slot, WorldSize: max(s.size, slot+1)}
	s.processes = append(s.processes, &process{machine: newMachine(self), phase: waiting, bit: 1 << (n % 64)})
}

// restart starts a process in each empty slot, as a supervisor would, unless a group is running.
func (s *simulation) restart() (started bool) {
	if slices.ContainsFunc(s.processes, func(p *process) bool { return p.phase != exited && p.current.ID != 0 }) {
		return false
	}
	for slot := range s.size {
		if !slices.ContainsFunc(s.processes, func(p *process) bool { return p.phase != exited && p.self.Slot == slot }) {
			s.start(slot)
			started = true
		}
	}
	return started
}

func (p *process) leave() { p.phase, p.leaving, p.suspect = leaving, &Departure{}, true }

func (s *simulation) inject(p *process) {
	s.faults++
	switch fault := s.rand.IntN(11); {
	case fault == 0 || p.phase == exited: // a replacement, a duplicate or an additional rank
		s.start(s.rand.IntN(s.size + 1))
	case fault == 1: // crash
		p.phase = exited
		s.start(p.self.Slot)
	case fault == 2:
		p.leave()
	case fault == 3:
		p.paused = true
	case fault == 4:
		p.partitioned = true
	case fault == 5:
		s.endLease(p)
	case fault == 6: // a reset after which the watches start over
		p.cursors = [3]int{}
	case fault == 7 && p.current.ID != 0:
		p.failure = &Abort{Kind: LinkFailure, Rank: s.rand.IntN(len(p.current.Members)), Reporter: p.rank()}
	case fault == 8 && p.phase == running:
		rank := s.rand.IntN(len(p.current.Members))
		s.process(p.current.Members[rank].ID).suspect = true
		p.phase = waiting
		p.vote(&Vote{Exclude: []int{rank}})
	case p.phase == waiting && p.current.ID != 0: // Shrink times out and is retried
		p.phase, p.failure = running, &Abort{}
		p.vote(nil)
	}
}

func (s *simulation) process(id string) *process {
	n, _ := strconv.Atoi(id)
	return s.processes[n-100]
}

// settle runs all processes without faults until nothing changes.
func (s *simulation) settle() {
	for range 200 {
		before, busy := len(s.log), len(s.delayed) > 0
		if busy {
			s.deliverDelayed()
		}
		for _, p := range s.processes {
			phase := p.phase
			s.run(p)
			busy = busy || p.phase != phase
		}
		if !busy && len(s.log) == before {
			return
		}
	}
	s.check(false, "the protocol does not terminate")
}

// run lets p take one step, doing what Node does with a real store.
func (s *simulation) run(p *process) {
	if p.phase == exited || p.paused || p.partitioned {
		if p.phase != exited && !p.paused {
			s.application(p)
		}
		if !s.faulty || s.chance(5) {
			s.endLease(p)
		}
		if s.chance(6) {
			p.paused, p.partitioned = false, false
		}
		return
	}
	if !s.leases[p.lease] && !s.chance(3) {
		p.setLease(rendezvous.LeaseID(len(s.leases)))
		s.leases = append(s.leases, true)
	}
	s.watch(&p.public, &p.cursors[0], publicPrefix)
	s.watch(&p.own, &p.cursors[1], presencePrefix+p.self.ID)
	if p.coordinating() {
		s.watch(&p.all, &p.cursors[2], "")
	} else {
		p.all, p.cursors[2] = view{}, 0
	}
	s.application(p)
	t := p.step(timers{deferClaim: s.chance(4), deferSummary: s.chance(4), patient: s.chance(4)})
	if t != nil && s.bug != nil {
		t = s.bug(&p.machine, t)
	}
	if t != nil && s.send(t) {
		p.applied(t)
	}
}

// send submits t over an unreliable connection and reports whether it was acknowledged.
func (s *simulation) send(t *txn) bool {
	if s.chance(6) {
		s.delayed = append(s.delayed, t)
		if s.chance(2) { // otherwise a retry overtakes it
			return false
		}
	}
	return s.execute(t) && !s.chance(10)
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
		if ok, err := p.advance(); err != nil {
			p.leave()
		} else if ok {
			s.check(slices.Equal(p.current.Members, s.records[p.current.ID].Members), "members disagree on a generation")
			p.phase = connecting
			p.gather(p.self.ID)
		}
	case connecting:
		s.connect(p)
	case running:
		switch v := &p.public; {
		case v.abort.exists() && s.rand.IntN(3) > 0:
			p.phase = agreeing
			p.agree(^p.bit)
			s.inputs[round{p.current.ID, p.request.agreeRound}] |= p.bit
		case v.abort.exists() || !p.upToDate():
			p.phase = waiting
			p.vote(&Vote{})
		case len(v.summary.value.departures) > 0: // the next collective fails
			p.failure = &Abort{}
		case v.summary.value.joining || s.growing(p.current.ID):
			p.phase = waiting
			p.vote(&Vote{Grow: true})
		}
	case agreeing:
		s.agree(p)
	case leaving:
		if p.finished() {
			p.phase = exited
			s.endLease(p)
			var v view
			s.snapshot(&v, "")
			if t := v.cleanUp(); t != nil {
				s.send(t)
			}
		}
	case exited:
	}
}

// growing stands for the broadcast that makes all ranks vote in Grow if one does.
func (s *simulation) growing(record uint64) bool {
	return slices.ContainsFunc(s.processes, func(p *process) bool { return p.current.ID == record && p.request.vote.Grow })
}

func (s *simulation) connect(p *process) {
	values, err := p.gatherResult()
	if values == nil && err == nil {
		return
	}
	if p.upToDate() {
		others, known := s.connected[p.current.ID]
		s.check(!known || others == (err == nil), "generation %d connected on some members only", p.current.Generation)
		s.connected[p.current.ID] = err == nil
	}
	if err != nil {
		p.phase = waiting
		p.vote(&Vote{})
		return
	}
	p.phase = running
	s.check(slices.EqualFunc(values, p.current.Members, func(v string, m Member) bool { return v == m.ID }), "wrong all-gather result")
}

func (s *simulation) agree(p *process) {
	switch flags, done, err := p.agreeResult(); {
	case errors.Is(err, ErrEvicted):
		s.check(p.suspect, "Agree evicted the healthy process %s", p.self.ID)
		p.leave()
	case err != nil:
		p.phase = waiting
		p.vote(&Vote{})
	case done:
		r := round{p.current.ID, p.agreed}
		others, known := s.agreed[r]
		s.check(!known || others == flags, "Agree returned both %x and %x", others, flags)
		s.check(flags&p.bit == 0, "Agree ignored the input of process %s", p.self.ID)
		s.check(^flags&^s.inputs[r] == 0, "Agree cleared a bit that every input has")
		s.agreed[r], p.phase = flags, running
	}
}

// committed checks a change of the record.
func (s *simulation) committed(value []byte) {
	var r Record
	if value != nil {
		s.check(decode(value, &r) == nil, "malformed record")
		_, repeated := s.records[r.ID]
		s.check(!repeated && (r.Generation == 1 || r.Generation == s.latest.Generation+1),
			"generation %d has a second successor", r.Generation-1)
		s.records[r.ID] = r
	}
	for _, m := range s.latest.Members {
		s.check(r.Rank(m.ID) >= 0 || s.process(m.ID).suspect, "generation %d evicted the healthy process %s", r.Generation, m.ID)
	}
	for rank := 1; rank < len(r.Members); rank++ {
		s.check(r.Members[rank-1].Slot < r.Members[rank].Slot, "slots are not unique and ordered")
	}
	s.latest = r
}

// The rest of this file models the store.

func (s *simulation) execute(t *txn) bool {
	s.check(rendezvous.CheckTxn(t.conds, t.ops) == nil, "invalid transaction")
	if slices.ContainsFunc(t.conds, func(c rendezvous.Cond) bool { return s.keys[c.Key].Revision != c.Revision }) ||
		slices.ContainsFunc(t.ops, func(o rendezvous.Op) bool { return o.Lease != 0 && !s.leases[o.Lease] }) {
		return false
	}
	var u rendezvous.Update
	for _, o := range t.ops {
		if o.Kind == rendezvous.OpPut {
			s.keys[o.Key] = rendezvous.KeyValue{Key: o.Key, Value: o.Value, Revision: int64(len(s.log) + 1), Lease: o.Lease}
			u.Put = append(u.Put, s.keys[o.Key])
		} else {
			s.remove(&u, func(kv rendezvous.KeyValue) bool {
				return kv.Key == o.Key || o.Kind == rendezvous.OpDeletePrefix && strings.HasPrefix(kv.Key, o.Key)
			})
		}
		if o.Key == recordKey {
			s.committed(o.Value)
		}
	}
	s.log = append(s.log, u)
	return true
}

func (s *simulation) remove(u *rendezvous.Update, match func(rendezvous.KeyValue) bool) {
	for key, kv := range s.keys {
		if match(kv) {
			delete(s.keys, key)
			u.Deleted = append(u.Deleted, key)
		}
	}
	slices.Sort(u.Deleted)
}

func (s *simulation) endLease(p *process) {
	if s.leases[p.lease] {
		var u rendezvous.Update
		s.remove(&u, func(kv rendezvous.KeyValue) bool { return kv.Lease == p.lease })
		s.log, s.leases[p.lease], p.suspect = append(s.log, u), false, true
	}
}

func (s *simulation) snapshot(v *view, prefix string) {
	s.deliver(v, prefix, rendezvous.Update{Snapshot: true, Put: slices.Collect(maps.Values(s.keys))})
}

// watch advances v by some or all of the pending updates.
func (s *simulation) watch(v *view, cursor *int, prefix string) {
	if *cursor == 0 {
		*cursor = len(s.log)
		s.snapshot(v, prefix)
	}
	for ; *cursor < len(s.log) && !s.chance(12); *cursor++ {
		s.deliver(v, prefix, s.log[*cursor])
	}
}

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
	s.check(v.apply("", part) == nil, "malformed value")
}
