package observe

import (
	"cmp"
	"fmt"
	"time"
)

// An Account says how a process has spent its time. It covers the group that the process has joined and all
// groups derived from that group. Its totals are durations on the process's own clock, so accounts from
// different hosts can be compared without synchronized clocks.
//
// The calls themselves keep these totals. A goroutine that took samples would wake up idle processes. With
// GOMAXPROCS=1, it would also run only when the rank yields the CPU, so its samples would be biased.
type Account struct {
	// Start is the time at which Join returned. It distinguishes the accounts of a process that has called
	// Join more than once.
	Start Time `json:"start"`
	// Total covers the time since Start.
	Total Totals `json:"total"`
	// Recent covers the last one to two minutes, or longer if the process makes few calls that block. It is zero
	// early in a run, as long as it would cover the same time as Total.
	Recent Totals `json:"recent,omitzero"`
	// Traffic describes the process's groups in the order of their creation, including closed ones. It is
	// limited to the 32 groups that were most recently active, and to the 64 tallies of each group that have the
	// most bytes. placement.Measure turns it into a job description.
	Traffic []Traffic `json:"traffic,omitempty"`
}

func (a *Account) validate() error {
	for i := range a.Traffic {
		if err := a.Traffic[i].validate(); err != nil {
			return err
		}
	}
	return cmp.Or(a.Total.validate(), a.Recent.validate())
}

// An Accountant keeps an [Account]. It is comparable and safe for concurrent use.
type Accountant interface {
	// Account returns the current totals, which include the calls that are still blocked. Its Total never
	// decreases.
	Account() *Account
}

// Totals divide a period into computing, transferring and waiting.
//
// A process counts as transferring or waiting only while one of its goroutines is blocked in a call. A
// started operation therefore costs nothing until the program calls Work.Wait. Two cases cannot be observed
// directly, so Ringo estimates them:
//
//   - The time from a call of Work.Done until the operation completes counts like Work.Wait, unless the
//     program seems to compute instead of blocking on the channel.
//   - One goroutine may stay blocked, as in a Recv for control messages, while another does the real work.
//     Once the other goroutine has computed for 5 ms between its own calls, the blocked call no longer
//     counts.
type Totals struct {
	// Computing is the time outside of Ringo, including sleeping and I/O, and the time for which a
	// collective has waited for the application's GPU work.
	Computing time.Duration `json:"computing"`
	// LongestGap is the longest time for which no call was blocked.
	LongestGap time.Duration `json:"longest_gap"`
	// Transferring is the time in calls, except for stalls. For collectives that end within microseconds, it
	// is estimated from a sample. A message that never blocks counts as computing.
	Transferring time.Duration `json:"transferring"`
	// Waits holds the time in stalls (see [Stall]) by process, the longest first.
	Waits []Waits `json:"waits,omitempty"`
}

// Waiting returns the sum of t.Waits.
func (t *Totals) Waiting() time.Duration {
	var sum time.Duration
	for _, w := range t.Waits {
		sum += w.Time
	}
	return sum
}

// Elapsed returns the length of the period.
func (t *Totals) Elapsed() time.Duration { return t.Computing + t.Transferring + t.Waiting() }

// OtherPeers stands for the processes that [Totals.Truncate] has omitted.
const OtherPeers = -2

// Waits is the time that a process has spent waiting for one other.
type Waits struct {
	// LaunchRank identifies the other process. It is AnyPeer if that is not known, or OtherPeers.
	LaunchRank int           `json:"launch_rank"`
	Time       time.Duration `json:"time"`
	// InMessages is the part of Time in sends, receives and probes, as opposed to collectives.
	InMessages time.Duration `json:"in_messages,omitempty"`
	// Count is the number of stalls, and Longest the length of the longest one.
	Count   int64         `json:"count"`
	Longest time.Duration `json:"longest"`
}

// Add adds the stalls of other to w.
func (w *Waits) Add(other Waits) {
	w.Time += other.Time
	w.InMessages += other.InMessages
	w.Count += other.Count
	w.Longest = max(w.Longest, other.Longest)
}

// Truncate keeps the n longest elements of t.Waits, and combines the others under OtherPeers.
func (t *Totals) Truncate(n int) {
	if len(t.Waits) <= n {
		return
	}

	others := Waits{LaunchRank: OtherPeers}
	for _, w := range t.Waits[n:] {
		others.Add(w)
	}
	t.Waits = append(t.Waits[:n], others)
}

// validate checks that the totals are not negative, and that their sum does not overflow.
func (t *Totals) validate() error {
	const maxElapsed = 100 * 365 * 24 * time.Hour

	durations := []time.Duration{t.Computing, t.Transferring}
	for _, w := range t.Waits {
		durations = append(durations, w.Time)
	}

	var sum time.Duration
	for _, d := range durations {
		if d < 0 || d > maxElapsed-sum {
			return fmt.Errorf("invalid duration %v in the account", d)
		}
		sum += d
	}
	return nil
}
