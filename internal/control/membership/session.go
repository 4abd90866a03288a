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
	owned   bool

	// Guarded by sessions.
	refs  int
	roots map[rootKey]*Node
}

type sessionKey struct {
	store               rendezvous.Store
	address, job, token string
	tls                 transport.TLSFiles
	serve               bool
}

type rootKey struct {
	prefix string
	slot   int
}

var sessions = struct {
	sync.Mutex
	open map[sessionKey]*session
}{open: map[sessionKey]*session{}}

// acquire returns a reference to the session for c, opening the store if necessary.
func acquire(ctx context.Context, c *Config) (*session, error) {
	var key sessionKey // zero if the session cannot be shared
	if l := &c.Launch; c.Store == nil && l.Store != "" {
		key = sessionKey{address: l.Store, job: l.Job, token: string(l.Token), tls: l.TLS, serve: l.OwnsStore()}
	} else if c.Store != nil && reflect.ValueOf(c.Store).Comparable() {
		key.store = c.Store
	}
	sessions.Lock()
	s := sessions.open[key]
	if s == nil {
		s = &session{key: key, opening: make(chan struct{}, 1), roots: map[rootKey]*Node{}}
		if key != (sessionKey{}) {
			sessions.open[key] = s
		}
	}
	s.refs++
	sessions.Unlock()
	if err := s.open(ctx, c); err != nil {
		_ = s.release() // err is more informative
		return nil, err
	}
	return s, nil
}

func (s *session) open(ctx context.Context, c *Config) (err error) {
	select {
	case s.opening <- struct{}{}:
		defer func() { <-s.opening }()
	case <-ctx.Done():
		return ctxerr.Of(ctx)
	}
	switch h, isHandle := c.Store.(*rendezvous.Handle); {
	case s.store != nil:
	case isHandle:
		s.store = h
	case c.Store != nil:
		s.store = &rendezvous.Handle{Store: c.Store}
	default:
		s.store, err = rendezvous.Open(ctx, c.Launch, c.Log)
		s.owned = err == nil
	}
	return err
}

func (s *session) retain() {
	sessions.Lock()
	defer sessions.Unlock()
	s.refs++
}

func (s *session) release() error {
	sessions.Lock()
	s.refs--
	last := s.refs == 0
	if last && sessions.open[s.key] == s {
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
		n.prefix, n.childPrefix = "group/"+id, "subgroup/"+id
		key := rootKey{n.prefix, n.m.self.Slot}
		if displaced = s.roots[key]; displaced == nil || displaced.failed() {
			s.roots[key] = n
			return displaced
		}
	}
}

func (s *session) removeRoot(n *Node) {
	sessions.Lock()
	defer sessions.Unlock()
	if key := (rootKey{n.prefix, n.m.self.Slot}); s.roots[key] == n {
		delete(s.roots, key)
	}
}
