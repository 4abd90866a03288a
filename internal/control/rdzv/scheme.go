package rdzv

import (
	"context"
	"fmt"
	"net/url"
	"sync"
)

type openFunc = func(context.Context, *url.URL, ClientConfig) (Store, error)

var schemes sync.Map // scheme → openFunc

// RegisterScheme makes [Open] call open for the given URL scheme; see rendezvous.RegisterScheme.
func RegisterScheme(scheme string, open func(context.Context, *url.URL, ClientConfig) (Store, error)) {
	schemes.Store(scheme, open)
}

// openScheme connects to a store with a registered scheme.
func openScheme(ctx context.Context, u *url.URL, config ClientConfig) (*Handle, error) {
	open, ok := schemes.Load(u.Scheme)
	if !ok {
		fix := "want tcp://HOST:PORT, ringo://HOST:PORT, file:///DIR or a scheme passed to RegisterScheme"
		if u.Scheme == "etcd" {
			fix = `add import _ "github.com/ringo-ccl/ringo/rendezvous/etcd" to the program`
		}
		return nil, fmt.Errorf("rendezvous: no store is registered for %s://; %s", u.Scheme, fix)
	}
	if config.Job == "" {
		return nil, fmt.Errorf("rendezvous: %s:// store: %w", u.Scheme, ErrNeedsJob)
	}

	s, err := open.(openFunc)(ctx, u, config)
	if err != nil {
		return nil, err
	}
	if s == nil {
		return nil, fmt.Errorf("rendezvous: the function registered for %s:// returned neither a store nor an error", u.Scheme)
	}
	return &Handle{Store: s, Token: config.Token}, nil
}
