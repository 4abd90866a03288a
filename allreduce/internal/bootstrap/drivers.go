package bootstrap

import (
	"context"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
)

// An openTransport is a candidate transport and its listener.
type openTransport struct {
	tr       transport.Transport
	listener transport.Listener
}

func openDriver(ctx context.Context, d transport.Driver, id transport.Identity) (openTransport, error) {
	tr, err := d.Open(ctx, id)
	if err != nil {
		return openTransport{}, err
	}
	listener, err := tr.Listen(ctx)
	if err != nil {
		tr.Close()
		return openTransport{}, err
	}
	return openTransport{tr: tr, listener: listener}, nil
}

func (o openTransport) close() error {
	o.listener.Close()
	o.tr.Close()
	if shared, ok := o.tr.(transport.SharedMemory); ok {
		return shared.Unmap()
	}
	return nil
}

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
		Loopback:     m.Generation.Store().Loopback,
	}

	var failures []error
	for _, driver := range m.cfg.Drivers {
		o, err := openDriver(ctx, driver, m.identity)
		switch {
		case err == nil:
			m.open[driver.Name()] = o
			self.addTransport(driver.Name(), o)
		case ctx.Err() != nil: // err may only say that this host lacks the hardware
			return fmt.Errorf("open transport %s: %w", driver.Name(), ctxerr.Of(ctx))
		case errors.Is(err, transport.ErrInvalid): // a fallback would hide the error
			return err
		default: // another driver may do
			self.Unavailable = append(self.Unavailable, newOpenFailure(driver, err))
			failures = append(failures, err)
		}
	}
	if len(self.Transports) == 0 {
		return fmt.Errorf("no transport is available on this host: %w", errors.Join(failures...))
	}

	// A rank that has lost its only network transport, for example for lack of file descriptors, fails
	// alone. After the exchange, all ranks would fail for lack of a common transport.
	if f, lost := self.failure(m.previousTransport); lost && !self.hasNetworkTransport() {
		return fmt.Errorf("transport %s is no longer available on this host: %s", f.Transport, f.Cause)
	}
	return nil
}

// addTransport adds the endpoint of o to this rank's record.
func (m *member) addTransport(name string, o openTransport) {
	e := endpoint{Name: name, Addr: o.listener.Addr(), Affinity: encodeAffinity(o.tr)}
	if shared, ok := o.tr.(transport.SharedMemory); ok {
		e.Locality = shared.Locality(e.Addr)
		if m.Machine == "" && !o.tr.Caps().InProcess { // an in-process locality identifies only the process
			m.Machine = e.Locality
		}
	}
	m.Transports = append(m.Transports, e)
}

// closeUnusedTransports closes the candidates that were not selected.
func (m *Mesh) closeUnusedTransports() {
	for name, o := range m.open {
		if name != m.links.messages && name != m.links.memory {
			_ = o.close() // the group does not depend on it
			delete(m.open, name)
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
	absent := errors.Is(err, transport.ErrNotSupported)
	if hardware, ok := d.(transport.HardwareDriver); ok {
		absent = !hardware.HasHardware()
	}
	return openFailure{Transport: d.Name(), Cause: err.Error(), Absent: absent}
}
