package membership

import (
	"errors"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// An expectation says what a fault may cost if it is the only one.
type expectation struct {
	lasts time.Duration // until it has ended, for a fault that must not even abort the group
	// Otherwise the survivors continue within this time, and lost is one of the lists in costs.
	within time.Duration
	costs  [][]*simProcess
	// confusesSpares is set if so many members are silent that a spare may blame its own network.
	confusesSpares bool
}

// A fault strikes at or around a victim, which is a member. It registers its repair with s.onHeal. It
// returns nil if it does not apply to the job.
type fault struct {
	name   string
	inject func(s *simulation, victim *simProcess) *expectation
}

// The limits are those of the documentation, plus the application's step. Each applies to the whole
// recovery: detection, Agree, Shrink and the connection of the new group.
const (
	slack       = simStep + simTimeout/5
	withinExit  = slack                           // no lease has to expire
	withinLease = simTimeout*5/4 + slack          // the lease, and a probe
	withinLinks = simTimeout + simTimeout + slack // the transport, and Locate
)

var faults = []fault{
	{"kill", (*simulation).injectKill},
	{"kill a host", (*simulation).injectHostKill},
	{"freeze", (*simulation).injectFreeze},
	{"host failure", (*simulation).injectHostFailure},
	{"leave", (*simulation).injectLeave},
	{"exclusion while the subgroups are changing", (*simulation).injectExclusion},
	{"stuck rank", (*simulation).injectStuckRank},
	{"data network of a host", (*simulation).injectHostCut},
	{"data network between two hosts", (*simulation).injectHostPairCut},
	{"broken link", (*simulation).injectBrokenLink},
	{"data network between a rank and a host", (*simulation).injectRankHostCut},
	{"two broken links", (*simulation).injectTwoBrokenLinks},
	{"isolated rank", (*simulation).injectIsolatedRank},
	{"broken link and a pause during its test", (*simulation).injectPauseInLocate},
	{"firewall of a host and a slow rank", (*simulation).injectFirewall},
	{"error of an operation", (*simulation).injectError},
	{"connection reset", (*simulation).injectReset},
	{"breakpoint", (*simulation).injectBreakpoint},
	{"kill or freeze while the store is down", (*simulation).injectFaultWithoutStore},
	{"signal and relay", (*simulation).injectRequests},
	{"short pause", (*simulation).injectShortPause},
	{"suspended job", (*simulation).injectSuspension},
	{"rank cut off from the store", (*simulation).injectStoreCut},
	{"kill while a rank is cut off from the store", (*simulation).injectKillDuringStoreCut},
	{"freeze of a rank that is cut off from the store", (*simulation).injectFreezeDuringStoreCut},
	{"kill while the store fails calls", (*simulation).injectFlakyStore},
	{"revoked lease", (*simulation).injectRevocation},
	{"store restart", (*simulation).injectStoreRestart},
	{"kill while the store is full", (*simulation).injectFullStore},
	{"malformed join request", (*simulation).injectMalformedRequest},
	{"duplicate rank", (*simulation).injectDuplicate},
	{"incompatible joiner", (*simulation).injectIncompatibleJoiner},
	{"unreachable joiner", (*simulation).injectUnreachableJoiner},
	{"joiners without RDMA", (*simulation).injectJoinersWithoutData},
	{"hung joiner beside a healthy one", (*simulation).injectHungAndHealthyJoiner},
	{"hung joiner", (*simulation).injectHungJoiner},
}

func costs(within time.Duration, alternatives ...[]*simProcess) *expectation {
	return &expectation{within: within, costs: alternatives}
}

// exitLimit returns the time in which the survivors continue after processes have exited.
func (s *simulation) exitLimit() time.Duration {
	if s.beacons {
		return withinExit
	}
	return withinLease
}

// holdsStore reports whether the loss of any of processes would end the store.
func (s *simulation) holdsStore(processes ...*simProcess) bool {
	return s.embedded && slices.ContainsFunc(processes, func(p *simProcess) bool { return p.client.Serves() })
}

func (s *simulation) injectKill(victim *simProcess) *expectation {
	if s.holdsStore(victim) {
		return nil
	}
	s.kill(victim)
	if hasWitness := len(s.membersAmong(s.liveOn(victim.host))) > 0; hasWitness {
		return costs(withinExit, []*simProcess{victim})
	}
	return costs(s.exitLimit(), []*simProcess{victim})
}

func (s *simulation) injectHostKill(victim *simProcess) *expectation {
	victims := s.liveOn(victim.host)
	if s.holdsStore(victims...) {
		return nil
	}
	for _, p := range victims {
		s.kill(p)
	}

	// A minority on one host cannot tell the refusals from those of its own firewall.
	survivors := s.membersAmong(s.live())
	onSeveralHosts := slices.ContainsFunc(survivors, func(p *simProcess) bool { return p.host != survivors[0].host })
	isMinority := 2*len(survivors) < len(s.latest().members)
	if isMinority && !onSeveralHosts {
		return costs(withinLease, victims)
	}
	return costs(s.exitLimit(), victims)
}

// pause stops p for d.
func (s *simulation) pause(p *simProcess, d time.Duration) {
	if !p.paused {
		p.paused = true
		s.after(d, func() { p.paused = false })
	}
}

func (s *simulation) injectFreeze(victim *simProcess) *expectation {
	if s.holdsStore(victim) {
		return nil
	}
	victim.suspect = true
	victim.paused = true
	s.onHeal(func() { victim.paused = false })
	return costs(withinLease, []*simProcess{victim})
}

func (s *simulation) injectHostFailure(victim *simProcess) *expectation {
	victims := s.liveOn(victim.host)
	if s.holdsStore(victims...) || s.broken != nil {
		return nil
	}

	s.breakLinks(func(a, b *simProcess) bool { return a.host == victim.host && b.host != victim.host })
	s.rejecting = false
	victim.host.down = true
	s.onHeal(func() { victim.host.down = false })
	for _, p := range victims {
		p.suspect = true
	}
	return costs(withinLease, victims)
}

func (s *simulation) injectLeave(victim *simProcess) *expectation {
	if s.holdsStore(victim) {
		return nil
	}
	victim.leaving = true
	victim.suspect = true
	return costs(simStep+slack, []*simProcess{victim})
}

func (s *simulation) injectStuckRank(victim *simProcess) *expectation {
	// A rank that gets stuck during a recovery is for the application to name.
	if s.holdsStore(victim) || s.overlapping {
		return nil
	}
	victim.stuck = true
	victim.suspect = true
	s.stuckAt = s.elapsed
	s.onHeal(func() { victim.stuck = false })
	return costs(simTimeout+slack, []*simProcess{victim})
}

// injectExclusion has one member exclude a rank that is working normally.
func (s *simulation) injectExclusion(victim *simProcess) *expectation {
	accuser := s.randomMember()
	if s.holdsStore(victim) || accuser == victim || accuser.using == nil || s.overlapping {
		return nil
	}

	// The processes notice the unrest with their next step.
	s.unrestUntil = s.elapsed + simStep + simStep/4
	victim.suspect = true
	gen := accuser.using
	rank := slices.Index(s.latest().members, victim)
	s.after(simStep, func() {
		gen.Abort(Abort{Rank: rank, Reporter: gen.Self, Detail: stuckDetail})
		accuser.poke()
	})
	return costs(simStep+slack, []*simProcess{victim})
}

// breakLinks breaks the links for which f holds in either direction.
func (s *simulation) breakLinks(f func(a, b *simProcess) bool) {
	s.broken = func(a, b *simProcess) bool { return a != b && (f(a, b) || f(b, a)) }
	s.wasBroken = append(s.wasBroken, s.broken)
	s.brokenAt = s.elapsed
	s.rejecting = s.chance(3)
	s.dataOnly = false
	s.onHeal(func() { s.broken = nil })
}

// smallerSide returns the costs of a cut between two sets of processes, if it costs one of them.
func (s *simulation) smallerSide(a, b []*simProcess) *expectation {
	a, b = s.membersAmong(a), s.membersAmong(b)
	if len(a) == 0 || len(b) == 0 {
		return &expectation{lasts: 2 * simTimeout}
	}

	merits := func(side []*simProcess) []int {
		hosts := map[*simHost]bool{}
		for _, p := range side {
			hosts[p.host] = true
		}
		return []int{len(side), len(hosts), oneIf(s.holdsStore(side...))}
	}
	switch slices.Compare(merits(a), merits(b)) {
	case -1:
		return costs(withinLinks, a)
	case 1:
		return costs(withinLinks, b)
	default:
		return costs(withinLinks, a, b)
	}
}

func (s *simulation) injectHostCut(victim *simProcess) *expectation {
	if s.broken != nil {
		return nil
	}
	s.breakLinks(func(a, b *simProcess) bool { return a.host == victim.host && b.host != victim.host })
	others := slices.DeleteFunc(s.live(), func(p *simProcess) bool { return p.host == victim.host })
	return s.smallerSide(s.liveOn(victim.host), others)
}

func (s *simulation) injectHostPairCut(victim *simProcess) *expectation {
	other := s.randomMember().host
	if s.broken != nil || other == victim.host {
		return nil
	}
	s.breakLinks(func(a, b *simProcess) bool { return a.host == victim.host && b.host == other })
	return s.smallerSide(s.liveOn(victim.host), s.liveOn(other))
}

func (s *simulation) injectBrokenLink(victim *simProcess) *expectation {
	other := s.randomMember()
	if s.broken != nil || other == victim {
		return nil
	}
	s.breakLinks(func(a, b *simProcess) bool { return a == victim && b == other })
	return s.smallerSide([]*simProcess{victim}, []*simProcess{other})
}

func (s *simulation) injectRankHostCut(victim *simProcess) *expectation {
	other := s.randomMember().host
	if s.broken != nil || other == victim.host {
		return nil
	}
	s.breakLinks(func(a, b *simProcess) bool { return a == victim && b.host == other })
	return s.smallerSide([]*simProcess{victim}, s.liveOn(other))
}

func (s *simulation) injectTwoBrokenLinks(*simProcess) *expectation {
	members := slices.Clone(s.latest().members)
	if s.broken != nil || len(members) < 4 || s.embedded || s.minSize == s.size {
		return nil
	}
	s.rand.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
	a, b, c, d := members[0], members[1], members[2], members[3]
	s.breakLinks(func(x, y *simProcess) bool { return (x == a && y == b) || (x == c && y == d) })

	// A large group may find them one after the other.
	return costs(2*withinLinks, []*simProcess{a, c}, []*simProcess{a, d}, []*simProcess{b, c}, []*simProcess{b, d})
}

func (s *simulation) injectIsolatedRank(victim *simProcess) *expectation {
	if s.broken != nil {
		return nil
	}
	s.breakLinks(func(a, _ *simProcess) bool { return a == victim })
	others := slices.DeleteFunc(s.live(), func(p *simProcess) bool { return p == victim })
	return s.smallerSide([]*simProcess{victim}, others)
}

func (s *simulation) injectPauseInLocate(victim *simProcess) *expectation {
	if s.overlapping {
		return nil
	}
	want := s.injectIsolatedRank(victim)
	if want == nil {
		return nil
	}

	d := s.upTo(simTimeout * 2 / 3)
	s.locating = func() { s.pause(s.randomMember(), d) }
	want.within += d
	want.confusesSpares = true
	return want
}

// injectFirewall makes a host reject all connections while a rank elsewhere is slow to react.
func (s *simulation) injectFirewall(victim *simProcess) *expectation {
	slow := s.randomMember()
	if s.overlapping || slow.host == victim.host {
		return nil
	}
	want := s.injectHostCut(victim)
	if want == nil {
		return nil
	}

	s.rejecting = true
	s.reset = reset{from: victim, to: slow, record: s.latest().ID}
	s.pause(slow, simTimeout/2)
	want.confusesSpares = true
	return want
}

// injectError aborts whatever generation the victim is in, without blaming anyone.
func (s *simulation) injectError(victim *simProcess) *expectation {
	if victim.latest == nil {
		return nil
	}
	victim.latest.Abort(Abort{Rank: -1, Reporter: victim.latest.Self})
	victim.poke()
	return costs(slack, nil)
}

// injectReset breaks a connection. A new one works at once, or after a short time.
func (s *simulation) injectReset(victim *simProcess) *expectation {
	other := s.randomMember()
	if other == victim || s.broken != nil {
		return nil
	}
	s.reset = reset{from: victim, to: other, record: s.latest().ID}
	s.breakLinks(func(a, b *simProcess) bool { return a == victim && b == other })
	s.rejecting = false
	s.after(s.upTo(simTimeout/2), func() { s.broken = nil })
	return costs(simTimeout, nil)
}

func (s *simulation) injectShortPause(victim *simProcess) *expectation {
	if s.overlapping { // several pauses add up
		victim.suspect = true
	}
	s.pause(victim, s.upTo(simTimeout*2/3))
	return &expectation{lasts: simTimeout}
}

// injectBreakpoint has a debugger hold a rank for longer than its lease lasts, as with etcd. Only ranks on its host
// can see that.
func (s *simulation) injectBreakpoint(victim *simProcess) *expectation {
	if s.overlapping || len(s.liveOn(victim.host)) < len(s.live()) {
		return nil
	}
	others := slices.DeleteFunc(slices.Clone(s.latest().members), func(p *simProcess) bool { return p == victim })
	s.expectWarnings(simTimeout, others...)

	d := simTimeout + s.upTo(4*simTimeout)
	victim.held = true
	s.pause(victim, d)
	s.after(d, func() { victim.held = false })
	if s.chance(2) {
		return &expectation{lasts: d + 2*simTimeout}
	}

	s.injectError(others[0]) // so that all wait for the rank in Shrink
	return costs(d+slack, nil)
}

// injectFaultWithoutStore checks that pings take the place of the leases, on every member.
func (s *simulation) injectFaultWithoutStore(victim *simProcess) *expectation {
	if s.embedded || !s.beacons || s.overlapping {
		return nil
	}
	members := s.latest().members
	s.store.down = true
	s.runFor(2 * simTimeout)

	want := Gone
	within := time.Duration(len(members)/ranksPerTurn)*simStep + slack
	if s.chance(2) {
		s.kill(victim)
	} else {
		s.injectFreeze(victim)
		want = Silent
		within += simTimeout
	}

	unaware := slices.Clone(members)
	s.runUntil(within, func() bool {
		unaware = slices.DeleteFunc(unaware, func(p *simProcess) bool {
			state := p.latest.State()
			return p == victim || state.Peer(slices.Index(members, victim)) == want
		})
		return len(unaware) == 0
	})
	s.check(len(unaware) == 0, "%v have not found %v in state %d", unaware, victim, want)

	s.store.down = false
	recovery := costs(withinLease+simTimeout, []*simProcess{victim})
	recovery.confusesSpares = true
	return recovery
}

// injectRequests checks that a signal reaches a slow rank with or without beacons, and a failure with them.
func (s *simulation) injectRequests(victim *simProcess) *expectation {
	sender := s.randomMember()
	if s.overlapping || sender == victim {
		return nil
	}
	from, to := sender.using, victim.using
	s.pause(victim, s.upTo(simTimeout/2))
	sender.start(func() {
		s.check(from.Signal(background, to.Self, true) == nil, "a signal has failed")
		_ = from.Relay(background, to.Self, Relayed{})
	})

	s.runFor(simTimeout)
	state := to.State()
	s.check(slices.Contains(state.Signals, Signal{Rank: from.Self, Closing: true}), "a signal was lost")
	s.check(state.Relayed != nil || !s.beacons, "a relayed failure was lost")
	return &expectation{lasts: simStep}
}

func (s *simulation) injectSuspension(*simProcess) *expectation {
	if s.embedded { // the model does not suspend the store
		return nil
	}
	d := s.upTo(3 * simTimeout)
	stagger := simTimeout / 10
	if d > simTimeout { // the first to resume then gives the others another timeout
		stagger = simTimeout * 3 / 4
	}
	for _, p := range s.live() {
		p.suspect = p.suspect || s.overlapping
		s.pause(p, d+s.upTo(stagger))
	}
	return &expectation{lasts: d + 2*simTimeout}
}

func (s *simulation) cutFromStore(p *simProcess) {
	p.client.cut = true
	s.onHeal(func() { p.client.cut = false })
}

func (s *simulation) injectStoreCut(victim *simProcess) *expectation {
	if s.embedded {
		return nil
	}
	s.cutFromStore(victim)
	if !s.beacons {
		victim.suspect = true
		return costs(withinLease, []*simProcess{victim})
	}
	victim.suspect = victim.suspect || s.overlapping
	return &expectation{lasts: 4 * simTimeout}
}

// injectKillDuringStoreCut forces a membership change on a group with a suspect, which may return in time.
func (s *simulation) injectKillDuringStoreCut(victim *simProcess) *expectation {
	cut := s.randomMember()
	if s.embedded || !s.beacons || cut == victim || s.overlapping {
		return nil
	}
	s.cutFromStore(cut)
	s.runFor(simTimeout * 5 / 4)
	s.kill(victim)

	if s.chance(2) {
		s.after(simTimeout/4, func() { cut.client.cut = false })
		return costs(withinLease+simTimeout/2, []*simProcess{victim})
	}
	cut.suspect = true
	return costs(withinLease+simTimeout/2, []*simProcess{victim, cut})
}

// injectFreezeDuringStoreCut checks that the probes take the place of a lease.
func (s *simulation) injectFreezeDuringStoreCut(victim *simProcess) *expectation {
	if s.embedded || !s.beacons || s.overlapping {
		return nil
	}
	before := s.latest()
	s.cutFromStore(victim)
	s.runFor(2 * simTimeout)

	// Neither a short pause nor a waiting rank may cost the group its suspect.
	s.pause(victim, simTimeout/2)
	stranger := s.startStranger()
	s.runFor(simTimeout)
	s.check(s.latest() == before && before.abort == nil, "a suspect that answers has disturbed the group")
	if stranger != nil {
		s.kill(stranger)
		s.store.revokeAll(stranger.client)
	}
	return s.injectFreeze(victim)
}

func (s *simulation) injectFlakyStore(victim *simProcess) *expectation {
	if s.embedded || s.store.flaky {
		return nil
	}
	d := s.upTo(simTimeout)
	s.store.flaky = true
	s.after(d, func() { s.store.flaky = false })
	s.kill(victim)
	return costs(d+maxRetryDelay+withinLease+simTimeout, []*simProcess{victim})
}

func (s *simulation) injectRevocation(victim *simProcess) *expectation {
	if !s.beacons {
		return nil
	}
	victim.suspect = victim.suspect || s.overlapping
	s.store.revokeAll(victim.client)
	return &expectation{lasts: 2 * simTimeout}
}

func (s *simulation) injectStoreRestart(*simProcess) *expectation {
	if s.embedded || s.store.down {
		return nil
	}
	d := s.upTo(3 * simTimeout)
	s.store.down = true
	s.after(d, func() { s.store.down = false })
	if d > simTimeout && !s.overlapping {
		s.expectWarnings(simTimeout, s.live()...)
	}
	return &expectation{lasts: d + 2*simTimeout}
}

func (s *simulation) injectFullStore(victim *simProcess) *expectation {
	if s.embedded || s.store.full {
		return nil
	}
	d := s.upTo(3 * simTimeout)
	s.store.full = true
	s.after(d, func() { s.store.full = false })
	s.kill(victim)
	return costs(d+maxRetryDelay+withinLease+simTimeout, []*simProcess{victim})
}

// expectWarnings requires each of processes to log a warning within d.
func (s *simulation) expectWarnings(d time.Duration, processes ...*simProcess) {
	for _, p := range processes {
		before := p.warnings
		s.after(d, func() { s.check(p.warnings > before, "%v has not warned", p) })
	}
}

func (s *simulation) injectMalformedRequest(*simProcess) *expectation {
	self := Member{ID: "stranger", Slot: s.size + s.spares, LaunchRank: s.size + s.spares, WorldSize: s.size + s.spares + 1}
	request := presence{self: self, ready: true}
	value := encode(&request)
	switch s.rand.IntN(3) {
	case 0:
		value = append(value, 0) // a trailing byte
	case 1:
		request.self.ID = "another" // not the ID in the key
		value = encode(&request)
	case 2:
		request.self.Slot = -1
		value = encode(&request)
	}

	key := rootLineage("", 0).key(presencePrefix + self.ID)
	_, _ = s.store.txn(nil, []rendezvous.Op{rendezvous.Put(key, value, 0)})
	s.onHeal(func() { _, _ = s.store.txn(nil, []rendezvous.Op{rendezvous.Delete(key)}) })
	return &expectation{lasts: simTimeout}
}

// startStranger starts an additional rank that must never get into a connected generation. It returns nil if
// that rank would be a spare.
func (s *simulation) startStranger() *simProcess {
	if s.spares > 0 {
		return nil
	}
	p := s.start(s.size+len(s.processes), s.strangers)
	p.unwanted = true
	p.suspect = true
	s.onHeal(func() { s.kill(p) })
	return p
}

func (s *simulation) injectDuplicate(victim *simProcess) *expectation {
	if s.overlapping || s.holdsStore(victim) {
		return nil
	}
	p := s.start(victim.rank, s.strangers)
	if s.auto { // one worker too many
		p.host = victim.host
		p.identity.Host = victim.host.name
	}
	p.unwanted = true
	s.onHeal(func() { s.kill(p) })
	return &expectation{lasts: 2 * simTimeout}
}

func (s *simulation) injectIncompatibleJoiner(*simProcess) *expectation {
	p := s.startStranger()
	if p == nil {
		return nil
	}
	p.settings = "version=2"
	if !s.overlapping {
		s.after(simTimeout/2, func() { s.check(errors.Is(p.result, ErrConfigMismatch), "%v got %v, want a mismatch", p, p.result) })
	}
	return &expectation{lasts: simTimeout}
}

func (s *simulation) injectUnreachableJoiner(victim *simProcess) *expectation {
	if s.broken != nil || s.overlapping || !s.beacons {
		return nil
	}
	p := s.startStranger()
	if p == nil {
		return nil
	}
	s.breakLinks(func(a, b *simProcess) bool { return a == p && b.host == victim.host })
	s.after(4*simTimeout, func() { s.check(p.result != nil, "%v is still waiting", p) })
	return &expectation{lasts: 5 * simTimeout}
}

// injectJoinersWithoutData starts more ranks than there are members. They pass their probes, and reach only
// each other afterward.
func (s *simulation) injectJoinersWithoutData(*simProcess) *expectation {
	if s.broken != nil || s.spares > 0 || s.size > 4 {
		return nil
	}
	for range s.size + 1 {
		s.startStranger()
	}
	s.breakLinks(func(a, b *simProcess) bool { return a.host == s.strangers && b.host != s.strangers })
	s.dataOnly = true
	return costs(simTimeout+time.Duration(s.size+1)*withinLinks, nil)
}

// injectHungAndHealthyJoiner checks that the members find out which of two new ranks keeps them waiting.
func (s *simulation) injectHungAndHealthyJoiner(*simProcess) *expectation {
	if s.spares > 0 || s.overlapping {
		return nil
	}
	healthy := s.startStranger()
	healthy.suspect = false
	s.startStranger().hang = hangAfterExchange
	s.runFor(3*simTimeout + 2*slack)
	s.check(s.isWorking() && healthy.using != nil, "%v has not joined", healthy)

	s.kill(healthy)
	return costs(withinLease, nil)
}

func (s *simulation) injectHungJoiner(*simProcess) *expectation {
	p := s.startStranger()
	if p == nil {
		return nil
	}

	hangs := []hang{hangInPrepare, hangBeforeExchange, hangAfterExchange, failInConnect, mismatchInConnect}
	p.hang = hangs[s.rand.IntN(len(hangs))]
	switch p.hang {
	case hangInPrepare:
		return &expectation{lasts: 2 * simTimeout}
	case hangBeforeExchange:
		return costs(simTimeout/2+simStep+slack, nil)
	case hangAfterExchange:
		return costs(2*simTimeout+simTimeout/2+simStep+slack, nil)
	default:
		if !s.overlapping {
			s.after(simStep+slack, func() { s.check(p.result != nil, "%v has not given up", p) })
		}
		return costs(simStep+slack, nil)
	}
}
