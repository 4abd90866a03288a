package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// openTransports opens every driver that is available on this host and records the outcome in
// self.
func (m *Mesh) openTransports(ctx context.Context, self *member) error {
	m.identity = transport.Identity{
		Job:          m.Generation.ID,
		Token:        m.Token(),
		TLS:          m.cfg.TLS,
		Plaintext:    m.cfg.Plaintext,
		Rank:         m.rank(),
		WorldSize:    m.size(),
		Device:       m.cfg.Device,
		Logger:       m.cfg.Logger,
		PeerTimeout:  m.cfg.PeerTimeout,
		RendezvousIP: rendezvous.LocalAddr(m.Generation.Store()),
	}
	var failures []error
	for _, d := range m.cfg.Drivers {
		o, err := openDriver(ctx, d, m.identity)
		switch {
		case err == nil:
		case ctx.Err() != nil: // err may only say that this host lacks the hardware
			return fmt.Errorf("open transport %s: %w", d.Name(), ctxerr.Of(ctx))
		case errors.Is(err, transport.ErrInvalid): // a fallback would hide the error
			return err
		default: // try the next driver
			self.Unavailable = append(self.Unavailable, newOpenFailure(d, err))
			failures = append(failures, err)
			continue
		}
		m.open[d.Name()] = o
		e := endpoint{Name: d.Name(), Addr: o.listener.Addr(), Affinity: encodeAffinity(o.tr)}
		if shared, ok := o.tr.(transport.SharedMemory); ok {
			e.Locality = shared.Locality(e.Addr)
			if self.Machine == "" && !o.tr.Caps().InProcess {
				self.Machine = e.Locality
			}
		}
		self.Transports = append(self.Transports, e)
	}
	if len(self.Transports) == 0 {
		return fmt.Errorf("no transport is available on this host: %w", errors.Join(failures...))
	}
	// Fail alone, because after the exchange all ranks would fail for lack of a common transport.
	networked := slices.ContainsFunc(self.Transports, func(e endpoint) bool { return e.Locality == "" })
	if f, failed := self.failure(m.previousTransport); failed && !networked {
		return fmt.Errorf("transport %s is no longer available on this host: %s", f.Transport, f.Cause)
	}
	return nil
}

func openDriver(ctx context.Context, d transport.Driver, id transport.Identity) (openTransport, error) {
	tr, err := d.Open(ctx, id)
	if err != nil {
		return openTransport{}, err
	}
	l, err := tr.Listen(ctx)
	if err != nil {
		tr.Close()
		return openTransport{}, err
	}
	return openTransport{tr, l}, nil
}

// setLocalRank passes this rank's index on its host and the host's rank count to tr, which uses them
// to adapt spin-waiting to the available CPUs.
func (m *Mesh) setLocalRank(tr transport.Transport) {
	s, ok := tr.(interface{ SetLocalRank(i, n int) })
	for _, ranks := range m.links.machines {
		if i := slices.Index(ranks, m.rank()); ok && i >= 0 {
			s.SetLocalRank(i, len(ranks))
		}
	}
}

// An openFailure records why a transport did not open on a rank.
type openFailure struct {
	Transport, Cause string
	// Absent is set if the host lacks the hardware or the operating system support, so that a
	// fallback is expected.
	Absent bool
}

func newOpenFailure(d transport.Driver, err error) openFailure {
	f := openFailure{Transport: d.Name(), Cause: err.Error(), Absent: errors.Is(err, transport.ErrNotSupported)}
	if h, ok := d.(transport.HardwareDriver); ok {
		f.Absent = !h.HasHardware()
	}
	return f
}

// WarnOfFallbacks logs one warning for each transport that is preferred to the one in use, failed to
// open on some rank, and is not simply absent from all hosts.
func (m *Mesh) WarnOfFallbacks() {
	for _, d := range m.cfg.Drivers {
		if d.Name() == m.links.messages {
			return
		}
		failed, present := -1, false
		var cause openFailure
		for rank := range m.members {
			f, ok := m.members[rank].failure(d.Name())
			present = present || !f.Absent
			if ok && (failed < 0 || cause.Absent && !f.Absent) {
				failed, cause = rank, f
			}
		}
		if failed >= 0 && present {
			m.cfg.Logger.Warn(fmt.Sprintf("transport %s is unavailable, falling back to %s", d.Name(), m.links.messages),
				"rank", failed, "host", m.members[failed].Host, "cause", cause.Cause)
		}
	}
}
