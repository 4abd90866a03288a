package combination

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/diagnose"
	"github.com/ringo-ccl/ringo/internal/sys/sleep"
	"github.com/ringo-ccl/ringo/observe"
)

// An auditor checks successive readings of the account of a process, which may come from different groups.
type auditor struct {
	latest *observe.Account // nil before the first reading
	// peers holds the launch ranks for which the process may have waited since then.
	peers []int
}

// allowPeers lets the process wait for the other members of the given groups, which may be nil, and no others.
func (a *auditor) allowPeers(groups ...*allreduce.Group) {
	a.peers = []int{observe.AnyPeer}
	for _, g := range groups {
		if g == nil {
			continue
		}
		for _, m := range g.Members() {
			if m.Rank != g.Rank() {
				a.peers = append(a.peers, m.LaunchRank)
			}
		}
	}
}

// check reads the account from the flight recorder of g.
func (a *auditor) check(g *allreduce.Group) error {
	before := observe.Now()
	account := g.FlightRecord().Account
	after := observe.Now()

	previous := a.latest
	if previous == nil {
		previous = &observe.Account{Start: account.Start}
	}
	a.latest = account

	var err error
	switch elapsed := account.Total.Elapsed(); {
	case account.Start != previous.Start:
		err = errors.New("it has started again")
	case elapsed < before.Sub(account.Start) || elapsed > after.Sub(account.Start):
		err = fmt.Errorf("its parts add up to %v, want %v to %v", elapsed, before.Sub(account.Start), after.Sub(account.Start))
	default:
		err = a.checkGrowth(&previous.Total, &account.Total)
	}
	if err != nil {
		return fmt.Errorf("account: %w\nprevious: %+v\ncurrent:  %+v", err, previous, account)
	}
	return nil
}

func (a *auditor) checkGrowth(old, now *observe.Totals) error {
	if now.Computing < old.Computing || now.Transferring < old.Transferring || now.LongestGap < old.LongestGap {
		return errors.New("a total has decreased")
	}
	for _, w := range old.Waits {
		if later := waitsFor(now, w.LaunchRank); later.Time < w.Time || later.InMessages < w.InMessages || later.Count < w.Count {
			return fmt.Errorf("the waits for launch rank %d have decreased", w.LaunchRank)
		}
	}

	for _, w := range now.Waits {
		// Count may be 0. A stall that a reading has interrupted counts for the peer that it had at that time.
		if w.Time <= 0 || w.InMessages > w.Time {
			return fmt.Errorf("the waits for launch rank %d are inconsistent", w.LaunchRank)
		}
		if w != waitsFor(old, w.LaunchRank) && !slices.Contains(a.peers, w.LaunchRank) {
			return fmt.Errorf("it has waited for launch rank %d, want one of %v", w.LaunchRank, a.peers)
		}
	}
	return nil
}

// checkTraffic checks that the latest reading, of a closed group, has counted the requests of all rounds, whichever
// data path they took. Forming and ending the group may add to them.
func (a *auditor) checkTraffic(s *script) error {
	missing := map[string]int64{} // calls by name
	for _, c := range slices.Concat(s.buffered, slices.Concat(s.stages...)) {
		switch request := c.request; {
		case request == nil:
		case request.RecvCounts != nil:
			missing[observe.AllToAllV] += rounds
		case request.Collective != 0:
			missing[request.Collective.String()] += rounds
		default: // a barrier, or at least one message
			missing[""] += rounds
		}
	}

	for _, traffic := range a.latest.Traffic {
		for _, tally := range traffic.Tallies {
			name := tally.Name
			if name == observe.Barrier || name == observe.Send || name == observe.Recv {
				name = ""
			}
			missing[name] -= tally.Calls
		}
	}

	for name, calls := range missing {
		if calls > 0 {
			return fmt.Errorf("the account lacks %d calls of %s: %+v", calls, cmp.Or(name, "send, recv or barrier"), a.latest.Traffic)
		}
	}
	return nil
}

// waitsFor returns the element of t.Waits for a launch rank, or the zero value.
func waitsFor(t *observe.Totals, launchRank int) observe.Waits {
	for _, w := range t.Waits {
		if w.LaunchRank == launchRank {
			return w
		}
	}
	return observe.Waits{}
}

// queryStatus inspects the job like "ringo status", on behalf of the late rank before that starts. If any rank is
// blocked, the waits must lead here, so it repeats the query until it sees one of those for this rank grow.
func (r *rank) queryStatus(ctx context.Context) error {
	launch, _, err := launcher.FromEnv(os.Getenv)
	if err != nil {
		return err
	}
	self := launch.Rank
	launch.Rank = -1
	launch.Serve = false
	store, err := rdzv.Open(ctx, launch, nil)
	if err != nil {
		return err
	}
	defer store.Close()

	deadline := time.Now().Add(r.plan.StatusLimit)
	previous := time.Duration(math.MaxInt64)
	for {
		report, err := diagnose.Query(ctx, store, r.plan.StatusLimit)
		if err != nil {
			return err
		}
		if err := r.checkReport(report); err != nil {
			return fmt.Errorf("%w\n%v", err, report)
		}

		waited, anyBlocked := r.waitsIn(report, self)
		if !anyBlocked || waited > previous {
			return nil
		}
		previous = waited

		if time.Now().After(deadline) {
			return fmt.Errorf("ranks are blocked, but no account shows that they wait for launch rank %d\n%v", self, report)
		}
		sleep.For(ctx, time.Millisecond)
	}
}

// waitsIn returns the time that the ranks of r.g have waited for a launch rank or for any, and whether one is blocked.
func (r *rank) waitsIn(report *diagnose.Report, launchRank int) (waited time.Duration, anyBlocked bool) {
	id := r.g.FlightRecord().Group.ID
	for _, record := range report.Records {
		if record.Group.ID != id {
			continue
		}

		total := &record.Account.Total
		waited += waitsFor(total, launchRank).Time + waitsFor(total, observe.AnyPeer).Time
		anyBlocked = anyBlocked || len(record.Blocking()) > 0
	}
	return waited, anyBlocked
}

// checkReport returns an error unless report describes all members of r.g, and finds no fault but slowness.
func (r *rank) checkReport(report *diagnose.Report) error {
	for _, m := range r.g.Members() {
		i := slices.IndexFunc(report.Processes, func(p *diagnose.Process) bool { return p.LaunchRank == m.LaunchRank })
		if i < 0 || report.Processes[i].Host != m.Host || report.Processes[i].Time == nil {
			return fmt.Errorf("no account of launch rank %d on %s", m.LaunchRank, m.Host)
		}

		s := report.Processes[i].Time
		if min(s.Computing, s.Transferring, s.Waiting) < 0 || math.Abs(s.Computing+s.Transferring+s.Waiting-1) > 1e-9 {
			return fmt.Errorf("launch rank %d has the shares %+v", m.LaunchRank, *s)
		}
	}

	// A busy machine can cause all of these.
	slowness := []diagnose.Cause{diagnose.MissingCall, diagnose.Straggler, diagnose.Imbalance, diagnose.SharedCPU, diagnose.SlowLink}
	for _, f := range report.Findings {
		if !slices.Contains(slowness, f.Cause) {
			return fmt.Errorf("false finding of the kind %q", f.Cause)
		}
	}
	return nil
}
