package rendezvous

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"time"
)

// serveInDirectory serves a store at any port, and leaves a notice in f.
func (o *opener) serveInDirectory(ctx context.Context, f directory) (*Handle, error) {
	token, secret := o.Token, ""
	if len(token) == 0 {
		secret = nonce() + nonce()
		token = []byte(secret)
	}
	l, err := listen(ctx, o.Launch, 1+cmp.Or(o.LocalSize, 1))
	if err != nil {
		return nil, fmt.Errorf("rendezvous: serve the store: %w", err)
	}
	server := ServeListener(l, o.config(token))
	m := &Handle{Token: token, IsServer: true, server: server, file: &publishedFile{f, server.hello.Server}}
	n := addressFile{hello: server.hello, Addrs: []string{server.Addr()}, Secret: secret}
	if !o.SingleHost() {
		_, port, _ := net.SplitHostPort(server.Addr())
		n.Addrs = localAddrs(port)
	}
	if err = o.claimDirectory(ctx, f, n); err != nil {
		return nil, errors.Join(f.wrapError(err), server.Close())
	}
	o.client.Token = token
	if m.Store, err = Dial(ctx, server.Addr(), o.client); err != nil {
		return nil, errors.Join(server.fail(err), f.remove(server.hello.Server))
	}
	return m, nil
}

// claimDirectory leaves n in f, once whoever is there has left.
func (o *opener) claimDirectory(ctx context.Context, f directory, n addressFile) error {
	deadline := time.Now().Add(cmp.Or(o.client.conflictTimeout, defaultConflictTimeout))
	incompleteUntil := time.Now().Add(lockTimeout)
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		existing, err := f.read()
		old, conflict := existing.Server, error(nil)
		switch {
		case errors.Is(err, errIncomplete):
			if time.Now().Before(incompleteUntil) {
				conflict = err // somebody is writing it
			}
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return err
		case err == nil:
			g, err := probeServer(ctx, o.client, existing.endpoints(o.Token))
			if err == nil && g.Server == old {
				conflict = g.inUseError("directory "+f.dir, o.Job)
			} else if err != nil && isConflict(err) {
				conflict = fmt.Errorf("directory %s is in use by another job: %w", f.dir, err)
			}
		}
		if conflict == nil {
			err := f.publish(n, old)
			if err == nil || !errors.Is(err, fs.ErrExist) && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			conflict = err // somebody else was faster, or has just removed it
		}
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return fmt.Errorf("%w (%w)", conflict, contextError(ctx))
		}
		if time.Now().After(deadline) {
			return conflict
		}
	}
}

// dialDirectory finds the store that a notice in f leads to.
func (o *opener) dialDirectory(ctx context.Context, f directory) (*Handle, error) {
	var last addressFile
	s := storeDialer{ClientConfig: o.client, name: "the place that " + f.dir + " names", endpoints: func(context.Context) ([]endpoint, error) {
		n, err := f.read()
		if err != nil {
			return nil, f.wrapError(err)
		}
		last = n
		return n.endpoints(o.Token), nil
	}}
	c, err := s.run(ctx)
	if err != nil {
		return nil, err
	}
	token := o.Token
	if len(token) == 0 {
		token = []byte(last.Secret)
	}
	return &Handle{Store: c, Token: token, file: &publishedFile{f, last.Server}}, nil
}
