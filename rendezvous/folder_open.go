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

// serveInDirectory serves a store on a free port and publishes its address in d.
func (o *opener) serveInDirectory(ctx context.Context, d directory) (*Handle, error) {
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
	h := &Handle{Token: token, IsServer: true, server: server, file: &publishedFile{d, server.hello.Server}}
	af := addressFile{hello: server.hello, Addrs: []string{server.Addr()}, Secret: secret}
	if !o.SingleHost() {
		_, port, _ := net.SplitHostPort(server.Addr())
		af.Addrs = localAddrs(port)
	}
	if err = o.claimDirectory(ctx, d, af); err != nil {
		return nil, errors.Join(d.wrapError(err), server.Close())
	}
	o.client.Token = token
	if h.Store, err = Dial(ctx, server.Addr(), o.client); err != nil {
		return nil, errors.Join(server.fail(err), d.remove(server.hello.Server))
	}
	return h, nil
}

// claimDirectory publishes the address file, first waiting for any previous server to exit.
func (o *opener) claimDirectory(ctx context.Context, d directory, af addressFile) error {
	deadline := time.Now().Add(cmp.Or(o.client.conflictTimeout, defaultConflictTimeout))
	incompleteUntil := time.Now().Add(lockTimeout)
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		existing, err := d.read()
		old, conflict := existing.Server, error(nil)
		switch {
		case errors.Is(err, errIncomplete):
			if time.Now().Before(incompleteUntil) {
				conflict = err // probably still being written
			}
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return err
		case err == nil:
			peer, err := probeServer(ctx, o.client, existing.endpoints(o.Token))
			if err == nil && peer.Server == old {
				conflict = peer.inUseError("directory "+d.dir, o.Job)
			} else if err != nil && isConflict(err) {
				conflict = fmt.Errorf("directory %s is in use by another job: %w", d.dir, err)
			}
		}
		if conflict == nil {
			err := d.publish(af, old)
			if err == nil || !errors.Is(err, fs.ErrExist) && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			conflict = err // raced with another server's publish or remove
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

// dialDirectory connects to the store whose address is published in d.
func (o *opener) dialDirectory(ctx context.Context, d directory) (*Handle, error) {
	var last addressFile
	s := storeDialer{ClientConfig: o.client, name: "file://" + d.dir, endpoints: func(context.Context) ([]endpoint, error) {
		af, err := d.read()
		if err != nil {
			return nil, d.wrapError(err)
		}
		last = af
		return af.endpoints(o.Token), nil
	}}
	c, err := s.run(ctx)
	if err != nil {
		return nil, err
	}
	token := o.Token
	if len(token) == 0 {
		token = []byte(last.Secret)
	}
	return &Handle{Store: c, Token: token, file: &publishedFile{d, last.Server}}, nil
}
