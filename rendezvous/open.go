package rendezvous

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
)

// Handle is a store client returned by [Open]. On the serving rank it also owns the server.
type Handle struct {
	Store
	// Token is the job's shared secret, or nil. It equals Launch.Token, except that directory
	// rendezvous generates a token if none is configured.
	Token []byte
	// IsServer reports whether closing the Handle shuts down the store.
	IsServer bool

	localAddr netip.Addr     // see LocalAddr
	server    *Server        // nil unless this process runs a TCP server
	file      *publishedFile // nil except with directory rendezvous
}

// publishedFile identifies an address file by its directory and server ID.
type publishedFile struct {
	directory directory
	server    string
}

// Open connects to the store at l.Store, first starting the server if this rank is to run it. Like
// [Dial], it retries until ctx is done.
//
// If the port or directory is occupied, for example by a previous run that is shutting down, the
// serving rank retries for 5 s. The error is an [InUseError] if the occupant is identified as
// another store. If the address refers to another host, the serving rank fails within 2 s unless
// l.Forwarded is set.
//
// log may be nil. It receives the server's messages (see [ServerConfig]) and a warning if a
// multi-host job has no token.
func Open(ctx context.Context, l Launch, log *slog.Logger) (*Handle, error) {
	return newOpener(l, log).open(ctx)
}

// Close closes the client and, on the serving rank, the server. It does not wait for other ranks to
// finish using the store.
func (h *Handle) Close() error {
	c, remote := h.Store.(*client)
	if !remote {
		return h.Store.Close()
	}
	var lost *LostError
	orphaned := h.file != nil && errors.As(c.closeError(), &lost) && lost.Exited
	errs := []error{c.Close()}
	if h.file != nil && (h.server != nil || orphaned) {
		// Clients remove the file on behalf of a server that has exited.
		errs = append(errs, h.file.directory.remove(h.file.server))
	}
	if h.server != nil {
		errs = append(errs, h.server.Close())
	}
	return errors.Join(errs...)
}

// AcceptError returns the error of the server's latest accept call, such as EMFILE. It returns nil
// if that call succeeded or this rank is not the server.
func (h *Handle) AcceptError() error {
	if h.server == nil || h.server.acceptErr.Load() == nil {
		return nil
	}
	return *h.server.acceptErr.Load()
}

// StopAccepting frees the store's port or directory for the next job while existing clients stay
// connected. It has no effect unless this rank is the server.
func (h *Handle) StopAccepting() {
	if h.server != nil {
		h.server.StopAccepting()
	}
	if h.server != nil && h.file != nil {
		_ = h.file.directory.remove(h.file.server) // Close retries and reports the error
	}
}

// wrapError adds the directory path to err.
func (d directory) wrapError(err error) error {
	var other *InUseError
	if errors.As(err, &other) {
		return fmt.Errorf("rendezvous: %w", err)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("rendezvous: %s: the store server has not published its address yet: %w", d.dir, err)
	}
	return fmt.Errorf("rendezvous: directory %s: %w", d.dir, err)
}
