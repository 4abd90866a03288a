package membership

import (
	"context"
	"iter"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// An Address identifies a generation to all processes of the job, including those that are not its members.
type Address struct {
	Lineage string
	Record  uint64
}

// Address returns the address of g.
func (g *Generation) Address() Address {
	return Address{Lineage: string(g.node.lineage), Record: g.ID}
}

// Answers holds the answers to a query that have arrived since the previous Answers.
type Answers struct {
	Members []Member       // of the generation that was asked
	Replies map[int]string // by rank
	Left    []Departure    // of the members that will not reply, because they have left

	// Replaced reports that the generation no longer exists. The other fields are then empty, and nothing follows.
	Replaced bool
}

// Ask posts a query to the members of the generation at the given address, and yields their answers as these arrive.
// That may be g, or any other generation that derives from the same call of Join. Concurrent queries share their replies.
//
// The sequence ends when ctx is done. It ends earlier if the store fails, or if the generation has been replaced.
func (g *Generation) Ask(ctx context.Context, to Address, text string) iter.Seq[Answers] {
	return func(yield func(Answers) bool) {
		n := g.node
		l := lineage(to.Lineage)
		record, previous, ok := n.findGeneration(to)
		if !ok {
			yield(Answers{Replaced: true})
			return
		}

		// If a condition does not hold, another process has just posted a query, which serves as well.
		key := topicKeys[Query]
		post := write(rendezvous.Put(key, []byte(text), 0)).when(key, previous).when(recordKey, record.revision)
		if _, err := n.execute(ctx, l, post); err != nil {
			return
		}

		for u := range n.store.Watch(ctx, l.key(genPrefix)) {
			if len(u.Deleted) > 0 { // these keys are deleted only together with their generation
				yield(Answers{Replaced: true})
				return
			}
			if !yield(decodeAnswers(&record.value, previous, u.Put)) {
				return
			}
		}
	}
}

// findGeneration returns the record at the given address and the revision of its latest query. It reports false if
// the lineage is unrelated to that of n, or has another record.
func (n *Node) findGeneration(at Address) (record entry[Record], query int64, ok bool) {
	l := lineage(at.Lineage)
	if l.root() != n.lineage.root() {
		return record, absent, false
	}

	n.mu.Lock()
	stored := n.public[l][recordKey]
	query = n.public[l][topicKeys[Query]].Revision
	n.mu.Unlock()

	err := load(&record, stored)
	return record, query, err == nil && record.exists() && record.value.ID == at.Record
}

// decodeAnswers returns the departures in kvs, and the replies to the queries that follow the revision previous.
// Replies to earlier queries stay in the store until they are overwritten.
func decodeAnswers(record *Record, previous int64, kvs []rendezvous.KeyValue) Answers {
	answers := Answers{Members: record.Members, Replies: map[int]string{}}
	for _, kv := range kvs {
		_, key, _ := splitKey(kv.Key)

		if id, isDeparture := strings.CutPrefix(key, leftPrefix); isDeparture {
			var d Departure
			if decode(kv.Value, &d) == nil && record.has(d.Rank) && record.Members[d.Rank].ID == id {
				answers.Left = append(answers.Left, d)
			}
			continue
		}

		var r reply
		if decode(kv.Value, &r) == nil && r.record == record.ID && record.has(r.rank) && r.query > uint64(previous) {
			answers.Replies[r.rank] = r.status
		}
	}
	return answers
}

// Reply answers a notice of the topic Query.
func (g *Generation) Reply(ctx context.Context, query Notice, status string) error {
	key := replyPrefix + strconv.Itoa(g.Self)
	value := encode(&reply{rank: g.Self, record: g.ID, query: uint64(query.Revision), status: status})
	_, err := g.execute(ctx, write(rendezvous.Put(key, value, 0)))
	return err
}
