package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
)

// diagnosisTimeout limits optional store calls after an operation has already failed or finished.
const diagnosisTimeout = time.Second

// diagnose adds to a timeout the ranks that this node was waiting for. It returns other errors unchanged.
// arrived reports whether a member has done its part of the operation that timed out.
func (n *Node) diagnose(ctx context.Context, err error, arrived func(*presence) bool) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if acceptErr := n.store.AcceptError(); acceptErr != nil {
		err = fmt.Errorf("%w: the store server in this process cannot accept connections: %w", err, acceptErr)
	}

	n.mu.Lock()
	retryErr := n.retryErr
	n.mu.Unlock()
	if retryErr != nil {
		// The other ranks may be unable to write too, so a missing key would not show that its rank is late.
		return fmt.Errorf("%w: the rendezvous store rejects requests: %w", err, retryErr)
	}

	// Only the coordinator watches the other participants' keys, so read them now.
	ctx, cancel := n.sys.withTimeout(context.WithoutCancel(ctx), diagnosisTimeout)
	defer cancel()
	v, readErr := n.read(ctx, n.lineage)
	if readErr != nil {
		return fmt.Errorf("%w (cannot list the missing ranks: %w)", err, readErr)
	}
	if len(v.unreadable) > 0 {
		err = fmt.Errorf("%w (%s)", err, describeUnreadable(len(v.unreadable)))
	}

	t := v.tally()
	self := &n.m.self
	if !t.abandoned() && !v.hasMember(self.ID) {
		return fmt.Errorf("%w: %w", err, t.whyNotAdmitted(self))
	}
	if dup := v.duplicateOf(self); dup != nil {
		return fmt.Errorf("%w: %w", err, dup)
	}
	if self.isWorker() && n.latest == nil && t.abandoned() {
		return n.diagnoseStart(v, err)
	}
	if gen := n.latest; gen != nil && (gen.ID != v.record.value.ID || t.abandoned()) {
		// The next generation has formed just after the timeout, or all leases have expired. The keys then say nothing
		// about the wait.
		return &rdzv.MissingError{WorldSize: len(gen.Members), Err: err}
	}
	if fresh, waiting := v.workers(); t.abandoned() && len(fresh)+len(waiting) > 0 {
		err = fmt.Errorf("%w (not counting %d without a rank; %s)", err, len(fresh)+len(waiting), adviceOnMixing)
	}
	size, missing := t.awaited(self.WorldSize, arrived)
	return &rdzv.MissingError{WorldSize: size, Missing: missing, Err: err}
}

func describeUnreadable(requests int) string {
	return fmt.Sprintf("ignoring %d unreadable join requests; check that all ranks run the same version", requests)
}

// CompareSettings returns the first of the "name=value" lines in reference that has another value in other.
// All ranks list their settings in the same order.
func CompareSettings(reference, other string) (name, want, got string, differ bool) {
	if reference == other {
		return "", "", "", false
	}

	otherLines := strings.Split(other, "\n")
	for i, line := range strings.Split(reference, "\n") {
		name, want, _ = strings.Cut(line, "=")
		if i >= len(otherLines) {
			return name, want, "no value", true
		}
		if _, got, _ = strings.Cut(otherLines[i], "="); got != want {
			return name, want, got, true
		}
	}
	return "", "", "", false
}

// A RefusedError is returned by Join if a running group has other settings than this rank.
type RefusedError struct{ Cause error }

func (e *RefusedError) Error() string { return e.Cause.Error() }
func (e *RefusedError) Unwrap() error { return e.Cause }

// settingsError describes how the settings of a joining rank differ from those of a group.
func settingsError(group, own string) error {
	if name, want, got, differ := CompareSettings(group, own); differ {
		return fmt.Errorf("%w: %s: the running group has %s, this rank has %s", ErrConfigMismatch, name, want, got)
	}
	return fmt.Errorf("%w: this rank has more settings than the running group; use the same version", ErrConfigMismatch)
}

// whyNotAdmitted explains why a running group does not include self.
func (t *tally) whyNotAdmitted(self *Member) error {
	members := t.record.value.Members
	rank, taken := findSlot(members, self.Slot)
	if taken && t.requests[rank] != nil && !slices.Contains(t.missing, rank) {
		return duplicate{first: members[rank], second: *self}.err()
	}
	return errors.New("the group is already running, and its ranks have neither called Grow nor closed it")
}

// awaited returns the members that have not arrived or, before the group forms, the empty slots.
func (t *tally) awaited(worldSize int, arrived func(*presence) bool) (size int, ranks []int) {
	if t.abandoned() {
		return worldSize, t.emptySlots(worldSize)
	}

	var leaseless []int
	excluded := t.excluded()
	for rank, p := range t.requests {
		switch {
		case p == nil || p.closing || excluded[rank]:
		case slices.Contains(t.missing, rank):
			leaseless = append(leaseless, rank)
		case !arrived(p) && !t.isAgreeing(p): // a member that is in Agree is itself waiting, for one of the others
			ranks = append(ranks, rank)
		}
	}

	// A rank without a lease is usually about to be evicted, and the caller needs to learn which live rank is stuck. If
	// there is none, the group is waiting for the ranks without a lease, whose stand-ins may still answer pings.
	if len(ranks) == 0 {
		ranks = leaseless
	}
	return len(t.requests), ranks
}

// emptySlots returns the slots below worldSize that have no join request.
func (v *view) emptySlots(worldSize int) []int {
	var empty []int
	candidates, _ := v.founders()
	for slot := range worldSize {
		if _, found := findSlot(candidates, slot); !found {
			empty = append(empty, slot)
		}
	}
	return empty
}

func (d duplicate) err() error {
	return &rdzv.DuplicateRankError{Rank: d.first.Slot, First: d.first.Label(), Second: d.second.Label()}
}

// duplicateOf returns an error if an earlier join request holds self's slot.
func (v *view) duplicateOf(self *Member) error {
	for _, d := range v.duplicates.value {
		if d.second.ID == self.ID {
			return d.err()
		}
	}
	return nil
}

// A progressReporter logs why Next is still waiting.
type progressReporter struct {
	n     *Node
	start time.Time
	next  time.Duration // when to log again
}

// report logs at doubling intervals. It returns an error if another process has asked for the same slot
// first, and still holds it after the TTL of a lease. Until then, the other process may be a crashed
// predecessor of this one whose lease has yet to expire.
func (r *progressReporter) report() error {
	n := r.n
	waited := n.sys.now().Sub(r.start)

	n.mu.Lock()
	duplicate := n.m.public.duplicateOf(&n.m.self)
	lines := r.describe(waited.Round(time.Second))
	n.mu.Unlock()

	longestLease := n.ttl + n.ttl/5 // the TTL with a margin
	if waited > longestLease && duplicate != nil {
		return duplicate
	}

	// The logger may block, for example on a hung disk. If it did so under the lock, this process would keep its lease
	// and its role as the coordinator, but could not commit a record.
	if waited >= r.next {
		r.next = 2 * waited
		for _, line := range lines {
			n.family.log.Log(context.Background(), line.level, line.text, line.args...)
		}
	}
	return nil
}

// A logLine holds the arguments of slog.Logger.Log.
type logLine struct {
	level slog.Level
	text  string
	args  []any
}

// describe says what the node is waiting for, if it knows. The caller holds the node's lock.
func (r *progressReporter) describe(waited time.Duration) (lines []logLine) {
	m := &r.n.m
	add := func(level slog.Level, text string, args ...any) { lines = append(lines, logLine{level, text, args}) }

	if !m.joined() && m.public.running() {
		switch members := len(m.public.record.value.Members); {
		case m.self.Standby: // waiting is the purpose of a spare
		case m.self.isWorker() && members >= m.self.WorldSize:
			add(slog.LevelInfo, "the group is already running with RINGO_WORLD_SIZE ranks; waiting until one of them is gone",
				"ranks", members, "for", waited)
		default:
			add(slog.LevelInfo, "the group is already running; waiting until its ranks call Grow or close it",
				launcher.RankAttr(m.self.Slot), "for", waited)
		}
		return lines
	}

	// To avoid a warning from every rank, only the duplicate itself and the coordinator log it.
	concerns := func(d duplicate) bool { return m.all.loaded || d.second.ID == m.self.ID }
	if i := slices.IndexFunc(m.public.duplicates.value, concerns); i >= 0 {
		add(slog.LevelWarn, m.public.duplicates.value[i].err().Error()+"; waiting in case the first has crashed")
	}

	if !m.all.loaded {
		return lines // only the coordinator knows who is missing
	}
	if unreadable := len(m.all.unreadable); unreadable > 0 {
		add(slog.LevelWarn, describeUnreadable(unreadable))
	}

	t := m.all.tally()
	size, missing := t.awaited(m.self.WorldSize, hasVoted)
	switch {
	case m.self.isWorker() && r.n.sys.now().Before(r.n.family.earliestStart(t.view)):
		add(slog.LevelInfo, "the rendezvous store has just started; waiting in case the job is already running", "for", waited)
	case t.abandoned() && m.self.isWorker():
		add(slog.LevelInfo, "waiting for workers: "+t.describeArrivals(&m.self, r.n.family.auto.StartSize), "for", waited)
	case len(missing) == 0:
	case t.abandoned():
		add(slog.LevelInfo, "waiting for ranks: "+rdzv.FormatMissing(size, missing), "for", waited)
	case m.joined():
		add(slog.LevelWarn, "waiting for ranks to call Recover, Shrink or Grow, or for their leases to expire",
			"ranks", t.record.value.launchRanks(missing), "for", waited)
	}
	return lines
}

// diagnoseStart returns the error of a worker whose wait for a new run has timed out with err. v has all keys.
func (n *Node) diagnoseStart(v *view, err error) error {
	arrivals := v.describeArrivals(&n.m.self, n.family.auto.StartSize)
	if v.isTooLate(n.family) {
		needed := v.record.value.maxStragglers(n.m.self.WorldSize) + n.family.spares + 1
		return fmt.Errorf("%w: %s; a new run needs %d new workers, or a new job ID (RINGO_JOB)", ErrFinished, arrivals, needed)
	}
	if missing := len(v.tally().missing); missing > 0 && n.family.auto.suffices(v.lineup(n.family)) {
		return fmt.Errorf("%s, but %d members of the previous run have lost the store and may still be running; "+
			"stop them, or use a new job ID (RINGO_JOB): %w", arrivals, missing, err)
	}
	return fmt.Errorf("%s: %w", arrivals, err)
}

// adviceOnMixing is for processes with and without ranks, which cannot start a run together.
const adviceOnMixing = "set RINGO_RANK=auto on all workers or on none"

// describeArrivals says how far a run of workers is from starting. self is one of them.
func (v *view) describeArrivals(self *Member, startSize int) string {
	fresh, waiting := v.workers()
	arrived := len(fresh) + len(waiting)

	text := fmt.Sprintf("%d of %d workers have arrived", arrived, self.WorldSize)
	if startSize > 0 {
		text += fmt.Sprintf(", and MinSize (RINGO_MIN_SIZE) is %d", startSize)
	}
	if numbered := len(v.candidates()) - arrived; numbered > 0 {
		text += fmt.Sprintf(" (not counting %d with a rank; %s)", numbered, adviceOnMixing)
	}
	return text
}
