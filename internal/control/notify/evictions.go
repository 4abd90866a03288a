package notify

import (
	"fmt"
	"time"
)

// Evictions tells "ringo run" which processes the job has excluded. A frozen or stuck process never exits, so the
// launcher must kill it before it can replace it. The reports use member IDs, because a launch rank does not tell
// an evicted process from its replacement, or from itself once it has called Join again.
//
// Like those of [Waits], these lines are written only if AcceptsWaits. NAME is the State.GroupName of the group:
//
//	applied "NAME" "ID"   Join asks for admission with this member ID
//	evicted "NAME" "ID"   a new generation has evicted that member, whether or not it can connect
//	rejoins BOOL          whether the process would answer its eviction with another Join, however much later
//	alive                 such a process is still preparing to do so; repeated every AliveInterval
//
// The fields describe the group that speaks for the job.
type Evictions struct {
	Self    string   // the latest member ID of this process, or ""
	Evicted []string // the member IDs of other processes
	Rejoins bool     // so the launcher must not kill this process, as long as Alive keeps growing
	Alive   int      // the number of alive lines
}

// AliveInterval is how often a process calls ReportAlive.
const AliveInterval = 2 * time.Second

const (
	appliedFormat = "applied %q %q\n"
	evictedFormat = "evicted %q %q\n"
	rejoinsFormat = "rejoins %t\n"
	aliveLine     = "alive\n"
)

// Apply sets Evictions.Self of the group with the given State.GroupName.
func Apply(path, groupName, id string) error {
	return appendLines(path, fmt.Appendf(nil, appliedFormat, groupName, id))
}

// Evict adds to Evictions.Evicted of the group with the given State.GroupName.
func Evict(path, groupName string, ids []string) error {
	var lines []byte
	for _, id := range ids {
		lines = fmt.Appendf(lines, evictedFormat, groupName, id)
	}
	return appendLines(path, lines)
}

// SetRejoins sets Evictions.Rejoins.
func SetRejoins(path string, rejoins bool) error {
	return appendLines(path, fmt.Appendf(nil, rejoinsFormat, rejoins))
}

// ReportAlive increments Evictions.Alive.
func ReportAlive(path string) error { return appendLines(path, []byte(aliveLine)) }

// An evictionLog collects the lines that Evictions describes.
type evictionLog struct {
	self    map[string]string   // by State.GroupName
	evicted map[string][]string // likewise
	rejoins bool
	alive   int
}

func newEvictionLog() *evictionLog {
	return &evictionLog{self: map[string]string{}, evicted: map[string][]string{}}
}

// apply updates l and reports true if line is one of its kind.
func (l *evictionLog) apply(line string) bool {
	var groupName, id string
	switch {
	case line == aliveLine:
		l.alive++
	case scan(line, appliedFormat, &groupName, &id):
		l.self[groupName] = id
	case scan(line, evictedFormat, &groupName, &id):
		l.evicted[groupName] = append(l.evicted[groupName], id)
	default:
		return scan(line, rejoinsFormat, &l.rejoins)
	}
	return true
}

func (l *evictionLog) of(groupName string) Evictions {
	return Evictions{Self: l.self[groupName], Evicted: l.evicted[groupName], Rejoins: l.rejoins, Alive: l.alive}
}
