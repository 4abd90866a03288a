package membership

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// An outside process inspects a job by adding a request with the ID of its lease to each lineage, together
// with a notice. Notices overwrite each other, so members answer all requests when they see one. They
// attach their replies to the inspector's lease, so that they disappear with it.

func requestPrefix(lineage string) string { return "inspectors/" + lineage }

func inspectionPrefix(lease rendezvous.LeaseID) string { return fmt.Sprintf("inspect/%d/", lease) }

func inspectionKey(lease rendezvous.LeaseID, record uint64, rank int) string {
	return fmt.Sprintf("%s%x/%d", inspectionPrefix(lease), record, rank)
}

// ServeInspections answers calls of [Inspect] with the result of reply, until ctx is done.
func (g *Generation) ServeInspections(ctx context.Context, reply func(context.Context) []byte) {
	var seen Notice
	var answered map[string]bool
	for ctx.Err() == nil {
		s := g.State()
		if notice := s.Notices[Inspection]; notice != seen && notice.Text != "" {
			seen, answered = notice, g.answerInspections(ctx, answered, reply)
		}
		select {
		case <-s.Changed:
		case <-ctx.Done():
		}
	}
}

// answerInspections answers the requests that are not in old, and returns all current ones. It ignores
// errors, because the inspector reports a missing reply.
func (g *Generation) answerInspections(ctx context.Context, old map[string]bool, reply func(context.Context) []byte) map[string]bool {
	requests, _, _ := g.node.store.List(ctx, requestPrefix(g.node.prefix))
	current, value := map[string]bool{}, sync.OnceValue(func() []byte { return reply(ctx) })
	for _, kv := range requests {
		current[kv.Key] = true
		if id, err := strconv.ParseInt(string(kv.Value), 10, 64); err == nil && !old[kv.Key] {
			lease := rendezvous.LeaseID(id)
			_, _ = g.node.store.Txn(ctx, nil, rendezvous.Put(inspectionKey(lease, g.ID, g.Self), value(), lease))
		}
	}
	return current
}

// IsSubgroup reports whether g descends from [Node.Child].
func (g *Generation) IsSubgroup() bool { return strings.HasPrefix(g.node.prefix, g.node.childPrefix) }

// A Lineage is the state of a group as seen from outside.
type Lineage struct {
	Name string // truncated to 32 characters
	// Record is zero until all ranks have joined. Joining holds the participants that are not in it.
	Record
	Joining []Member
	// By rank.
	Left, Failed []bool
	Replies      [][]byte // nil if there was none
	// Replaced reports that replies may be missing because the next generation has started.
	Replaced bool

	prefix string
}

// lineagePrefix matches the prefixes that addRoot and Node.Child assign, and captures the name.
var lineagePrefix = regexp.MustCompile(`^(?s:group/(.*?)-[0-9a-f]{8}-\d+/|subgroup/(.*?)-[0-9a-f]{8}-\d+/[^/]+/)`)

// Inspect returns the live lineages of a job, with the replies that arrive within timeout. It omits a
// lineage that ends meanwhile. For one that starts a new generation, Replaced is set.
func Inspect(ctx context.Context, store rendezvous.Store, timeout time.Duration) ([]*Lineage, error) {
	lineages, err := listLineages(ctx, store)
	if err != nil {
		return nil, err
	}
	lease, err := store.Grant(ctx, 10*time.Second)
	if err != nil {
		return nil, err
	}
	defer store.Revoke(ctx, lease.ID)
	awaited := map[string]*[]byte{}
	for _, l := range lineages {
		for rank := range l.Members {
			if !l.Left[rank] && !l.Failed[rank] {
				awaited[inspectionKey(lease.ID, l.ID, rank)] = &l.Replies[rank]
			}
		}
	}
	id := fmt.Append(nil, lease.ID)
	for _, l := range lineages {
		request := rendezvous.Put(requestPrefix(l.prefix)+string(id), id, lease.ID)
		if _, err := store.Txn(ctx, nil, request, rendezvous.Put(l.prefix+topicKeys[Inspection], id, lease.ID)); err != nil {
			return nil, err
		}
	}
	if err := collectReplies(ctx, store, inspectionPrefix(lease.ID), awaited, timeout); err != nil || len(awaited) == 0 {
		return lineages, err
	}
	return refresh(ctx, store, lineages)
}

// refresh accounts for the members that did not reply because they have left their generation.
func refresh(ctx context.Context, store rendezvous.Store, lineages []*Lineage) (live []*Lineage, err error) {
	latest, err := listLineages(ctx, store)
	for _, l := range lineages {
		i := slices.IndexFunc(latest, func(now *Lineage) bool { return now.prefix == l.prefix })
		if i < 0 {
			continue
		}
		if l.Replaced = latest[i].ID != l.ID; !l.Replaced {
			l.Left, l.Failed = latest[i].Left, latest[i].Failed
		}
		live = append(live, l)
	}
	return live, err
}

// collectReplies stores the values of the awaited keys and removes them from the map.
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

func listLineages(ctx context.Context, store rendezvous.Store) (lineages []*Lineage, err error) {
	kvs, _, err := store.List(ctx, "")
	if err != nil {
		return nil, err
	}
	keys := map[string][]rendezvous.KeyValue{}
	for _, kv := range kvs {
		if prefix := lineagePrefix.FindString(kv.Key); prefix != "" {
			keys[prefix] = append(keys[prefix], kv)
		}
	}
	for _, prefix := range slices.Sorted(maps.Keys(keys)) {
		var v view
		if err := v.apply(prefix, rendezvous.Update{Put: keys[prefix]}); err != nil {
			return nil, err
		}
		if len(v.present) > 0 {
			lineages = append(lineages, newLineage(prefix, &v))
		}
	}
	return lineages, nil
}

func newLineage(prefix string, v *view) *Lineage {
	names := lineagePrefix.FindStringSubmatch(prefix)
	l := &Lineage{Name: names[1] + names[2], Record: v.record.value, prefix: prefix}
	l.Replies = make([][]byte, len(l.Members))
	for _, m := range l.Members {
		left := v.left[m.ID] != nil
		l.Left, l.Failed = append(l.Left, left), append(l.Failed, !left && v.present[m.ID] == nil)
		delete(v.present, m.ID)
	}
	for _, p := range v.present {
		if p.value.record == 0 {
			l.Joining = append(l.Joining, p.value.self)
		}
	}
	return l
}
