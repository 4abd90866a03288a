package rendezvous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/internal/auth"
)

// A search tries again after 10 ms, then less and less often. A connection must be
// there within connectTimeout, and the handshake over within greetTimeout.
const (
	minBackoff       = 10 * time.Millisecond
	maxBackoff       = 250 * time.Millisecond
	connectTimeout   = 5 * time.Second
	handshakeTimeout = 15 * time.Second
	// defaultConflictTimeout is how long somebody else may be where the store should be: an
	// earlier run that is ending, mostly.
	defaultConflictTimeout = 5 * time.Second
)

// ClientConfig says who dials a store. The zero value is a process of a job
// without a name or a token.
type ClientConfig struct {
	// Token is the job's shared secret; see ServerConfig.
	Token []byte
	// Job is the job's identity, which must be the server's.
	Job string
	// Name is what people call this process in its job, as in "rank 3".
	Name string

	conflictTimeout  time.Duration // with others; 0 means otherPatience
	heartbeatTimeout time.Duration // of the server; 0 means silenceLimit
}

// endpoint is where a store may be.
type endpoint struct {
	addr   string // host and port, both numeric
	token  []byte
	server string // the one that must answer; "" for any
}

// storeDialer looks for a store at several places at the same time. What does not
// answer at one keeps it from no other.
type storeDialer struct {
	ClientConfig
	name      string                                    // of the store, for people
	endpoints func(context.Context) ([]endpoint, error) // now; they may change
	probe     bool                                      // only who serves
}

// attempt is how one try at a place ended.
type attempt struct {
	endpoint endpoint
	conn     net.Conn
	server   hello // of the server that answered; zero if none did
	err      error
}

// run returns the client that was there first.
func (s *storeDialer) run(ctx context.Context) (*client, error) {
	ctx, cancel := context.WithCancel(ctx)
	var tries sync.WaitGroup
	defer tries.Wait()
	defer cancel()
	h := dialHistory{start: time.Now(), lastErr: make(map[string]error)}
	results := make(chan attempt)
	busy := make(map[string]bool)
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		endpoints, err := s.endpoints(ctx)
		h.setEndpoints(endpoints, err)
		for _, p := range endpoints {
			if busy[p.addr] {
				continue
			}
			busy[p.addr] = true
			h.tries++
			tries.Go(func() {
				a := s.try(ctx, p)
				select {
				case results <- a:
				case <-ctx.Done():
					if a.conn != nil {
						a.conn.Close()
					}
				}
			})
		}
		for next := time.After(backoff); next != nil; {
			select {
			case a := <-results:
				delete(busy, a.endpoint.addr)
				if a.err == nil {
					return newClient(a.conn, a.endpoint.addr, a.server, cmp.Or(s.heartbeatTimeout, defaultHeartbeatTimeout)), nil
				}
				if errors.Is(a.err, ErrClosed) {
					backoff = minBackoff // the next server may be there at once
				}
				if end, ok := ctx.Deadline(); ok && !time.Now().Before(end) && h.lastErr[a.endpoint.addr] != nil {
					continue // it was cut short, which says less than what was met before
				}
				if err := h.add(a, cmp.Or(s.conflictTimeout, defaultConflictTimeout)); err != nil {
					return nil, fmt.Errorf("rendezvous: dial the store at %s: %w", s.name, err)
				}
			case <-next:
				next = nil
			case <-ctx.Done():
				return nil, fmt.Errorf("rendezvous: no store at %s for %v (tried %d times; the last met: %s): %w",
					s.name, time.Since(h.start).Round(time.Millisecond), h.tries, h.summary(), contextError(ctx))
			}
		}
	}
}

// dialHistory is what a search has met.
type dialHistory struct {
	start         time.Time
	tries         int
	lastErr       map[string]error // last, at each place that there is now
	lookupErr     error            // why there is no place
	conflictSince time.Time        // since when somebody else is at all places; zero if that is not so
}

// setEndpoints says which places there are now.
func (h *dialHistory) setEndpoints(endpoints []endpoint, err error) {
	h.lookupErr = err
	for addr := range h.lastErr {
		if !containsEndpoint(endpoints, addr) {
			delete(h.lastErr, addr)
		}
	}
}

func containsEndpoint(endpoints []endpoint, addr string) bool {
	for _, p := range endpoints {
		if p.addr == addr {
			return true
		}
	}
	return false
}

// add notes how a failed, and returns an error when the search makes no sense any
// more.
func (h *dialHistory) add(a attempt, conflictTimeout time.Duration) error {
	h.lastErr[a.endpoint.addr] = a.err
	for addr, err := range h.lastErr {
		if !isConflict(err) && !isUnusedLoopback(addr, err) {
			h.conflictSince = time.Time{}
			return nil
		}
	}
	if !isConflict(a.err) {
		return nil
	}
	if h.conflictSince.IsZero() {
		h.conflictSince = time.Now()
	}
	if time.Since(h.conflictSince) < conflictTimeout {
		return nil
	}
	return a.err
}

// summary is what the last tries met, for people.
func (h *dialHistory) summary() string {
	if h.lookupErr != nil {
		return h.lookupErr.Error()
	}
	var all []string
	for _, err := range h.lastErr {
		if len(all) == 4 {
			all = append(all, fmt.Sprintf("and the same or similar at %d more addresses", len(h.lastErr)-4))
			break
		}
		all = append(all, err.Error())
	}
	if len(all) == 0 {
		return "no answer yet"
	}
	return strings.Join(all, "; ")
}

// isConflict says that somebody else is there. Trying again helps only if it leaves.
func isConflict(err error) bool {
	var version *auth.VersionError
	var job *InUseError
	return errors.Is(err, auth.ErrToken) || errors.Is(err, auth.ErrProtocol) || errors.As(err, &version) || errors.As(err, &job)
}

// isUnusedLoopback says that nobody listens at an address of loopback. A name such as
// localhost has several, and no store uses only some.
func isUnusedLoopback(addr string, err error) bool {
	p, parseErr := netip.ParseAddrPort(addr)
	return parseErr == nil && p.Addr().IsLoopback() && errors.Is(err, syscall.ECONNREFUSED)
}

// try makes one connection to p and leads it through the handshake.
func (s *storeDialer) try(ctx context.Context, p endpoint) attempt {
	dialer := net.Dialer{Timeout: connectTimeout, KeepAlive: -1}
	conn, err := dialer.DialContext(ctx, "tcp", p.addr)
	if err != nil {
		return attempt{endpoint: p, err: err}
	}
	conn.SetDeadline(time.Now().Add(handshakeTimeout))
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	server, err := s.handshake(conn, p)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		conn.Close()
		return attempt{endpoint: p, server: server, err: fmt.Errorf("%s: %w", p.addr, err)}
	}
	conn.SetDeadline(time.Time{})
	return attempt{endpoint: p, conn: conn, server: server}
}

// handshake proves the token and says who this is. It returns who serves there, and no
// error once that server has taken this client.
func (s *storeDialer) handshake(conn net.Conn, p endpoint) (hello, error) {
	if err := auth.Client(conn, protocol, p.token); err != nil {
		return hello{}, err
	}
	local := newHello(s.Job, s.Name)
	local.Probe = s.probe
	if _, err := conn.Write(frame{op: opHello, value: local.encode()}.bytes()); err != nil {
		return hello{}, err
	}
	g, f, err := readHello(conn)
	switch {
	case err != nil:
		return g, fmt.Errorf("waiting for the store's greeting: %w", err)
	case f.op == opHello && (p.server == "" || p.server == g.Server):
		return g, nil
	case f.op == opHello:
		conn.Write(frame{op: opClose}.bytes())
		return g, g.inUseError(s.name, s.Job)
	case f.op == opInUse:
		return g, g.inUseError(s.name, s.Job)
	case f.op == opClosed:
		return g, fmt.Errorf("%w by its server", ErrClosed)
	}
	return g, fmt.Errorf("the server refuses this client: %s", sanitize(string(f.value)))
}
