package allreduce

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/internal/membership"
	"github.com/ringo-ccl/ringo/internal/wire"
)

// findStraggler queries all ranks and returns the one that is delaying collective seq, or -1 if
// there is none, with an explanation. It aborts the group if the ranks' calls do not match.
func (g *Group) findStraggler(seq uint64) (rank int, reason string) {
	if g.cfg.WorldSize == 1 {
		return -1, "the group has no other ranks"
	}
	statuses := g.queryStatus(stragglerQuery, seq)
	g.compareCalls(seq, statuses)
	if len(statuses) == 0 {
		return -1, "no rank responded to a status query through the store"
	}
	var unresponsive, notEntered, behind, blocked []int
	for rank := range g.members {
		s, ok := statuses[rank]
		switch {
		case !ok:
			unresponsive = append(unresponsive, rank)
		case s.Running == 0 && s.Begun < seq:
			notEntered = append(notEntered, rank)
		case s.Running != 0 && s.Running < seq:
			behind = append(behind, rank)
		case s.Running == seq && s.Waiting == rank:
			blocked = append(blocked, rank)
		}
	}
	switch {
	case len(unresponsive) > 0:
		return unresponsive[0], fmt.Sprintf("no response from %s (stopped, overloaded or unreachable)", rankList(unresponsive))
	case len(notEntered) > 0:
		s := statuses[notEntered[0]]
		reason = fmt.Sprintf("not entered by %s; its last collective was #%d", rankList(notEntered), s.Begun)
		if s.Op != "" && s.Waiting >= 0 {
			reason += fmt.Sprintf(", and its %s is waiting for rank %d", s.Op, s.Waiting)
		}
		return notEntered[0], reason
	case len(behind) > 0:
		s := statuses[behind[0]]
		reason = fmt.Sprintf("still in %s #%d on %s", s.Op, s.Running, rankList(behind))
		if s.Waiting >= 0 {
			reason += fmt.Sprintf(", waiting for rank %d", s.Waiting)
		}
		return behind[0], reason
	case len(blocked) > 0:
		return blocked[0], fmt.Sprintf("Request.WaitEvent has not completed on %s", rankList(blocked))
	}
	return -1, "all ranks have entered it and are responsive; the network or a host is slow"
}

// compareCalls aborts the group if the ranks' fingerprints of collective seq differ. If a rank is
// still in an earlier collective, it compares that one too, because the other ranks may have
// completed it without noticing a mismatch.
func (g *Group) compareCalls(seq uint64, statuses map[int]status) {
	first, oldest := -1, seq
	for rank := range g.members {
		s := statuses[rank]
		if s.Running != 0 {
			oldest = min(oldest, s.Running)
		}
		switch {
		case s.Call == nil:
		case first < 0:
			first = rank
		case *s.Call != *statuses[first].Call:
			a, b := *statuses[first].Call, *s.Call
			a.Seq, b.Seq = seq, seq
			g.publishError(g.attribute(mismatchError(first, a, rank, b)))
			return
		}
	}
	if oldest < seq {
		g.compareCalls(oldest, g.queryStatus(mismatchQuery, oldest))
	}
}

// abortOnTimeout aborts the group because collective seq has exceeded Config.OpTimeout.
func (g *Group) abortOnTimeout(seq uint64) {
	// It may have completed during the query.
	if rank, reason := g.findStraggler(seq); g.progress.running() == seq {
		stage := ""
		if rank < 0 {
			stage = g.stage()
		}
		g.publishError(g.rankError(rank, stage, fmt.Errorf("%w after %v: %s", ErrTimeout, g.cfg.OpTimeout, reason)))
	}
}

// warnStraggler makes all ranks log the rank that is delaying collective seq.
func (g *Group) warnStraggler(seq uint64, waited time.Duration) {
	op := g.progress.name()
	rank, reason := g.findStraggler(seq)
	if g.progress.running() != seq || g.err() != nil {
		return
	}
	straggler := "the other ranks"
	if rank >= 0 {
		straggler = fmt.Sprintf("rank %d (%s)", rank, g.members[rank].label())
	}
	text := fmt.Sprintf("%s #%d has been waiting for %s for %v: %s", op, seq, straggler, waited.Round(time.Second), reason)
	ctx, cancel := context.WithTimeout(g.ctx, publishTimeout)
	defer cancel()
	if g.cfg.WorldSize == 1 || g.world.Publish(ctx, membership.Event{Kind: membership.Warning, Group: g.id, Text: text}) != nil {
		g.cfg.Logger.Warn(text, "rank", g.cfg.Rank) // not published, so log it locally
	}
}

// statusTimeout is how long ranks have to respond to a status query.
const statusTimeout = 2 * time.Second

// A status is a rank's response to a status query.
type status struct {
	Running uint64            // sequence number of the running collective, or 0
	Begun   uint64            // number of collectives started
	Op      string            // name of the running collective or point-to-point operation
	Waiting int               // the rank that it is waiting for, or -1
	Call    *wire.Fingerprint // of the queried collective, without the sequence number
}

// statusQueries is the set of queries that this rank has seen. A query is identified by the store
// key prefix under which the ranks respond.
type statusQueries struct {
	mu   sync.Mutex
	seen map[string]bool
}

// The kinds of status query. The kind is the first element of the key prefix.
const (
	stragglerQuery = "late"  // precedes a warning or a timeout
	mismatchQuery  = "calls" // only compares fingerprints
)

// nextPrefix returns the key prefix for a new query. Ranks that query at the same time get the same
// prefix and share the responses.
func (q *statusQueries) nextPrefix(kind string, group, seq uint64) string {
	return fmt.Sprintf("%s/%x/%d.%d", kind, group, seq, q.count())
}

// queriedSeq returns the sequence number in a prefix from nextPrefix, or 0 if it is malformed.
func queriedSeq(prefix string) uint64 {
	digits, _, _ := strings.Cut(path.Base(prefix), ".")
	seq, _ := strconv.ParseUint(digits, 10, 64)
	return seq
}

// count returns the number of queries seen.
func (q *statusQueries) count() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.seen)
}

// add records a query and reports whether it is new.
func (q *statusQueries) add(prefix string) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.seen[prefix] {
		return false
	}
	if q.seen == nil {
		q.seen = map[string]bool{}
	}
	q.seen[prefix] = true
	return true
}

// queryStatus returns the status of each rank that responds within statusTimeout.
func (g *Group) queryStatus(kind string, seq uint64) map[int]status {
	ctx, cancel := context.WithTimeout(g.ctx, statusTimeout)
	defer cancel()
	prefix := g.queries.nextPrefix(kind, g.id, seq)
	statuses := map[int]status{}
	if g.world.Publish(ctx, membership.Event{Kind: membership.StatusQuery, Group: g.id, Text: prefix}) != nil {
		return statuses
	}
	store := g.world.Store()
	all, err := store.Collect(ctx, prefix+"/", g.cfg.WorldSize)
	if err == nil {
		for rank, b := range all {
			statuses[rank] = decodeStatus(b)
		}
		return statuses
	}
	listCtx, cancelList := context.WithTimeout(g.ctx, statusTimeout)
	defer cancelList()
	keys, _ := store.List(listCtx, prefix+"/") // some ranks did not respond; read the rest
	for _, key := range keys {
		rank, err := strconv.Atoi(key[len(prefix)+1:])
		if err != nil {
			continue
		}
		if b, err := store.Get(listCtx, key); err == nil {
			statuses[rank] = decodeStatus(b)
		}
	}
	return statuses
}

func decodeStatus(b []byte) (s status) {
	_ = json.Unmarshal(b, &s) // a malformed response yields the zero status
	return s
}

// publishStatus responds to a status query, and deletes the response once the query has expired.
func (g *Group) publishStatus(prefix string) {
	ctx, cancel := context.WithTimeout(g.ctx, 2*statusTimeout)
	defer cancel()
	s := status{Running: g.progress.running(), Begun: g.progress.begun(), Waiting: g.waitingFor()}
	s.Op, _ = g.progress.operation()
	s.Call = g.progress.call(queriedSeq(prefix))
	b, _ := json.Marshal(s) // cannot fail: strings and numbers only
	key := fmt.Sprintf("%s/%d", prefix, g.cfg.Rank)
	if _, err := g.world.Store().PutEphemeral(ctx, key, b); err != nil {
		return // this rank will be reported as unresponsive
	}
	<-ctx.Done()
	releaseCtx, cancelRelease := context.WithTimeout(context.Background(), publishTimeout)
	defer cancelRelease()
	_ = g.world.Store().Release(releaseCtx, key) // on failure, the key expires with this process
}

// rankList formats ranks as "rank 1" or "ranks 1, 2".
func rankList(ranks []int) string {
	if len(ranks) == 1 {
		return fmt.Sprintf("rank %d", ranks[0])
	}
	return "ranks " + strings.Trim(strings.Join(strings.Fields(fmt.Sprint(ranks)), ", "), "[]")
}
