package membership

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// The keys of a lineage; see lineage.key for their place in the store. Those under genPrefix and
// publicGenPrefix belong to the current generation: they are deleted when the record is replaced, and
// participants write them only on condition that it is unchanged. An inspector's notice has no such
// condition; see requestReplies.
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
	signalPrefix    = "pub/gen/signal/"   // see Generation.Signal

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
	Exclusion:    "pub/gen/exclusion",
	Recovery:     "pub/gen/recovery",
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
	unreadable  map[string]bool              // the IDs of the presence keys that could not be decoded
	loaded      bool                         // the first snapshot has arrived
}

// apply advances v by an update of the lineage's keys.
func (v *view) apply(u rendezvous.Update) error {
	if u.Snapshot {
		*v = view{
			present:    map[string]*entry[presence]{},
			left:       map[string]*entry[Departure]{},
			unreadable: map[string]bool{},
			loaded:     true,
		}
	}

	for _, key := range u.Deleted {
		_ = v.set(key, rendezvous.KeyValue{}) // nothing to decode
	}
	for _, kv := range u.Put {
		if err := v.set(kv.Key, kv); err != nil {
			return fmt.Errorf("membership: store key %q: %w", kv.Key, err)
		}
	}
	return nil
}

// set stores kv under key. A zero kv deletes the key. Keys that a view does not track, such as replies,
// are ignored. So are malformed values that a participant outside the group may have written.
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
		if err := load(&v.duplicates, kv); err != nil {
			v.duplicates.value = nil
		}
		return nil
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
		v.setPresence(id, kv)
		return nil
	}
	if id, ok := strings.CutPrefix(key, leftPrefix); ok {
		return v.setDeparture(id, kv)
	}
	return nil
}

func (v *view) setPresence(id string, kv rendezvous.KeyValue) {
	delete(v.present, id)
	delete(v.unreadable, id)
	if kv.Revision == absent {
		return
	}

	e := new(entry[presence])
	err := load(e, kv)
	invalidRequest := err == nil && e.value.isJoinRequest() && !isValidRequest(id, &e.value.self)
	if err != nil || invalidRequest {
		v.unreadable[id] = true
		return
	}
	v.present[id] = e
}

// isValidRequest reports whether the participant with the given ID could have asked to join as m.
func isValidRequest(id string, m *Member) bool {
	hasSlot := m.Slot >= 0 && (m.Standby || !m.isSpare())
	return m.ID == id && m.WorldSize > 0 && (hasSlot || m.isWorker())
}

func (v *view) setDeparture(id string, kv rendezvous.KeyValue) error {
	if kv.Revision == absent {
		delete(v.left, id)
		return nil
	}
	e := new(entry[Departure])
	v.left[id] = e
	return load(e, kv)
}

// isNew reports whether the member with the given rank has never been connected to the group. Member.New
// alone does not tell, because it stays set until the next record.
func (v *view) isNew(rank int) bool {
	return v.record.value.Members[rank].New && !v.gathered.value.confirmed()
}

// running reports whether a member of the record holds the coordinator's role, and thus a lease.
func (v *view) running() bool { return v.hasMember(v.coordinator.value) }

// hasMember reports whether the record includes the participant with the given ID.
func (v *view) hasMember(id string) bool { return v.record.value.Rank(id) >= 0 }

// hasLostPeer reports whether a member has aborted the generation because its connection to a peer has failed.
func (v *view) hasLostPeer() bool { return v.abort.exists() && v.abort.value.Kind.IsOfLink() }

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

// A txn is a transaction on the keys of a lineage.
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
