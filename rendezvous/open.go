package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
)

// Handle is a store that Open opened, with what belongs to it.
type Handle struct {
	Store
	// Token is the job's secret: Launch.Token or, where the ranks meet in a
	// directory and have none, one that they found there. It is nil where there is
	// none.
	Token []byte
	// IsServer says that the store ends when this rank closes the Meeting.
	IsServer bool

	localAddr netip.Addr     // see Reached
	server    *Server        // nil where another process serves
	file      *publishedFile // nil where the ranks do not meet in a directory
}

// publishedFile is the notice that led to a store.
type publishedFile struct {
	directory directory
	server    string
}

// Open opens the store that l names, and serves it first where l says that this
// rank does. It waits for the store until ctx ends; see Dial.
//
// Where something else is at the store's place, such as an earlier run that is
// ending, the rank that serves tries again for 5 s and then returns an error that
// says who is there: *OtherJobError, if it is another job. Where the store's address
// leads to another host, the rank that serves says so within 2 s, unless
// Launch.Forwarded.
//
// log gets a warning where others could join, because the job has several hosts and
// no token; see also ServerConfig.Log. It may be nil.
func Open(ctx context.Context, l Launch, log *slog.Logger) (*Handle, error) {
	return newOpener(l, log).open(ctx)
}

// OwnsStore says that the store ends when this rank closes its Meeting.
func (l Launch) OwnsStore() bool {
	a, err := parseAddress(l.Store)
	return err == nil && (a.dir != "" && l.Rank == 0 || a.dir == "" && l.Serve)
}

// Close ends this rank's client and, where this rank serves it, the store: once no
// rank needs it any more.
func (m *Handle) Close() error {
	c, remote := m.Store.(*client)
	if !remote {
		return m.Store.Close()
	}
	var lost *LostError
	orphaned := m.file != nil && errors.As(c.closeError(), &lost) && lost.Exited
	errs := []error{c.Close()}
	if m.file != nil && (m.server != nil || orphaned) {
		errs = append(errs, m.file.directory.remove(m.file.server)) // a dead server cannot
	}
	if m.server != nil {
		errs = append(errs, m.server.Close())
	}
	return errors.Join(errs...)
}

// AcceptError is why nobody can join the store at present, where this rank serves it; nil if there is no reason.
func (m *Handle) AcceptError() error {
	if m.server == nil || m.server.acceptErr.Load() == nil {
		return nil
	}
	return *m.server.acceptErr.Load()
}

// StopAccepting lets nobody join the store any more, where this rank serves it: who opens
// it from now on waits for the next server, which may begin at once. The clients that
// there are stay.
func (m *Handle) StopAccepting() {
	if m.server != nil {
		m.server.StopAccepting()
	}
	if m.server != nil && m.file != nil {
		_ = m.file.directory.remove(m.file.server) // Close tries again, and says what is wrong
	}
}

// wrapError says which directory err is about.
func (f directory) wrapError(err error) error {
	var other *InUseError
	if errors.As(err, &other) {
		return fmt.Errorf("rendezvous: %w", err)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("rendezvous: %s: the rank that serves the store has not come yet: %w", f.dir, err)
	}
	return fmt.Errorf("rendezvous: meeting in %s: %w", f.dir, err)
}
