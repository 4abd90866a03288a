package membership

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// A process holds the state that all nodes of this process share. Its lock is taken before that of a
// session.
type process struct {
	sys system

	mu       sync.Mutex
	sessions map[sessionKey]*session
	families map[string]*family // by member ID
	joined   map[seat]bool      // has been a member at some time
}

// A seat identifies a rank of a job.
type seat struct {
	job     string
	lineage lineage
	slot    int
}

var thisProcess = newProcess(operatingSystem{})

func newProcess(sys system) *process {
	return &process{sys: sys, sessions: map[sessionKey]*session{}, families: map[string]*family{}, joined: map[seat]bool{}}
}

// A sessionKey identifies a store: either the caller's, or the settings with which to open one.
type sessionKey struct {
	store               rendezvous.Store
	address, job, token string
	tls                 transport.TLSFiles
	serve               bool
}

// sessionKeyOf returns the key of the session for c, or the zero key if that cannot be shared.
func sessionKeyOf(c *Config) sessionKey {
	l := &c.StoreLaunch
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
func (p *process) acquire(ctx context.Context, c *Config) (*session, error) {
	key := sessionKeyOf(c)
	shared := key != sessionKey{}

	p.mu.Lock()
	s := p.sessions[key]
	if s == nil {
		s = newSession(p, key, c.Log)
		if shared {
			p.sessions[key] = s
		}
	}
	s.refs++
	p.mu.Unlock()

	// Opening can block, so it must not hold up the other sessions.
	if err := s.open(ctx, c); err != nil {
		_ = p.release(ctx, s) // err is more informative
		return nil, err
	}
	return s, nil
}

func (p *process) retain(s *session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s.refs++
}

// release drops a reference. The last one closes the session.
func (p *process) release(ctx context.Context, s *session) error {
	p.mu.Lock()
	s.refs--
	last := s.refs == 0
	if last && p.sessions[s.key] == s { // a retired session may have been replaced
		delete(p.sessions, s.key)
	}
	p.mu.Unlock()

	if last {
		return s.close(ctx)
	}
	return nil
}

// retire makes the next call of acquire open a new session instead of sharing s. The current users of s keep
// it.
func (p *process) retire(s *session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sessions[s.key] == s {
		delete(p.sessions, s.key)
	}
}

func (p *process) markJoined(s seat) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.joined[s] = true
}

func (p *process) hasJoined(s seat) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.joined[s]
}

func (p *process) addFamily(f *family) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.families[f.self.ID] = f
}

func (p *process) removeFamily(f *family) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.families, f.self.ID)
}

// family returns the open family with the given member ID, or nil.
func (p *process) family(id string) *family {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.families[id]
}

// AnyHeld reports whether a debugger holds a local member of any group of this process.
func AnyHeld() bool {
	thisProcess.mu.Lock()
	families := slices.Collect(maps.Values(thisProcess.families))
	thisProcess.mu.Unlock()
	return slices.ContainsFunc(families, (*family).anyHeld)
}
