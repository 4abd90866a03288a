package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/transport"
)

const (
	simTimeout     = time.Second // the peer timeout
	simJoinTimeout = 12 * simTimeout
	simStartDelay  = simTimeout / 2
	simStep        = simTimeout / 4 // the interval between the application's collectives
)

type simHost struct {
	name       string
	down       bool // reaches nothing, not even the store
	containers bool // each process has its own PID namespace
}

// A hang is the place at which a joining process gets stuck.
type hang int

const (
	noHang hang = iota
	hangInPrepare
	hangBeforeExchange
	hangAfterExchange
	failInConnect     // not a hang, but a local error
	mismatchInConnect // a difference that only the exchange shows
)

// A simProcess runs the recovery loop of an application on the real Join, Change, Agree and Leave. It models
// the data plane and the beacon.
type simProcess struct {
	*simSystem
	sim    *simulation
	client *simClient
	host   *simHost
	rank   int // at launch; only the launcher knows that of a worker

	// Faults.
	settings    string
	hang        hang
	diverged    bool          // its first collective in each generation differs from that of the others
	redialDelay time.Duration // before it finds a restarted store
	stuck       bool          // runs, but makes no calls
	leaving     bool
	suspect     bool // has had a fault for which it may be evicted
	unwanted    bool // is not restarted

	prepared  bool
	rejoined  bool
	left      bool // has called Close
	joined    bool
	beacons   map[string]Handler // those that are open, by address
	unclosed  *Node              // of an earlier Join
	latest    *Generation        // of the root lineage
	using     *Generation        // nil while it is joining or changing
	subgroups [2]*Generation     // likewise: a subgroup, and one of that
	splits    int                // the number of those that it has not left
	abandoned []uint64           // the records of the subgroups that it has given up during overlapping faults
	warnings  int
	result    error
}

// run is the main function.
func (p *simProcess) run() {
	s := p.sim
	isServer := s.embedded && p.rank == 0
	cfg := &Config{
		Store:       &rdzv.Handle{Store: p.client, Embedded: s.embedded, IsServer: isServer},
		Launch:      launcher.Launch{Rank: p.rank, WorldSize: max(s.size+s.spares, p.rank+1)},
		Spares:      s.spares,
		Terms:       Terms{Settings: p.settings, MinSize: s.minSize},
		PeerTimeout: simTimeout,
		Log:         slog.New(warningCounter{slog.DiscardHandler, &p.warnings}),
	}
	if s.isWorker(p) {
		cfg.Launch.Rank = launcher.AutoRank
		cfg.Auto = AutoConfig{StartSize: s.startSize, StartDelay: simStartDelay, PerProcess: true}
	}
	if s.beacons {
		p.beacons = map[string]Handler{}
		cfg.OpenBeacon = func(_ context.Context, _ *rdzv.Handle, handle Handler) Beacon {
			b := simBeacon{simProcess: p, addr: fmt.Sprint("beacon ", p.members)}
			p.beacons[b.addr] = handle
			return b
		}
	}
	limit := func(ctx context.Context) (context.Context, context.CancelFunc) {
		return p.withTimeout(ctx, simJoinTimeout)
	}

	process := newProcess(p)
	for again := true; again; again = p.joinsAgain() {
		n, err := process.join(context.Background(), cfg, limit, p)
		p.closeEarlier()
		if err == nil {
			err = p.runJob(n)
		}
		p.result = err
	}
	p.closeEarlier()
	s.after(0, func() { s.exit(p) })
}

func (p *simProcess) closeEarlier() {
	if p.unclosed != nil {
		_ = p.unclosed.Close()
		p.unclosed = nil
	}
}

// joinsAgain reports whether a process that has been a member calls Join once more, instead of exiting.
func (p *simProcess) joinsAgain() bool {
	s := p.sim
	if !p.joined || p.unwanted || s.embedded || s.givingUp || s.joinsOnce {
		return false
	}
	if s.finishing && !s.twoPhases {
		return false
	}

	if !s.finishing {
		if p.chance(2) {
			return false
		}
		for !s.restarting { // the round measures what happens without it
			sleep(background, p, simStep)
		}
	}
	s.logf("%v joins again after %v", p, p.result)
	s.exited(p)
	p.rejoined = true
	p.joined = false
	p.left = false
	p.leaving = false
	p.prepared = false
	return !p.unwanted && !s.givingUp
}

// runJob works in the group of n and, alongside, in a subgroup.
func (p *simProcess) runJob(n *Node) error {
	subgroup := taskGroup{sys: p}
	ctx, cancel := context.WithCancel(context.Background())
	if gen := n.latest; p.sim.subgroups && gen.First {
		color := gen.Self % 2
		child := n.Child(fmt.Sprintf("%x.%d", gen.ID, color), gen.Self/2, (len(gen.Members)+1-color)/2)
		subgroup.start(func() { p.runSubgroup(ctx, child, &p.subgroups[0]) })

		// The group in between may be gone by the time that an eviction has to get past it.
		if p.sim.nested {
			grandchild := child.Child(fmt.Sprintf("%x.%d.0", gen.ID, color), gen.Self/2, child.m.self.WorldSize)
			subgroup.start(func() { p.runSubgroup(ctx, grandchild, &p.subgroups[1]) })
		}
	}

	err := p.work(context.Background(), n, &p.using)
	p.left = true
	if n.m.evicted() && p.chance(2) { // it may join again first
		p.unclosed = n
	} else {
		_ = n.Close()
	}
	if errors.Is(err, ErrEvicted) {
		// A program may go on with its other groups, which must not keep it either.
		sleep(ctx, p, 4*simTimeout*time.Duration(p.rand.IntN(2)))
	}
	cancel()
	subgroup.wait()
	return err
}

func (p *simProcess) runSubgroup(ctx context.Context, n *Node, using **Generation) {
	defer n.Close()
	limited, cancel := p.withTimeout(ctx, simJoinTimeout)
	defer cancel()

	gen, err := n.Next(limited, nil)
	if err != nil || p.Connect(limited, gen) != nil {
		return
	}
	n.Use(gen)
	if isInBetween := p.sim.nested && using == &p.subgroups[0]; !isInBetween {
		p.splits++
		err := p.work(ctx, n, using) // the checks are in the store
		if p.sim.overlapping {       // its departure may never reach the store
			p.abandoned = append(p.abandoned, n.latest.ID)
		}
		p.splits--
		if errors.Is(err, ErrEvicted) { // the others must not depend on a prompt Close
			p.wait(ctx, nil, time.Time{})
		}
	}
}

// work runs collectives and recovers from failures until the job ends. It keeps *using up to date.
func (p *simProcess) work(ctx context.Context, n *Node, using **Generation) error {
	for {
		gen := n.latest
		p.sim.received(p, gen)
		*using = gen
		vote := p.train(ctx, gen)
		*using = nil
		if vote == nil {
			p.sim.groups[gen.ID].closed += oneIf(gen.State().Abort == nil)
			return nil
		}

		if gen.State().Abort != nil && len(vote.Exclude) == 0 && p.chance(3) { // some call Agree while others call Shrink
			if err := p.agreeRepeatedly(ctx, gen); errors.Is(err, ErrEvicted) && p.chance(2) { // others try Shrink all the same
				return err
			}
		}
		vote.History = p.historyIn(gen)
		if err := p.change(ctx, n, *vote); err != nil {
			return err
		}
	}
}

// historyIn returns the collectives of p in gen, of which it has begun up to two more than its peers. The history
// describes only the latest three.
func (p *simProcess) historyIn(gen *Generation) History {
	const described = 3
	begun := 1 + gen.ID%8 + uint64(p.rand.IntN(described))
	h := History{LaunchRank: gen.Members[gen.Self].LaunchRank, Begun: begun, Latest: begun}
	for seq := begun; seq > 0 && len(h.Calls) < described; seq-- {
		h.Calls = append(h.Calls, fmt.Sprint(seq, p.diverged && seq == 1))
		h.Digests = append(h.Digests, gen.ID+seq+uint64(oneIf(p.diverged)))
	}
	return h
}

// train returns when gen needs a successor, or nil when the process leaves it.
func (p *simProcess) train(ctx context.Context, gen *Generation) *Vote {
	s := p.sim
	var checkAt time.Duration
	for ctx.Err() == nil {
		for p.stuck {
			sleep(context.Background(), p, simStep)
		}

		// Every collective takes long enough for the watchdog to notice it.
		if s.elapsed >= checkAt {
			gen.Check(AnyRank)
			checkAt = s.elapsed + simStep
		}
		state := gen.State()
		group := s.groups[gen.ID]
		s.checkFindings(p, group, &state)

		// As in Grow, rank 0 decides for all.
		decides := gen.Self == 0 && !gen.IsSubgroup()
		if decides && group.decision == undecided && state.Abort == nil {
			mayFinish := !s.twoPhases || group == s.lastOfPhase
			if s.finishing && mayFinish {
				group.decision = finish
			} else if state.Joining && state.StoreErr == nil {
				group.decision = grow
			}
		}

		switch {
		case group.decision == finish && !gen.IsSubgroup():
			return nil
		case s.givingUp && state.Abort != nil:
			return nil
		case p.leaving:
			if p.diverged {
				_, _ = gen.Post(ctx, FirstToClose, Notice{}, new(p.historyIn(gen)).Text()) // runMismatch checks the effect
			}
			if p.chance(2) {
				gen.AnnounceClosing(0)
				sleep(ctx, p, p.upTo(2*simStep))
			}
			return nil
		case gen.IsSubgroup() && s.elapsed < s.unrestUntil:
			return &Vote{}
		case state.Abort != nil && state.Abort.Detail == stuckDetail && (state.Abort.Reporter == gen.Self || p.chance(2)):
			return &Vote{Exclude: []int{state.Abort.Rank}}
		case state.Abort != nil || state.Replaced || state.Evicted || (state.Lost != nil && s.store.down):
			return &Vote{}
		case group.decision == grow:
			return &Vote{Grow: true}
		case !s.finishing:
			if a := p.findFailure(gen, &state); a != nil {
				gen.Abort(*a)
			}
		}
		p.wait(ctx, state.Changed, p.now().Add(simStep))
	}
	return nil
}

// stuckDetail marks the abort after an operation timeout.
const stuckDetail = "timeout"

// findFailure returns the error with which a collective of gen fails now, or nil. A frozen peer causes none.
func (p *simProcess) findFailure(gen *Generation, state *State) *Abort {
	s := p.sim
	if len(state.Departures) > 0 {
		return &Abort{Rank: state.Departures[0].Rank, Reporter: gen.Self}
	}

	for rank, peer := range s.groups[gen.ID].members {
		switch {
		case peer == p:
		case s.isReset(p, peer, gen) || (s.isBroken(p, peer) && s.elapsed-s.brokenAt >= simTimeout):
			return &Abort{Kind: LinkFailure, Rank: rank, Reporter: gen.Self}
		case peer.stuck && s.elapsed-s.stuckAt >= simTimeout && !gen.IsSubgroup():
			return &Abort{Rank: rank, Reporter: gen.Self, Detail: stuckDetail}
		}
	}
	return nil
}

const maxAgreeRounds = 2

// agreeRepeatedly calls Agree for some of the rounds that remain.
func (p *simProcess) agreeRepeatedly(ctx context.Context, gen *Generation) error {
	for round := gen.node.m.agreed; round < maxAgreeRounds; round++ {
		if err := p.agree(ctx, gen, round); err != nil || p.chance(2) {
			return err
		}
	}
	return nil
}

func (p *simProcess) agree(ctx context.Context, gen *Generation, round int) error {
	ctx, cancel := p.withTimeout(ctx, simJoinTimeout)
	defer cancel()

	s := p.sim
	group := s.groups[gen.ID]
	bit := uint64(1) << (maxAgreeRounds*gen.Self + round)
	group.agreeInputs[round] |= bit

	// A call that has timed out is resumed with its original flags, whatever the next one passes.
	first, cancelFirst := context.WithCancel(ctx)
	if s.overlapping && p.chance(4) {
		cancelFirst()
	}
	flags, err := gen.Agree(first, ^bit)
	cancelFirst()
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		sleep(ctx, p, p.upTo(simTimeout/10))
		flags, err = gen.Agree(ctx, 0)
	}
	if err != nil {
		s.check(!errors.Is(err, ErrEvicted) || s.mayLose(p, group), "Agree evicted the healthy process %v", p)
		s.check(!errors.Is(err, context.DeadlineExceeded) || s.overlapping || s.store.lost, "Agree is stuck on %v", p)
		return err
	}

	cleared := ^flags
	s.check(group.agreed[round] == 0 || group.agreed[round] == cleared, "Agree returned both %x and %x", group.agreed[round], cleared)
	s.check(cleared&bit != 0, "Agree ignored the input of %v", p)
	s.check(cleared&^group.agreeInputs[round] == 0, "Agree cleared a bit that every input has")
	group.agreed[round] = cleared
	return nil
}

// change calls Change until it succeeds or fails for good.
func (p *simProcess) change(ctx context.Context, n *Node, vote Vote) error {
	s := p.sim

	// A short deadline is a fault too, and must cease at some point. In a large group, nearly every attempt
	// would otherwise have a member that gives up.
	longRepaired := s.repairedAt > 0 && s.elapsed > s.repairedAt+simJoinTimeout
	impatient := s.overlapping && !longRepaired && p.chance(8)
	for {
		timeout := simJoinTimeout
		if impatient {
			timeout = p.upTo(simTimeout >> p.rand.IntN(8))
		}
		timedOut, err := p.changeOnce(ctx, n, vote, timeout)
		if mismatch, ok := errors.AsType[*Mismatch](err); ok {
			_, err = p.changeOnce(ctx, n, vote, timeout)
			s.check(errors.Is(err, mismatch), "the second Change of %v has got past a mismatch: %v", p, err)
			return mismatch
		}
		if err == nil || ctx.Err() != nil || errors.Is(err, ErrEvicted) || p.client.store.lost {
			return err
		}

		if errors.Is(err, ErrTooFewRanks) && !errors.Is(err, ErrStoreLost) {
			s.check(timedOut && len(n.latest.Members) < s.minSize, "%v has too few ranks too early: %v", p, err)
			s.tooFew++
		}
		n.inUse.Abort(Abort{Rank: -1, Reporter: n.inUse.Self})
		if !timedOut { // only the embedded store can be given up
			s.check(s.embedded && errors.Is(err, ErrStoreLost), "Change failed on %v: %v", p, err)
			return err
		}
		s.check(impatient || s.overlapping || errors.Is(err, ErrTooFewRanks), "Change is stuck on %v: %v", p, err)
		if impatient && p.chance(4) { // the program gives up
			p.suspect = true
			return err
		}
		if impatient && n.latest == n.inUse && p.chance(2) {
			_ = p.agreeRepeatedly(ctx, n.inUse) // Change reports an eviction again
		}
		impatient = false
		vote.Grow = false
	}
}

// changeOnce calls Change with the given timeout. In place of Shrink with the full join timeout, it may act like Recover.
func (p *simProcess) changeOnce(ctx context.Context, n *Node, vote Vote, timeout time.Duration) (timedOut bool, err error) {
	if vote.Grow || timeout != simJoinTimeout || p.chance(2) {
		limited, cancel := p.withTimeout(ctx, timeout)
		defer cancel()
		err = n.Change(limited, vote, p, nil)
		return limited.Err() != nil, err
	}

	limit := func(ctx context.Context) (context.Context, context.CancelFunc) {
		limited, cancel := p.withTimeout(ctx, timeout)
		return limited, func() {
			timedOut = limited.Err() != nil // the latest limit decides
			cancel()
		}
	}
	err = n.Change(ctx, vote, p, &Patience{Limit: limit, Excludes: func(*Member) bool { return true }})
	return timedOut || errors.Is(err, context.DeadlineExceeded), err
}

// Prepare implements DataPlane.
func (p *simProcess) Prepare(ctx context.Context, _ *rdzv.Handle) error {
	if p.hang == hangInPrepare {
		p.wait(ctx, nil, time.Time{})
	}
	sleep(ctx, p, p.upTo(simTimeout/20))
	p.prepared = ctx.Err() == nil
	return ctxerr.Of(ctx)
}

// Connect implements DataPlane.
func (p *simProcess) Connect(ctx context.Context, gen *Generation) error {
	s := p.sim
	s.check(gen.Mismatch == nil, "generation %d connects after a mismatch", gen.Generation)
	s.check(len(gen.Members) >= gen.MinSize, "generation %d connects below the minimum size", gen.Generation)
	if !gen.IsSubgroup() {
		p.latest = gen
	}
	exchanged, err := p.connect(ctx, gen)
	if err == nil {
		return nil
	}

	gen.Abort(Abort{Rank: gen.Self, Reporter: gen.Self}) // has no effect after another abort
	switch {
	case !gen.First || gen.IsSubgroup():
		return err
	case exchanged: // the first collective reports the failure
		return nil
	default:
		return &InterruptedError{Cause: err}
	}
}

func (p *simProcess) connect(ctx context.Context, gen *Generation) (exchanged bool, err error) {
	s := p.sim
	group := s.groups[gen.ID]
	p.hangAt(hangBeforeExchange, gen)
	if p.hang == failInConnect {
		return false, errors.New("too many open files")
	}
	ids, err := gen.AllGather(ctx, gen.Members[gen.Self].ID)
	if err != nil {
		return false, err
	}
	isID := func(id string, m Member) bool { return id == m.ID }
	s.check(slices.EqualFunc(ids, gen.Members, isID), "wrong all-gather result")
	p.hangAt(hangAfterExchange, gen)
	if slices.ContainsFunc(group.members, func(q *simProcess) bool { return q.hang == mismatchInConnect }) {
		gen.Abort(Abort{Rank: -1, Reporter: gen.Self})
		return true, ErrConfigMismatch
	}

	if len(gen.SuspectLink) > 0 {
		s.onLocate()
		if _, err := gen.Locate(ctx, p.linkTest(gen)); err != nil {
			return true, err
		}
	}
	group.listening[gen.Self] = true
	if err := p.connectNeighbors(ctx, gen); err != nil || gen.First {
		return true, err
	}

	err = gen.Confirm(ctx)
	state := gen.State()
	interrupted := ctx.Err() != nil || state.Replaced || state.Lost != nil
	if err == nil || !interrupted {
		s.check(!group.decided || group.connected == (err == nil), "generation %d connected on some members only", gen.Generation)
		group.decided = true
		group.connected = err == nil
	}
	return true, err
}

// hangAt blocks forever if that is the fault of this process, which must be new.
func (p *simProcess) hangAt(place hang, gen *Generation) {
	if p.hang == place && gen.Members[gen.Self].New {
		p.wait(context.Background(), nil, time.Time{})
	}
}

func (p *simProcess) linkTest(gen *Generation) LinkTest {
	s := p.sim
	group := s.groups[gen.ID]
	pending := gen.PeersToTest()
	group.testing[gen.Self] = true
	return func(ctx context.Context) (LinkReport, error) {
		for pause := time.Millisecond; ctx.Err() == nil && len(pending) > 0; pause *= 4 {
			sleep(ctx, p, pause)
			pending = slices.DeleteFunc(pending, func(rank int) bool {
				peer := group.members[rank]
				return group.testing[rank] && !peer.paused && !peer.dead && !s.isBroken(p, peer)
			})
		}

		var report LinkReport
		for _, peer := range pending {
			report.Faults = append(report.Faults, LinkFault{Ends: [2]int{gen.Self, peer}, Networks: AllNetworks})
		}
		return report, nil
	}
}

// connectNeighbors waits for the two neighbors in the ring.
func (p *simProcess) connectNeighbors(ctx context.Context, gen *Generation) error {
	s := p.sim
	group := s.groups[gen.ID]
	start := s.elapsed
	size := len(gen.Members)
	for _, rank := range []int{(gen.Self + 1) % size, (gen.Self + size - 1) % size} {
		peer := group.members[rank]
		for pause := time.Millisecond; ; pause = min(4*pause, simStep) {
			state := gen.State()
			broken := s.isBroken(p, peer)
			if group.listening[rank] && !broken {
				break
			}

			switch {
			case ctx.Err() != nil:
				return ctxerr.Of(ctx)
			case state.Abort != nil || state.Replaced || state.Lost != nil:
				return ErrAborted
			case len(state.Departures) > 0:
				gen.Abort(Abort{Rank: state.Departures[0].Rank, Reporter: gen.Self})
			case (peer.dead && !broken) || (broken && s.elapsed-max(start, s.brokenAt) >= simTimeout):
				gen.Abort(Abort{Kind: LinkFailure, Rank: rank, Reporter: gen.Self})
			}
			p.wait(ctx, state.Changed, p.now().Add(pause))
		}
	}
	return nil
}

// A simBeacon implements Beacon.
type simBeacon struct {
	*simProcess
	addr string
}

func (b simBeacon) Addr() string { return b.addr }

func (b simBeacon) Close() error {
	delete(b.beacons, b.addr)
	return nil
}

func (simBeacon) Reaches(*Member) bool { return true }

func (b simBeacon) Call(ctx context.Context, m *Member, request []byte) ([]byte, error) {
	p := b.simProcess
	s := p.sim
	peer := s.processes[m.PID]
	sleep(ctx, p, p.upTo(2*time.Millisecond))
	for ctx.Err() == nil {
		switch broken := s.isBroken(p, peer) && !s.dataOnly; {
		case broken && s.rejecting:
			return nil, transport.ErrPeerClosed
		case broken:
		case peer.dead || peer.beacons[m.Beacon] == nil:
			return nil, transport.ErrPeerClosed
		case !peer.paused:
			peer.poke()
			return peer.beacons[m.Beacon](request), nil
		}
		sleep(ctx, p, simTimeout/16)
	}
	return nil, ctxerr.Of(ctx)
}

func (p *simProcess) String() string {
	return fmt.Sprintf("process %d (launch rank %d on %s)", p.identity.PID, p.rank, p.host.name)
}

// A warningCounter counts the warnings of a process and discards all messages.
type warningCounter struct {
	slog.Handler
	count *int
}

func (h warningCounter) Enabled(_ context.Context, level slog.Level) bool {
	if level >= slog.LevelWarn {
		*h.count++
	}
	return false
}
