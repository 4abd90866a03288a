package rdzv

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Storage holds the records from which a [Server] can restart. Their names and values are opaque. Calls
// are never concurrent.
type Storage interface {
	// Load returns all records, which the caller then owns. It must detect damage.
	Load() (map[string][]byte, error)
	// Save applies all changes or none, and returns once they would survive a power failure. A nil
	// value deletes the record. After an error, the server repeats the changes in a later call.
	Save(changes map[string][]byte) error
}

// The names of the records. Numbers are big-endian, with sizes in bytes.
const (
	formatRecord      = "format"   // stateFormat
	serverRecord      = "server"   // the server's ID
	revisionRecord    = "revision" // revision(8)
	keyRecordPrefix   = "key/"     // and the key: revision(8) lease(8) value
	leaseRecordPrefix = "lease/"   // and id(8): ttl(8) namespace

	stateFormat = "1"
	numberSize  = 8
)

// State is the identity, keys and leases of a server that can restart; see [ServerConfig]. It is for use
// by a single server.
type State struct {
	storage  Storage // nil if the state was handed over
	isNew    bool    // storage was empty
	server   string
	revision int64
	entries  []*entry // sorted by key
	leases   map[LeaseID]savedLease
}

type savedLease struct {
	namespace string
	ttl       time.Duration
}

// LoadState reads the state in storage, or creates one if storage is empty. The caller must keep storage
// open until the server is closed.
func LoadState(storage Storage) (*State, error) {
	records, err := storage.Load()
	if err != nil {
		return nil, fmt.Errorf("rendezvous: load the store's state: %w", err)
	}
	isNew := len(records) == 0
	if isNew {
		records = map[string][]byte{
			formatRecord:   []byte(stateFormat),
			serverRecord:   []byte(nonce()),
			revisionRecord: appendNumber(nil, firstRevision),
		}
		if err := storage.Save(records); err != nil {
			return nil, fmt.Errorf("rendezvous: create the store's state: %w", err)
		}
	}

	s := &State{storage: storage, isNew: isNew, leases: make(map[LeaseID]savedLease)}
	if err := s.decode(records); err != nil {
		return nil, fmt.Errorf("rendezvous: load the store's state: %w; "+
			"use the release that wrote it, or delete it and restart the jobs", err)
	}
	return s, nil
}

func (s *State) decode(records map[string][]byte) error {
	if format := string(records[formatRecord]); format != stateFormat {
		return fmt.Errorf("its format is %q, want %q", sanitize(format), stateFormat)
	}
	for name, value := range records {
		if ok := s.decodeRecord(name, value); !ok {
			return fmt.Errorf("record %q is malformed", name)
		}
	}
	return s.sortAndCheck()
}

func (s *State) sortAndCheck() error {
	slices.SortFunc(s.entries, func(a, b *entry) int { return strings.Compare(a.Key, b.Key) })

	if s.server == "" || s.revision < firstRevision {
		return errors.New("the server's ID or revision is missing")
	}
	for _, e := range s.entries {
		_, hasLease := s.leases[e.Lease]
		orphaned := e.Lease != 0 && !hasLease
		if orphaned || e.Revision > s.revision {
			return fmt.Errorf("key %q has an unknown lease or revision", e.Key)
		}
	}
	return nil
}

// decodeRecord adds a record to s, and reports whether it is well-formed.
func (s *State) decodeRecord(name string, value []byte) bool {
	key, isKey := strings.CutPrefix(name, keyRecordPrefix)
	id, isLease := strings.CutPrefix(name, leaseRecordPrefix)

	switch {
	case name == formatRecord: // decode has checked it
	case name == serverRecord:
		s.server = string(value)
	case name == revisionRecord && len(value) == numberSize:
		s.revision = readNumber(value)
	case isKey && len(value) >= 2*numberSize:
		s.entries = append(s.entries, &entry{KeyValue: KeyValue{
			Key:      key,
			Revision: readNumber(value),
			Lease:    LeaseID(readNumber(value[numberSize:])),
			Value:    value[2*numberSize:],
		}})
	case isLease && len(id) == numberSize && len(value) >= numberSize:
		l := savedLease{ttl: time.Duration(readNumber(value)), namespace: string(value[numberSize:])}
		s.leases[LeaseID(readNumber([]byte(id)))] = l
	default:
		return false
	}
	return true
}

// record returns the value of e's record, which is nil for a deletion.
func (e *entry) record() []byte {
	if e.deleted {
		return nil
	}
	b := appendNumber(nil, e.Revision)
	b = appendNumber(b, int64(e.Lease))
	return append(b, e.Value...)
}

func (l *lease) record() []byte {
	return append(appendNumber(nil, int64(l.ttl)), l.namespace...)
}

func leaseRecordName(id LeaseID) string {
	return leaseRecordPrefix + string(appendNumber(nil, int64(id)))
}

func appendNumber(b []byte, n int64) []byte { return binary.BigEndian.AppendUint64(b, uint64(n)) }

func readNumber(b []byte) int64 { return int64(binary.BigEndian.Uint64(b)) }

// restore fills an empty table from s, and makes it record its changes. Each lease gets its full TTL,
// because its client could not renew it while the server was down.
func (t *table) restore(s *State) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.revision = s.revision
	t.compacted = s.revision // the history is gone
	for id, l := range s.leases {
		t.addLease(l.namespace, id, l.ttl, absentHolder{})
	}

	t.entries = slices.Clone(s.entries)
	for _, e := range t.entries {
		t.size += e.size()
		if e.Lease != 0 {
			t.leases[e.Lease].keys[e.Key] = true
		}
	}
	if s.storage != nil {
		t.journal = &journal{wake: make(chan struct{}, 1)}
	}
}

// absentHolder holds a restored lease until its client renews it.
type absentHolder struct{}

func (absentHolder) overdue(time.Duration) bool { return true }

func (absentHolder) leaseEnded(LeaseID) {}
