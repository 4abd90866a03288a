package rendezvous

import (
	"context"
	"fmt"
	"net/url"
	"sync"
)

type openFunc = func(context.Context, *url.URL, Launch) (Store, error)

var schemes sync.Map // scheme → openFunc

// RegisterScheme makes [Open] call open for store addresses with the given URL scheme, other than
// tcp, ringo and file. The store must keep the keys of different job IDs apart, and Open refuses a job
// without one. The store may have a method Connected() bool; see [Handle.Connected].
func RegisterScheme(scheme string, open func(context.Context, *url.URL, Launch) (Store, error)) {
	schemes.Store(scheme, open)
}

// openScheme connects to a store with a registered scheme.
func openScheme(ctx context.Context, u *url.URL, l Launch) (*Handle, error) {
	open, ok := schemes.Load(u.Scheme)
	if !ok {
		fix := "want tcp://HOST:PORT, ringo://HOST:PORT, file:///DIR or a scheme passed to RegisterScheme"
		if u.Scheme == "etcd" {
			fix = `add import _ "github.com/ringo-ccl/ringo/rendezvous/etcd" to the program`
		}
		return nil, fmt.Errorf("rendezvous: no store is registered for %s://; %s", u.Scheme, fix)
	}
	if l.Job == "" {
		return nil, fmt.Errorf("rendezvous: %s:// store: %w", u.Scheme, errNeedsJob)
	}

	s, err := open.(openFunc)(ctx, u, l)
	if err != nil {
		return nil, err
	}
	return &Handle{Store: s, Token: l.Token}, nil
}
