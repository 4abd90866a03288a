package rendezvous

import (
	"context"
	"fmt"
	"log/slog"
)

// opener is one call of Open.
type opener struct {
	Launch
	log    *slog.Logger
	client ClientConfig // of this rank
}

func newOpener(l Launch, log *slog.Logger) *opener {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &opener{Launch: l, log: log, client: ClientConfig{Token: l.Token, Job: l.Job, Name: fmt.Sprint("rank ", l.Rank)}}
}

func (o *opener) open(ctx context.Context) (*Handle, error) {
	if o.Store == "" {
		if o.WorldSize > 1 {
			return nil, fmt.Errorf("rendezvous: %d ranks and no store where they could meet", o.WorldSize)
		}
		return &Handle{Store: NewMemory(), Token: o.Token, IsServer: true}, nil
	}
	a, err := parseAddress(o.Store)
	if err != nil {
		return nil, fmt.Errorf("rendezvous: store %q: %w", o.Store, err)
	}
	if a.dir == "" && len(o.Token) == 0 && !o.SingleHost() {
		o.log.Warn("rendezvous store without a token: whoever reaches it may join the job; set RINGO_TOKEN", "store", o.Store)
	}
	switch {
	case a.dir != "" && o.OwnsStore():
		return o.serveInDirectory(ctx, directory{a.dir})
	case a.dir != "":
		return o.dialDirectory(ctx, directory{a.dir})
	case o.Serve:
		return o.serveAt(ctx, a.hostPort)
	}
	s, err := Dial(ctx, a.hostPort, o.client)
	if err != nil {
		return nil, err
	}
	return &Handle{Store: s, Token: o.Token}, nil
}
