package membership

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// The keys of a lineage, relative to its prefix. Those under a "gen/" belong to the current generation:
// they are deleted when the record is replaced, and participants write them only on condition that it is
// unchanged. An inspector's notice has no such condition; see requestReplies.
const (
	publicPrefix    = "pub/" // watched by every participant
	recordKey       = "pub/record"
	coordinatorKey  = "pub/coordinator" // lease-bound
	duplicatesKey   = "pub/duplicates"  // lease-bound
	publicGenPrefix = "pub/gen/"
	abortKey        = "pub/gen/abort"
	summaryKey      = "pub/gen/summary"
	gatheredKey     = "pub/gen/gathered"
	agreementKey    = "pub/gen/agreement"
	hostLeftKey     = "pub/gen/host-left" // an embedded store may end before the next summary

	presencePrefix = "member/" // + member ID; lease-bound
	genPrefix      = "gen/"
	leftPrefix     = "gen/left/"  // + member ID
	replyPrefix    = "gen/reply/" // + rank
)

var topicKeys = [numTopics]string{
	Query:        "pub/gen/query",
	Warning:      "pub/gen/warning",
	Fallback:     "pub/gen/fallback",
	Inspection:   "pub/gen/inspection",
	FirstToClose: "pub/gen/first-to-close",
}

// absent is the revision of a key that does not exist.
const absent = 0

// An entry is a decoded key. It is zero if the key does not exist.
type entry[T any] struct {
	value    T
	revision int64
}

func (e *entry[T]) exists() bool { return e.revision != absent }

// messagePointer is satisfied by *T if that is a message.
type messagePointer[T any] interface {
	*T
	message
}

// load replaces e with the decoded kv.
func load[T any, P messagePointer[T]](e *entry[T], kv rendezvous.KeyValue) error {
	*e = entry[T]{revision: kv.Revision}
	if !e.exists() {
		return nil
	}
	return decode(kv.Value, P(&e.value))
}

// loadInMap replaces the entry for id with the decoded kv, or removes it if kv does not exist.
func loadInMap[T any, P messagePointer[T]](entries *map[string]*entry[T], id string, kv rendezvous.KeyValue) error {
	if kv.Revision == absent {
		delete(*entries, id)
		return nil
	}

	if *entries == nil {
		*entries = map[string]*entry[T]{}
	}
	e := new(entry[T])
	(*entries)[id] = e
	return load[T, P](e, kv)
}

// A view is the state of the watched keys of a lineage at some past revision.
type view struct {
	record      entry[Record]
	abort       entry[Abort]
	summary     entry[summary]
	gathered    entry[gathered]
	agreement   entry[agreement]
	duplicates  entry[duplicates]
	hostLeft    entry[Departure]
	coordinator entry[string] // its member ID
	notices     [numTopics]Notice
	present     map[string]*entry[presence]  // by member ID
	left        map[string]*entry[Departure] // by member ID
	loaded      bool                         // the first snapshot has arrived
}

// apply advances v by an update whose keys start with the lineage's prefix.
func (v *view) apply(prefix string, u rendezvous.Update) error {
	if u.Snapshot {
		*v = view{loaded: true}
	}

	for _, key := range u.Deleted {
		_ = v.set(strings.TrimPrefix(key, prefix), rendezvous.KeyValue{}) // nothing to decode
	}
	for _, kv := range u.Put {
		if err := v.set(strings.TrimPrefix(kv.Key, prefix), kv); err != nil {
			return fmt.Errorf("membership: store key %q: %w", kv.Key, err)
		}
	}
	return nil
}

// set stores kv under a key that is relative to the lineage's prefix. A zero kv deletes the key. Keys
// that a view does not track, such as replies, are ignored.
func (v *view) set(key string, kv rendezvous.KeyValue) error {
	switch key {
	case recordKey:
		return load(&v.record, kv)
	case abortKey:
		return load(&v.abort, kv)
	case summaryKey:
		return load(&v.summary, kv)
	case gatheredKey:
		return load(&v.gathered, kv)
	case agreementKey:
		return load(&v.agreement, kv)
	case duplicatesKey:
		return load(&v.duplicates, kv)
	case hostLeftKey:
		return load(&v.hostLeft, kv)
	case coordinatorKey:
		v.coordinator = entry[string]{value: string(kv.Value), revision: kv.Revision}
		return nil
	}

	if topic := slices.Index(topicKeys[:], key); topic >= 0 {
		v.notices[topic] = Notice{Text: string(kv.Value), Revision: kv.Revision}
		return nil
	}
	if id, ok := strings.CutPrefix(key, presencePrefix); ok {
		return loadInMap(&v.present, id, kv)
	}
	if id, ok := strings.CutPrefix(key, leftPrefix); ok {
		return loadInMap(&v.left, id, kv)
	}
	return nil
}

// hasMember reports whether the record includes the participant with the given ID.
func (v *view) hasMember(id string) bool { return v.record.value.Rank(id) >= 0 }

// publish returns a compare-and-swap on a key of the generation in v. The condition on the record keeps
// a delayed transaction out of a later generation, in which the key is absent again.
func (v *view) publish(key string, revision int64, m message) *txn {
	return write(rendezvous.Put(key, encode(m), 0)).
		when(recordKey, v.record.revision).
		when(key, revision)
}

// endGeneration returns a transaction that applies op to the record and deletes the generation's keys.
// Of all such transactions for one record, at most one succeeds: a generation has one successor.
func (v *view) endGeneration(op rendezvous.Op) *txn {
	return write(op, rendezvous.DeletePrefix(publicGenPrefix), rendezvous.DeletePrefix(genPrefix)).
		when(recordKey, v.record.revision)
}

// A txn is a transaction on keys relative to the lineage's prefix.
type txn struct {
	conds []rendezvous.Cond
	ops   []rendezvous.Op
}

// write returns a transaction without conditions.
func write(ops ...rendezvous.Op) *txn { return &txn{ops: ops} }

// when adds the condition that key has the given revision.
func (t *txn) when(key string, revision int64) *txn {
	t.conds = append(t.conds, rendezvous.Cond{Key: key, Revision: revision})
	return t
}

// key returns the first key that t writes, which identifies its purpose.
func (t *txn) key() string { return t.ops[0].Key }
