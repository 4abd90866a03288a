package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// era is the time of one store. When the process that serves it dies, another serves the next: the first of
// the heirs that is left. Nothing of the old store is in the new one but who is there.
type era struct {
	store   rendezvous.Store
	meeting *rendezvous.Meeting // store, if that is not the caller's
	number  int                 // 0, or the place of who serves the store among the heirs, from 1
	news    int                 // how many there were before
	begun   time.Time
}

// heirs is how many processes after the first offer to serve the next store, and how many hosts: the
// first one's may die as a whole.
const heirs = 3

func offers(l rendezvous.Launch) bool {
	return l.Rank <= heirs || l.LocalRanks > 0 && l.LocalRank == 0 && l.Rank <= heirs*l.LocalRanks
}

// lateTime is how long a process may take to notice that there is a new store: the store's end by silence
// is noticed within about 10 s, by some earlier than by others.
const lateTime = 12 * time.Second

// now is the present era.
func (w *World) now() *era {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.era
}

// Store is where the processes meet. When it is lost, there may be another: see Next.
func (w *World) Store() rendezvous.Store { return w.now().store }

// Now is Store, and which era this is: the same number in all processes that are left.
func (w *World) Now() (rendezvous.Store, int) {
	e := w.now()
	return e.store, e.number
}

// Next waits until the World has another store than in that era. It returns an error if there will be none.
func (w *World) Next(ctx context.Context, after int) error {
	for {
		w.mu.Lock()
		number, ends, heard := w.era.number, w.ends, w.heard
		w.mu.Unlock()
		if number > after || ends != nil {
			return ends
		}
		select {
		case <-heard:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Server is the process that serves the store, by its ID, or "" if that has no part in the job.
func (w *World) Server() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.server.Process
}

// Heirs says that other processes serve the next store when this one is lost. Then a job that is cut in two
// could go on in both halves, if nobody took care.
func (w *World) Heirs() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.server.Process != "" && len(w.heirs) > 0
}

// offer tells the others who serves the store, or that this process could serve the next.
func (w *World) offer(ctx context.Context) error {
	e := w.now()
	if e.meeting == nil || w.launch.Ranks < 2 {
		return nil
	}
	n := News{Kind: Server, Process: w.id, Who: w.who}
	if !e.meeting.Serves {
		if !offers(w.launch) {
			return nil
		}
		heir, err := rendezvous.NewHeir(ctx, w.launch)
		if err != nil {
			w.log.Warn("this process cannot serve the next store, should this one be lost", "reason", err)
			return nil
		}
		w.heir = heir
		addrs, _ := json.Marshal(heir.Addrs()) // cannot fail: strings only
		n.Kind, n.Text = Heir, string(addrs)
	}
	_, err := e.store.Append(ctx, newsLog, n.encode())
	return err
}

// succeed begins the next era, if the store was lost with the process that served it.
func (w *World) succeed(ctx context.Context, end error) bool {
	var lost *rendezvous.LostError
	w.mu.Lock()
	old, server, heirs, met := w.era, w.server, w.heirs, len(w.party) > 0
	w.mu.Unlock()
	if !errors.As(end, &lost) || lost.Dropped || !met || server.Process == "" || server.Process == w.id {
		return false
	}
	w.abandon() // who comes now meets at the old place
	w.spread(News{Kind: Death, Process: server.Process, Who: server.Who, Ended: lost.Ended, Text: lost.Reason})
	dead := w.Deaths()
	var failures []error
	for i, h := range heirs {
		if _, died := dead[h.Process]; died {
			continue
		}
		m, err := w.follow(ctx, h, old.meeting.Token)
		if err == nil {
			err = w.begin(ctx, &era{store: m, meeting: m, number: i + 1, begun: time.Now()}, h)
		}
		if err == nil {
			_ = old.meeting.Close() // it is lost anyhow
			return true
		}
		failures = append(failures, fmt.Errorf("%s: %w", h.Who, err))
		if errors.Is(err, rendezvous.ErrNoHeir) || ctx.Err() != nil {
			break
		}
	}
	if ctx.Err() == nil {
		w.log.Warn("the job's store is lost, and no other takes its place", "cause", end, "tried", errors.Join(failures...))
	}
	return false
}

// follow opens the store that an heir serves, which may be this process.
func (w *World) follow(ctx context.Context, h News, token []byte) (*rendezvous.Meeting, error) {
	if h.Process == w.id {
		return w.heir.Serve(ctx, token, w.log)
	}
	var addrs []string
	if err := json.Unmarshal([]byte(h.Text), &addrs); err != nil {
		return nil, err
	}
	return rendezvous.Follow(ctx, w.launch, token, addrs)
}

// begin has this process take part in an era, whose store server serves.
func (w *World) begin(ctx context.Context, e *era, server News) error {
	if err := w.present(ctx, e.store); err != nil {
		return errors.Join(err, e.meeting.Close())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	e.news = len(w.news)
	w.era, w.server = e, server
	close(w.heard)
	w.heard = make(chan struct{})
	w.log.Info("the job has another store, since the process that served the last is lost", "server", server.Who, "lost", e.number)
	return nil
}
