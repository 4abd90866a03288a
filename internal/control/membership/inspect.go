package membership

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// An inspector is a process outside the job, such as "ringo status". It obtains a lease, and writes two keys
// in each lineage: a request of its own, and the notice of the topic Inspection, which wakes the members. The
// notices of two inspectors overwrite each other, so a member that sees a notice lists all requests and
// answers the new ones. It attaches each reply to the lease of the inspector, so that the reply disappears
// when the inspector is done.
//
// The value of a request is the ID of the inspector's lease. If a list of ranks follows the ID, only those
// ranks answer, and they answer in detail.

// inspectorTTL bounds how long the keys of an inspector that has crashed remain.
const inspectorTTL = 10 * time.Second

func requestPrefix(l lineage) string { return "inspectors/" + string(l) + "/" }

func inspectionPrefix(lease rendezvous.LeaseID) string { return fmt.Sprintf("inspect/%d/", lease) }

func inspectionKey(lease rendezvous.LeaseID, record uint64, rank int) string {
	return fmt.Sprintf("%s%x/%d", inspectionPrefix(lease), record, rank)
}

// A Replier returns the answer to [Inspect] or, if detailed is set, to [InspectInDetail].
type Replier func(ctx context.Context, detailed bool) []byte

// ServeInspections answers inspectors with the results of reply, until ctx is done.
func (g *Generation) ServeInspections(ctx context.Context, reply Replier) {
	var seen Notice
	var answered map[string]bool
	for s := range g.States(ctx) {
		notice := s.Notices[Inspection]
		posted := notice.Text != "" // a notice disappears with its inspector's lease
		if posted && notice != seen {
			seen = notice
			answered = g.answerInspections(ctx, answered, reply)
		}
	}
}

// answerInspections answers the requests that are not in old, and returns all current ones. It ignores
// errors, because the inspector reports a missing reply.
func (g *Generation) answerInspections(ctx context.Context, old map[string]bool, reply Replier) map[string]bool {
	requests, _, _ := g.node.store.List(ctx, requestPrefix(g.node.lineage))
	ordinary := sync.OnceValue(func() []byte { return reply(ctx, false) })
	detailed := sync.OnceValue(func() []byte { return reply(ctx, true) })

	current := map[string]bool{}
	for _, kv := range requests {
		current[kv.Key] = true
		if old[kv.Key] {
			continue
		}

		// A request is "LEASE" or "LEASE RANK...".
		idText, ranks, isDetailed := strings.Cut(string(kv.Value), " ")
		id, err := strconv.ParseInt(idText, 10, 64)
		isAddressed := !isDetailed || slices.Contains(strings.Fields(ranks), strconv.Itoa(g.Self))
		if err != nil || !isAddressed {
			continue
		}

		sharedReply := ordinary
		if isDetailed {
			sharedReply = detailed
		}
		lease := rendezvous.LeaseID(id)
		put := rendezvous.Put(inspectionKey(lease, g.ID, g.Self), sharedReply(), lease)
		_, _ = g.node.store.Txn(ctx, nil, put)
	}
	return current
}

// IsSubgroup reports whether g descends from [Node.Child].
func (g *Generation) IsSubgroup() bool { return g.node.lineage.isChild() }

// HasDuplicateName reports whether g derives from a call of Join during which another group with its name was open.
func (g *Generation) HasDuplicateName() bool { return !g.node.lineage.isFirstOfName() }

// A Lineage is the state of a group as seen from outside.
type Lineage struct {
	Name string // truncated to 32 bytes
	// Record is zero until all ranks have joined. Joining holds the participants that are not in it.
	Record
	Joining []Member
	// By rank.
	Left, Failed []bool
	Replies      [][]byte // nil if there was none
	// Replaced reports that replies may be missing because the next generation has started.
	Replaced bool

	lineage lineage
}

// Inspect returns the live lineages of a job, with the replies that arrive within timeout. It omits a
// lineage that ends meanwhile. For one that starts a new generation, Replaced is set.
func Inspect(ctx context.Context, store rendezvous.Store, timeout time.Duration) ([]*Lineage, error) {
	lineages, err := listLineages(ctx, store)
	if err != nil {
		return nil, err
	}
	lease, err := store.Grant(ctx, inspectorTTL)
	if err != nil {
		return nil, err
	}
	defer store.Revoke(ctx, lease.ID)

	for _, l := range lineages {
		if err := requestReplies(ctx, store, l, lease.ID, ""); err != nil {
			return nil, err
		}
	}
	awaited := awaitedReplies(lineages, lease.ID)
	if err := collectReplies(ctx, store, inspectionPrefix(lease.ID), awaited, timeout); err != nil {
		return lineages, err
	}
	if len(awaited) > 0 {
		return refresh(ctx, store, lineages)
	}
	return lineages, nil
}

// A Target is a member of a result of [Inspect].
type Target struct {
	Lineage *Lineage
	Rank    int
}

// InspectInDetail returns the detailed replies of targets, with nil for those that do not arrive within
// timeout. The other members do not reply.
func InspectInDetail(ctx context.Context, store rendezvous.Store, targets []Target, timeout time.Duration) ([][]byte, error) {
	lease, err := store.Grant(ctx, inspectorTTL)
	if err != nil {
		return nil, err
	}
	defer store.Revoke(ctx, lease.ID)

	replies := make([][]byte, len(targets))
	awaited := map[string]*[]byte{}
	ranks := map[*Lineage]string{}
	for i, t := range targets {
		awaited[inspectionKey(lease.ID, t.Lineage.ID, t.Rank)] = &replies[i]
		ranks[t.Lineage] += " " + strconv.Itoa(t.Rank)
	}

	for l, list := range ranks {
		if err := requestReplies(ctx, store, l, lease.ID, list); err != nil {
			return nil, err
		}
	}
	if err := collectReplies(ctx, store, inspectionPrefix(lease.ID), awaited, timeout); err != nil {
		return nil, err
	}
	return replies, nil
}

// requestReplies adds the request and the notice of the inspector with the given lease to l. ranks is
// empty, or has a space before each rank.
func requestReplies(ctx context.Context, store rendezvous.Store, l *Lineage, lease rendezvous.LeaseID, ranks string) error {
	id := fmt.Sprint(lease)
	request := rendezvous.Put(requestPrefix(l.lineage)+id, []byte(id+ranks), lease)
	notice := rendezvous.Put(l.lineage.key(topicKeys[Inspection]), []byte(id), lease)
	_, err := store.Txn(ctx, nil, request, notice)
	return err
}

// awaitedReplies maps the key of each live member's reply to its element of Lineage.Replies.
func awaitedReplies(lineages []*Lineage, lease rendezvous.LeaseID) map[string]*[]byte {
	awaited := map[string]*[]byte{}
	for _, l := range lineages {
		for rank := range l.Members {
			if !l.Left[rank] && !l.Failed[rank] {
				awaited[inspectionKey(lease, l.ID, rank)] = &l.Replies[rank]
			}
		}
	}
	return awaited
}

// refresh reads the lineages again, to explain the replies that are missing. It drops the lineages that have
// ended, marks those that have a new generation, and updates which members have left or failed.
func refresh(ctx context.Context, store rendezvous.Store, lineages []*Lineage) ([]*Lineage, error) {
	latest, err := listLineages(ctx, store)
	if err != nil {
		return nil, err
	}

	var live []*Lineage
	for _, l := range lineages {
		i := slices.IndexFunc(latest, func(now *Lineage) bool { return now.lineage == l.lineage })
		if i < 0 {
			continue // the lineage has ended
		}
		now := latest[i]
		l.Replaced = now.ID != l.ID
		if !l.Replaced { // otherwise the ranks differ
			l.Left = now.Left
			l.Failed = now.Failed
		}
		live = append(live, l)
	}
	return live, nil
}

// collectReplies stores the values of the awaited keys and removes them from the map. It is not an
// error if the timeout passes or ctx is done first.
func collectReplies(ctx context.Context, store rendezvous.Store, prefix string, awaited map[string]*[]byte, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for u, err := range store.Watch(ctx, prefix) {
		if err != nil && ctx.Err() == nil {
			return err
		}
		for _, kv := range u.Put {
			if reply := awaited[kv.Key]; reply != nil {
				*reply = kv.Value
				delete(awaited, kv.Key)
			}
		}
		if len(awaited) == 0 {
			break
		}
	}
	return nil
}

// listLineages returns the lineages in which some participant holds a lease.
func listLineages(ctx context.Context, store rendezvous.Store) ([]*Lineage, error) {
	kvs, _, err := store.List(ctx, allKeys)
	if err != nil {
		return nil, err
	}

	keys := newMirror(kvs)
	var lineages []*Lineage
	for _, l := range keys.lineages() {
		v, err := keys.view(l)
		if err != nil {
			return nil, err
		}
		if len(v.present) > 0 {
			lineages = append(lineages, newLineage(l, v))
		}
	}

	// Groups come before subgroups.
	slices.SortStableFunc(lineages, func(a, b *Lineage) int { return oneIf(a.lineage.isChild()) - oneIf(b.lineage.isChild()) })
	return lineages, nil
}

// newLineage describes the lineage in v. It removes the members from v.present.
func newLineage(name lineage, v *view) *Lineage {
	l := &Lineage{
		Name:    name.name(),
		Record:  v.record.value,
		Replies: make([][]byte, len(v.record.value.Members)),
		lineage: name,
	}

	for _, m := range l.Members {
		left := v.left[m.ID] != nil
		failed := !left && v.present[m.ID] == nil
		l.Left = append(l.Left, left)
		l.Failed = append(l.Failed, failed)
		delete(v.present, m.ID)
	}

	for _, p := range v.present {
		if p.value.isJoinRequest() { // as opposed to the key of an evicted member
			l.Joining = append(l.Joining, p.value.self)
		}
	}
	l.numberProvisionally()
	return l
}

// numberProvisionally gives each worker in l.Joining a launch rank that nobody else in l has, so that a report can
// list it like other processes. The worker may get another rank when it is admitted.
func (l *Lineage) numberProvisionally() {
	taken := map[int]bool{}
	for _, m := range slices.Concat(l.Members, l.Joining) {
		taken[m.LaunchRank] = true
	}

	sortByHost(l.Joining)
	rank := 0
	for i, m := range l.Joining {
		if !m.isWorker() {
			continue
		}
		for taken[rank] {
			rank++
		}
		l.Joining[i] = m.withRank(rank)
		taken[rank] = true
	}
}
