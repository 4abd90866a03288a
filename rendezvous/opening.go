package rendezvous

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/ringo-ccl/ringo/internal/launcher"
)

// opener holds the state of one Open call.
type opener struct {
	Launch
	log    *slog.Logger
	client ClientConfig
}

func newOpener(l Launch, log *slog.Logger) *opener {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	client := ClientConfig{Token: l.Token, Job: l.Job, Name: fmt.Sprint("rank ", l.Rank)}
	return &opener{Launch: l, log: log, client: client}
}

func (o *opener) open(ctx context.Context) (*Handle, error) {
	if o.Store == "" {
		if o.WorldSize > 1 {
			return nil, fmt.Errorf("rendezvous: %d ranks require a store address; set RINGO_STORE", o.WorldSize)
		}
		return &Handle{Store: NewMemory(), Token: o.Token, IsServer: true}, nil
	}
	a, err := launcher.ParseAddress(o.Store)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: store %q: %w", o.Store, err)
	}
	if a.Dir == "" && len(o.Token) == 0 && !o.SingleHost() {
		o.log.Warn("rendezvous store has no token, so any process that can connect may join; set RINGO_TOKEN", "store", o.Store)
	}
	switch {
	case a.Dir != "" && o.OwnsStore():
		return o.serveInDirectory(ctx, directory{a.Dir})
	case a.Dir != "":
		return o.dialDirectory(ctx, directory{a.Dir})
	case o.Serve:
		return o.serveAt(ctx, a.HostPort)
	}
	s, err := Dial(ctx, a.HostPort, o.client)
	if err != nil {
		return nil, err
	}
	return &Handle{Store: s, Token: o.Token}, nil
}
