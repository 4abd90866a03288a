package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// An epoch is the lifetime of one store. When the store server fails, the first surviving standby
// starts a new epoch with an empty store, and every process registers again.
type epoch struct {
	store      rendezvous.Store
	handle     *rendezvous.Handle // same as store; nil if the caller provided the store
	number     int                // 0 initially, then 1 + the server's index among the standbys
	firstEvent int                // index of the epoch's first event in World.events
	start      time.Time
}

// numStandbys determines the standby servers: ranks 1 to numStandbys and, to survive the loss of
// the first host, the first rank on each of the next numStandbys hosts.
const numStandbys = 3

func isStandby(l rendezvous.Launch) bool {
	return l.Rank <= numStandbys || l.LocalSize > 0 && l.LocalRank == 0 && l.Rank <= numStandbys*l.LocalSize
}

// failoverGrace is the time processes have to register with a new store. It exceeds the roughly 10
// s needed to detect a heartbeat timeout.
const failoverGrace = 12 * time.Second

func (w *World) currentEpoch() *epoch {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.epoch
}

// Store returns the current store, which changes on failover; see WaitFailover.
func (w *World) Store() rendezvous.Store { return w.currentEpoch().store }

// Epoch returns the current store and its epoch number, which all survivors agree on.
func (w *World) Epoch() (rendezvous.Store, int) {
	e := w.currentEpoch()
	return e.store, e.number
}

// WaitFailover waits until the epoch number exceeds after. It returns an error if failover fails or
// ctx is done.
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

// ServerID returns the ID of the process that serves the store, or "" for an external store.
func (w *World) ServerID() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.server.Process
}

// HasStandbys reports whether failover is possible. If so, both sides of a network partition may
// have a store, and the caller must prevent split brain.
func (w *World) HasStandbys() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.server.Process != "" && len(w.standbys) > 0
}

// announceRole publishes this process's role if it is the store server or a standby.
func (w *World) announceRole(ctx context.Context) error {
	e := w.currentEpoch()
	if e.handle == nil || w.launch.WorldSize < 2 {
		return nil
	}
	ev := Event{Kind: StoreServer, Process: w.id, Label: w.label}
	if !e.handle.IsServer {
		if !isStandby(w.launch) {
			return nil
		}
		standby, err := rendezvous.NewStandby(ctx, w.launch)
		if err != nil {
			w.log.Warn("cannot act as a standby store server", "reason", err)
			return nil
		}
		w.standby = standby
		addrs, _ := json.Marshal(standby.Addrs()) // cannot fail: strings only
		ev.Kind, ev.Text = StandbyServer, string(addrs)
	}
	_, err := e.store.Append(ctx, eventLog, ev.encode())
	return err
}

// failover tries to start a new epoch after the store failed with cause, and reports whether it
// succeeded. It does nothing unless the server was another process of this job.
func (w *World) failover(ctx context.Context, cause error) bool {
	var lost *rendezvous.LostError
	w.mu.Lock()
	old, server, standbys, hasPeers := w.epoch, w.server, w.standbys, len(w.peers) > 0
	w.mu.Unlock()
	if !errors.As(cause, &lost) || lost.Dropped || !hasPeers || server.Process == "" || server.Process == w.id {
		return false
	}
	w.unregister() // later Acquire calls use the original address
	w.dispatch(Event{Kind: ProcessLost, Process: server.Process, Label: server.Label, Exited: lost.Exited, Text: lost.Reason})
	dead := w.LostProcesses()
	var failures []error
	for i, standby := range standbys {
		if _, died := dead[standby.Process]; died {
			continue
		}
		handle, err := w.openStandby(ctx, standby, old.handle.Token)
		if err == nil {
			err = w.startEpoch(ctx, &epoch{store: handle, handle: handle, number: i + 1, start: time.Now()}, standby)
		}
		if err == nil {
			_ = old.handle.Close() // already disconnected
			return true
		}
		failures = append(failures, fmt.Errorf("%s: %w", standby.Label, err))
		if errors.Is(err, rendezvous.ErrNoFailover) || ctx.Err() != nil {
			break
		}
	}
	if ctx.Err() == nil {
		w.log.Warn("store failover failed", "cause", cause, "tried", errors.Join(failures...))
	}
	return false
}

// openStandby opens the store of an announced standby, which may be this process.
func (w *World) openStandby(ctx context.Context, standby Event, token []byte) (*rendezvous.Handle, error) {
	if standby.Process == w.id {
		return w.standby.Serve(ctx, token, w.log)
	}
	var addrs []string
	if err := json.Unmarshal([]byte(standby.Text), &addrs); err != nil {
		return nil, err
	}
	return rendezvous.DialStandby(ctx, w.launch, token, addrs)
}

// startEpoch registers this process in e's store and makes e the current epoch.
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
	w.log.Info("store failed over to a standby server", "server", server.Label, "epoch", e.number)
	return nil
}
