package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// epoch is the time of one store. When the process that serves it dies, another serves the next: the first of
// the heirs that is left. Nothing of the old store is in the new one but who is there.
type epoch struct {
	store      rendezvous.Store
	handle     *rendezvous.Handle // store, if that is not the caller's
	number     int                // 0, or the place of who serves the store among the heirs, from 1
	firstEvent int                // how many there were before
	start      time.Time
}

// numStandbys is how many processes after the first offer to serve the next store, and how many hosts: the
// first one's may die as a whole.
const numStandbys = 3

func isStandby(l rendezvous.Launch) bool {
	return l.Rank <= numStandbys || l.LocalSize > 0 && l.LocalRank == 0 && l.Rank <= numStandbys*l.LocalSize
}

// failoverGrace is how long a process may take to notice that there is a new store: the store's end by silence
// is noticed within about 10 s, by some earlier than by others.
const failoverGrace = 12 * time.Second

// currentEpoch is the present era.
func (w *World) currentEpoch() *epoch {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.epoch
}

// Store is where the processes meet. When it is lost, there may be another: see Next.
func (w *World) Store() rendezvous.Store { return w.currentEpoch().store }

// Epoch is Store, and which era this is: the same number in all processes that are left.
func (w *World) Epoch() (rendezvous.Store, int) {
	e := w.currentEpoch()
	return e.store, e.number
}

// WaitFailover waits until the World has another store than in that era. It returns an error if there will be none.
func (w *World) WaitFailover(ctx context.Context, after int) error {
	for {
		w.mu.Lock()
		number, storeErr, changed := w.epoch.number, w.storeErr, w.changed
		w.mu.Unlock()
		if number > after || storeErr != nil {
			return storeErr
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// ServerID is the process that serves the store, by its ID, or "" if that has no part in the job.
func (w *World) ServerID() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.server.Process
}

// HasStandbys says that other processes serve the next store when this one is lost. Then a job that is cut in two
// could go on in both halves, if nobody took care.
func (w *World) HasStandbys() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.server.Process != "" && len(w.standbys) > 0
}

// announceRole tells the others who serves the store, or that this process could serve the next.
func (w *World) announceRole(ctx context.Context) error {
	e := w.currentEpoch()
	if e.handle == nil || w.launch.WorldSize < 2 {
		return nil
	}
	n := Event{Kind: StoreServer, Process: w.id, Label: w.label}
	if !e.handle.IsServer {
		if !isStandby(w.launch) {
			return nil
		}
		standby, err := rendezvous.NewStandby(ctx, w.launch)
		if err != nil {
			w.log.Warn("this process cannot serve the next store, should this one be lost", "reason", err)
			return nil
		}
		w.standby = standby
		addrs, _ := json.Marshal(standby.Addrs()) // cannot fail: strings only
		n.Kind, n.Text = StandbyServer, string(addrs)
	}
	_, err := e.store.Append(ctx, eventLog, n.encode())
	return err
}

// failover begins the next era, if the store was lost with the process that served it.
func (w *World) failover(ctx context.Context, cause error) bool {
	var lost *rendezvous.LostError
	w.mu.Lock()
	old, server, standbys, hasPeers := w.epoch, w.server, w.standbys, len(w.peers) > 0
	w.mu.Unlock()
	if !errors.As(cause, &lost) || lost.Dropped || !hasPeers || server.Process == "" || server.Process == w.id {
		return false
	}
	w.unregister() // who comes now meets at the old place
	w.dispatch(Event{Kind: ProcessLost, Process: server.Process, Label: server.Label, Exited: lost.Exited, Text: lost.Reason})
	dead := w.LostProcesses()
	var failures []error
	for i, h := range standbys {
		if _, died := dead[h.Process]; died {
			continue
		}
		m, err := w.openStandby(ctx, h, old.handle.Token)
		if err == nil {
			err = w.startEpoch(ctx, &epoch{store: m, handle: m, number: i + 1, start: time.Now()}, h)
		}
		if err == nil {
			_ = old.handle.Close() // it is lost anyhow
			return true
		}
		failures = append(failures, fmt.Errorf("%s: %w", h.Label, err))
		if errors.Is(err, rendezvous.ErrNoFailover) || ctx.Err() != nil {
			break
		}
	}
	if ctx.Err() == nil {
		w.log.Warn("the job's store is lost, and no other takes its place", "cause", cause, "tried", errors.Join(failures...))
	}
	return false
}

// openStandby opens the store that an heir serves, which may be this process.
func (w *World) openStandby(ctx context.Context, h Event, token []byte) (*rendezvous.Handle, error) {
	if h.Process == w.id {
		return w.standby.Serve(ctx, token, w.log)
	}
	var addrs []string
	if err := json.Unmarshal([]byte(h.Text), &addrs); err != nil {
		return nil, err
	}
	return rendezvous.DialStandby(ctx, w.launch, token, addrs)
}

// startEpoch has this process take part in an era, whose store server serves.
func (w *World) startEpoch(ctx context.Context, e *epoch, server Event) error {
	if err := w.registerPresence(ctx, e.store); err != nil {
		return errors.Join(err, e.handle.Close())
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	e.firstEvent = len(w.events)
	w.epoch, w.server = e, server
	close(w.changed)
	w.changed = make(chan struct{})
	w.log.Info("the job has another store, since the process that served the last is lost", "server", server.Label, "lost", e.number)
	return nil
}
