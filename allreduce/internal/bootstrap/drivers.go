package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/extension"
	"github.com/ringo-ccl/ringo/internal/sys/ctxerr"
	"github.com/ringo-ccl/ringo/transport"
)

// An openTransport is a candidate transport and its listener.
type openTransport struct {
	tr       transport.Transport
	listener transport.Listener
}

// An identity holds what a driver is told about the rank that opens it.
type identity struct {
	transport.Identity
	storeView extension.StoreView
}

func openDriver(ctx context.Context, d transport.Driver, id identity) (openTransport, error) {
	tr, err := d.Open(extension.WithStoreView(ctx, id.storeView), id.Identity)
	if err != nil {
		return openTransport{}, err
	}

	// Package buffers compares the shared-memory transport with the message transport, to tell whether they are
	// the same. The operator == panics if the type is not comparable, so reject such a type here.
	if _, isShared := tr.(extension.SharedMemory); isShared && !reflect.ValueOf(tr).Comparable() {
		tr.Close()
		return openTransport{}, fmt.Errorf("type %T is not comparable; return a pointer from Open", tr)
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
	if shared, ok := o.tr.(extension.SharedMemory); ok {
		return shared.Unmap()
	}
	return nil
}

// driver returns the driver with the given name, which must exist.
func (c *Config) driver(name string) transport.Driver {
	i := slices.IndexFunc(c.Drivers, func(d transport.Driver) bool { return d.Name() == name })
	return c.Drivers[i]
}

// token returns the configured token, or else the one obtained during rendezvous, which may be nil.
func (c *Config) token(store *rdzv.Handle) []byte {
	if len(c.Token) > 0 {
		return c.Token
	}
	return store.Token
}

// identity returns the identity with which a rank that uses store opens a transport.
func (c *Config) identity(store *rdzv.Handle, job uint64, rank, size int) identity {
	id := transport.Identity{
		Job:          job,
		Token:        c.token(store),
		TLS:          c.TLS,
		Plaintext:    c.Plaintext,
		Rank:         rank,
		WorldSize:    size,
		Device:       c.Device,
		Logger:       c.Logger.With("rank", rank),
		PeerTimeout:  c.PeerTimeout,
		RendezvousIP: rdzv.LocalAddr(store),
		Loopback:     store.Loopback,
	}
	return identity{Identity: id, storeView: rdzv.View(store)}
}

// Prepare implements [membership.DataPlane]. It opens and closes all drivers, to find out whether they work
// before this process asks to join a running group. It does so on another goroutine, because a driver that
// hangs may ignore ctx.
func (b *builder) Prepare(ctx context.Context, store *rdzv.Handle) error {
	rank := max(b.launch.Rank, 0)                                        // in place of launcher.AutoRank
	id := b.cfg.identity(store, rand.Uint64(), rank, b.launch.WorldSize) // a job without other ranks
	result := make(chan error, 1)
	go func() {
		opened := map[string]openTransport{}
		var unpublished member
		err := b.cfg.openDrivers(ctx, id, opened, &unpublished)
		for _, o := range opened {
			err = errors.Join(err, o.close())
		}
		result <- err
	}()

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctxerr.Of(ctx)
	}
}

// openTransports opens every driver that is available on this host and records the outcome in
// self.
func (cs *Connections) openTransports(ctx context.Context, self *member) error {
	cs.identity = cs.cfg.identity(cs.Generation.Store(), cs.Generation.ID, cs.rank(), cs.size())
	cs.identity.Logger = cs.Health.Logger()
	if err := cs.cfg.openDrivers(ctx, cs.identity, cs.open, self); err != nil {
		return err
	}

	// This rank may be unable to open the network transport that the previous generation used, for example for
	// lack of file descriptors. If it has no other, fail here, before the exchange of records, so that only this
	// rank fails. After the exchange, all ranks would fail for lack of a common transport.
	if f, lost := self.failure(cs.previousTransport); lost && !self.hasNetworkTransport() {
		return fmt.Errorf("transport %s is no longer available on this host: %s", f.Transport, f.Cause)
	}
	return nil
}

// openInstance opens another instance of the named transport, whose connections are kept apart from those of
// the first by a different job ID. If the transport can choose among NICs, the new instance uses the same NIC
// as cs.Transport.
func (cs *Connections) openInstance(ctx context.Context, name string, job uint64) (openTransport, error) {
	id := cs.identity
	id.Job = job
	o, err := openDriver(ctx, cs.cfg.driver(name), id)
	if err != nil {
		return openTransport{}, err
	}

	cs.configure(o.tr)
	if assigner, ok := o.tr.(extension.NICAssigner); ok && cs.cfg.layout != nil {
		assigner.AssignNIC(cs.cfg.layout.ranks, cs.cfg.layout.self)
	}
	return o, nil
}

// openDrivers adds the available transports to opened, even if it fails, and describes them in self.
func (c *Config) openDrivers(ctx context.Context, id identity, opened map[string]openTransport, self *member) error {
	var failures []error
	for _, driver := range c.Drivers {
		o, err := openDriver(ctx, driver, id)
		switch {
		case err == nil:
			opened[driver.Name()] = o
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
		return fmt.Errorf("no transport is available on this host (check RINGO_TRANSPORT and Config.Drivers): %w", errors.Join(failures...))
	}
	return nil
}

// addTransport adds the endpoint of o to this rank's record.
func (m *member) addTransport(name string, o openTransport) {
	e := endpoint{Name: name, Addr: o.listener.Addr(), Affinity: encodeAffinity(o.tr)}
	if shared, ok := o.tr.(extension.SharedMemory); ok {
		e.Locality = shared.Locality(e.Addr)

		// Between processes, the locality is the host ID again, unless a test simulates several hosts.
		if !o.tr.Caps().InProcess {
			m.Machine = e.Locality
		}
	}
	m.Transports = append(m.Transports, e)
}

// closeUnusedTransports closes the candidates that were not selected.
func (cs *Connections) closeUnusedTransports() {
	for name, o := range cs.open {
		if name != cs.links.messages && name != cs.links.memory {
			_ = o.close() // the group does not depend on it
			delete(cs.open, name)
		}
	}
}

// An openFailure records why a transport did not open on a rank.
type openFailure struct {
	Transport, Cause string
	// Absent is set if the host lacks the hardware or the operating system support, so that a
	// fallback is expected. It is not set if the hardware is there, but something like its library is missing.
	Absent bool
}

func newOpenFailure(d transport.Driver, err error) openFailure {
	absent := errors.Is(err, transport.ErrNotSupported)
	if hardware, ok := d.(extension.HardwareDriver); ok {
		absent = !hardware.HasHardware()
	}
	return openFailure{Transport: d.Name(), Cause: err.Error(), Absent: absent}
}
