package membership

import (
	"context"
	"fmt"
	"hash/fnv"
	"reflect"
	"sync"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// A session is a store client that the nodes of a process share, so that an embedded store lives
// until the last of them closes.
type session struct {
	key     sessionKey
	opening chan struct{} // a lock that guards store and owned until they are set
	store   *rendezvous.Handle
	owned   bool // the session opened the store, and closes it

	// Guarded by sessions.
	refs  int
	roots map[rootKey]*Node
}

// A sessionKey identifies a store: either the caller's, or the settings with which to open one.
type sessionKey struct {
	store               rendezvous.Store
	address, job, token string
	tls                 transport.TLSFiles
	serve               bool
}

// A rootKey identifies a slot in a lineage that Open joins.
type rootKey struct {
	prefix string
	slot   int
}

// sessions holds the shared sessions of this process. Its lock is taken before that of a Node.
var sessions = struct {
	sync.Mutex
	open map[sessionKey]*session
}{open: map[sessionKey]*session{}}

// sessionKeyOf returns the key of the session for c, or the zero key if that cannot be shared.
func sessionKeyOf(c *Config) sessionKey {
	l := &c.Launch
	switch {
	case c.Store == nil && l.Store != "":
		return sessionKey{
			address: l.Store,
			job:     l.Job,
			token:   string(l.Token),
			tls:     l.TLS,
			serve:   l.OwnsStore(),
		}
	case c.Store != nil && reflect.ValueOf(c.Store).Comparable(): // otherwise the map would panic
		return sessionKey{store: c.Store}
	}
	return sessionKey{}
}

// acquire returns a reference to the session for c, opening the store if necessary.
func acquire(ctx context.Context, c *Config) (*session, error) {
	key := sessionKeyOf(c)
	shared := key != sessionKey{}

	sessions.Lock()
	s := sessions.open[key]
	if s == nil {
		s = &session{key: key, opening: make(chan struct{}, 1), roots: map[rootKey]*Node{}}
		if shared {
			sessions.open[key] = s
		}
	}
	s.refs++
	sessions.Unlock()

	// Opening can block, so it must not hold up the other sessions.
	if err := s.open(ctx, c); err != nil {
		_ = s.release() // err is more informative
		return nil, err
	}
	return s, nil
}

// open sets s.store, unless an earlier call has done so.
func (s *session) open(ctx context.Context, c *Config) error {
	select {
	case s.opening <- struct{}{}:
		defer func() { <-s.opening }()
	case <-ctx.Done():
		return ctxerr.Of(ctx)
	}
	if s.store != nil {
		return nil
	}

	var err error
	switch store := c.Store.(type) {
	case nil:
		s.store, err = rendezvous.Open(ctx, c.Launch, c.Log)
		s.owned = err == nil
	case *rendezvous.Handle:
		s.store = store
	default:
		s.store = &rendezvous.Handle{Store: store}
	}
	return err
}

func (s *session) retain() {
	sessions.Lock()
	defer sessions.Unlock()
	s.refs++
}

// release drops a reference. The last one closes the store if the session owns it.
func (s *session) release() error {
	sessions.Lock()
	s.refs--
	last := s.refs == 0
	if last && sessions.open[s.key] == s { // a retired session may have been replaced
		delete(sessions.open, s.key)
	}
	sessions.Unlock()

	if last && s.owned {
		return s.store.Close()
	}
	return nil
}

// retire makes the next acquire open the store again.
func (s *session) retire() {
	sessions.Lock()
	defer sessions.Unlock()
	if sessions.open[s.key] == s {
		delete(sessions.open, s.key)
	}
}

// addRoot assigns n the first lineage of the given name in which this process does not already hold
// its slot. n may replace an aborted node, which addRoot returns so that the caller can call Leave.
func (s *session) addRoot(n *Node, name string) (displaced *Node) {
	h := fnv.New32a() // the name may be long or contain slashes
	h.Write([]byte(name))

	sessions.Lock()
	defer sessions.Unlock()
	for i := 0; ; i++ {
		id := fmt.Sprintf("%.32s-%08x-%d/", name, h.Sum32(), i)
		n.prefix = "group/" + id
		n.childPrefix = "subgroup/" + id

		key := rootKey{prefix: n.prefix, slot: n.m.self.Slot}
		displaced = s.roots[key]
		if displaced == nil || displaced.failed() {
			s.roots[key] = n
			return displaced
		}
	}
}

// removeRoot frees n's slot, unless another node has displaced n.
func (s *session) removeRoot(n *Node) {
	sessions.Lock()
	defer sessions.Unlock()
	key := rootKey{prefix: n.prefix, slot: n.m.self.Slot}
	if s.roots[key] == n {
		delete(s.roots, key)
	}
}
