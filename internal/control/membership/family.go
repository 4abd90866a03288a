package membership

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/hostinfo"
	"github.com/ringo-ccl/ringo/transport"
)

// A family holds what all groups that derive from one Join share in this process: the member ID, the lease,
// the control channel and the failure detector. Its nodes are the one that Open has returned, and those of
// all subgroups.
type family struct {
	session  *session
	self     Member
	auto     AutoConfig
	spares   int
	ttl      time.Duration
	lease    *lease
	log      *slog.Logger
	beacon   Beacon   // may be nil
	observer Observer // may be nil
	detector detector
	open     atomic.Int32 // the number of nodes; the last one closes the family
	hungUp   string       // a member ID or ""; see noteHangUp. The session's lock guards it.
}

// newFamily returns a family that has no nodes and no lease yet. It opens the beacon, and sets its address in
// the family's copy of self.
func newFamily(ctx context.Context, s *session, c *Config, self Member) *family {
	f := &family{session: s, self: self, auto: c.Auto, spares: c.Spares, ttl: c.PeerTimeout, log: c.Log, observer: c.Observer}
	if c.OpenBeacon != nil {
		f.beacon = c.OpenBeacon(ctx, s.store, f.handle)
	}
	if f.beacon != nil {
		f.self.Beacon = f.beacon.Addr()
	}

	f.detector = detector{sys: s.sys, self: &f.self, timeout: f.ttl, log: f.log, send: f.ping, changed: f.wake, mu: &s.mu}
	f.detector.start()
	f.detector.tasks.start(f.watchDebuggers)
	s.process.addFamily(f)
	return f
}

func (f *family) close() error {
	f.session.process.removeFamily(f)
	f.detector.close()
	if f.beacon == nil {
		return nil
	}
	return f.beacon.Close()
}

// nodes yields the nodes that have not left. The caller holds the session's lock, as for the next two methods.
func (f *family) nodes(yield func(*Node) bool) {
	for _, n := range f.session.nodes {
		if n.family == f && !yield(n) {
			return
		}
	}
}

func (f *family) wake() {
	for n := range f.nodes {
		n.wakeAll()
	}
}

// connectedTo returns the node that takes part in the generation with the given ID, or nil.
func (f *family) connectedTo(record uint64) *Node {
	for n := range f.nodes {
		if n.m.current.ID == record && !n.gone && !n.peers.disconnected {
			return n
		}
	}
	return nil
}

// hasBeaconTo reports whether m is in another process that this member can ping. Only such a ping is a second
// sign beside the lease of m. A member in this process would answer by a function call.
func (f *family) hasBeaconTo(m *Member) bool {
	return f.beacon != nil && m.Beacon != "" && !f.self.sharesProcess(m) && f.beacon.Reaches(m)
}

// reaches reports whether the control channel leads to m.
func (f *family) reaches(m *Member) bool { return f.self.sharesProcess(m) || f.hasBeaconTo(m) }

// call sends r to m, and returns the IDs in r.records of the generations that m has disconnected from. See
// Beacon.Call for errors.
func (f *family) call(ctx context.Context, m *Member, r request) (ended []uint64, err error) {
	r.to = m.ID
	var encoded []byte
	switch {
	case !f.reaches(m):
		err = errNoChannel
	case f.self.sharesProcess(m):
		other := f.session.process.family(m.ID)
		if other == nil {
			return nil, transport.ErrPeerClosed
		}
		encoded = other.handle(encode(&r))
	default:
		encoded, err = f.beacon.Call(ctx, m, encode(&r))

		// ErrBusy is answer enough for a ping. Any other request must wait until the process can read it. The stand-in
		// answers only at intervals, so this loop needs no pause.
		for errors.Is(err, extension.ErrBusy) && r.kind != pingRequest {
			encoded, err = f.beacon.Call(ctx, m, encode(&r))
		}
	}
	if err != nil {
		return nil, err
	}

	var result response
	if err := decode(encoded, &result); err != nil {
		return nil, err
	}
	if !result.present {
		return nil, transport.ErrPeerClosed
	}
	return result.ended, nil
}

// ping pings m. It returns the IDs of the generations that this member is using together with m, and that m
// has disconnected from.
func (f *family) ping(ctx context.Context, m *Member) (ended []uint64, err error) {
	r := request{kind: pingRequest}
	f.session.mu.Lock()
	for n := range f.nodes {
		if n.m.settled && n.m.current.Rank(m.ID) >= 0 && len(r.records) < maxPingedRecords {
			r.records = append(r.records, n.m.current.ID)
		}
	}
	f.session.mu.Unlock()
	return f.call(ctx, m, r)
}

// localPeers returns the members of the family's groups that run in other processes on this host, and whose
// PIDs are valid in this process.
func (f *family) localPeers() []*Member {
	f.session.mu.Lock()
	defer f.session.mu.Unlock()

	var local []*Member
	seen := map[string]bool{}
	for n := range f.nodes {
		for _, m := range localSuccessors(&n.m.public.record.value, &f.self) {
			if !seen[m.ID] {
				seen[m.ID] = true
				local = append(local, m)
			}
		}
	}
	return local
}

// anyHeld reports whether a debugger holds one of localPeers, and warns of each.
func (f *family) anyHeld() bool {
	held := false
	for _, m := range f.localPeers() {
		held = f.detector.isHeld(m) || held
	}
	return held
}

// watchDebuggers calls anyHeld at intervals until the family closes.
func (f *family) watchDebuggers() {
	d := &f.detector
	last := d.sys.now()
	for {
		sleep(d.ctx, d.sys, f.ttl/4)
		if d.ctx.Err() != nil {
			return
		}

		// Count the peers after the sleep, because the group may have formed meanwhile.
		interval := hostinfo.DebuggerInterval(len(f.localPeers()))
		if now := d.sys.now(); now.Sub(last) >= interval {
			last = now
			f.anyHeld()
		}
	}
}
