package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// eventLog is the name of the event log in the store.
const eventLog = "news"

// Kind identifies the type of an Event.
type Kind string

const (
	// ProcessLost reports that a process disconnected without releasing its World.
	ProcessLost Kind = "death"
	// Abort reports that a group was aborted. Text is the cause.
	Abort Kind = "abort"
	// StatusQuery requests the status of a group's ranks. Text is the key prefix for replies.
	StatusQuery Kind = "question"
	// Warning carries a message for a group's ranks to log.
	Warning Kind = "notice"
	// JoinRequest asks to add a process to a running group. Text is its record.
	JoinRequest Kind = "arrival"
	// StoreServer announces the process that serves the store.
	StoreServer Kind = "server"
	// StandbyServer announces a standby. Text is a JSON array of its addresses.
	StandbyServer Kind = "heir"
	// StoreLost is generated locally as the final event. Process is the failed server, or this
	// process if the server dropped it. Text is the cause.
	StoreLost Kind = "store lost"
)

// Event is an entry in the event log. All processes of a World see events in the same order.
type Event struct {
	Kind    Kind
	Process string `json:",omitempty"`      // ID of the process concerned
	Label   string `json:"Who,omitempty"`   // its host and PID
	Exited  bool   `json:"Ended,omitempty"` // false after a timeout: it may still be alive
	Group   uint64 `json:",omitempty"`      // ID of the group concerned
	Text    string `json:",omitempty"`
}

func (ev Event) encode() []byte {
	b, _ := json.Marshal(ev) // cannot fail: strings and numbers only
	return b
}

// decodeEvent decodes a log entry. A malformed entry yields the zero Event.
func decodeEvent(entry []byte) (ev Event) {
	b, exited, reason := rendezvous.ParseDisconnect(entry)
	if json.Unmarshal(b, &ev) != nil {
		return Event{}
	}
	if reason != "" { // a disconnect event, whose reason the store supplied
		ev.Text, ev.Exited = reason, exited
	}
	return ev
}

// A Listener receives events one at a time, in order. HandleEvent runs with the World locked, so it
// must not block or call methods that take the lock.
type Listener interface{ HandleEvent(ev Event) }

// Subscribe replays past events to l and registers it for future ones.
func (w *World) Subscribe(l Listener) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, ev := range w.events {
		l.HandleEvent(ev)
	}
	w.listeners[l] = true
}

// Unsubscribe stops the delivery of events to l.
func (w *World) Unsubscribe(l Listener) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.listeners, l)
}

// Publish appends an event to the log and waits until local listeners have received it. If the
// store is lost in the meantime, Publish retries after failover.
func (w *World) Publish(ctx context.Context, ev Event) error {
	for {
		e := w.currentEpoch()
		number, err := e.store.Append(ctx, eventLog, ev.encode())
		if err == nil {
			if err = w.waitDelivered(ctx, e, number); err == nil {
				return nil
			}
		}
		if !errors.Is(err, rendezvous.ErrLost) {
			return err
		}
		if failoverErr := w.WaitFailover(ctx, e.number); failoverErr != nil {
			return failoverErr
		}
	}
}

// waitDelivered waits until the event with the given index in epoch e has been dispatched.
func (w *World) waitDelivered(ctx context.Context, e *epoch, number int) error {
	for {
		w.mu.Lock()
		current, count, storeErr, next := w.epoch, len(w.events), w.storeErr, w.changed
		w.mu.Unlock()
		switch {
		case current != e:
			return rendezvous.ErrLost
		case count > e.firstEvent+number || storeErr != nil:
			return nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// eventLoop dispatches events until the World is released or no store remains.
func (w *World) eventLoop(quit context.Context) {
	for {
		err := w.readEvents(quit, w.currentEpoch().store)
		if quit.Err() != nil || !w.failover(quit, err) {
			w.storeFailed(quit, err)
			return
		}
	}
}

// readEvents dispatches the events of one store until a read fails.
func (w *World) readEvents(quit context.Context, store rendezvous.Store) error {
	for i := 0; ; i++ {
		entry, err := store.Get(quit, fmt.Sprintf("%s/%d", eventLog, i))
		if err != nil {
			return err
		}
		w.dispatch(decodeEvent(entry))
	}
}

// storeFailed records the permanent loss of the store, unless the World is being released.
func (w *World) storeFailed(quit context.Context, err error) {
	if quit.Err() != nil {
		return
	}
	w.unregister()
	w.mu.Lock()
	w.storeErr = err
	close(w.changed) // wake waiters
	w.changed = make(chan struct{})
	last := Event{Kind: StoreLost, Process: w.server.Process, Text: err.Error()}
	w.mu.Unlock()
	var lost *rendezvous.LostError
	if errors.As(err, &lost) && lost.Dropped {
		last.Process = w.id
	}
	if errors.Is(err, rendezvous.ErrLost) { // after a graceful close, groups continue without events
		w.dispatch(last)
	}
}

// dispatch records an event and delivers it to all listeners.
func (w *World) dispatch(ev Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch ev.Kind {
	case StoreServer:
		w.server = ev
	case StandbyServer:
		w.standbys = append(w.standbys, ev)
	}
	if ev.Kind == StatusQuery || ev.Kind == Warning {
		w.events = append(w.events, Event{}) // transient: keep the index, but do not replay
	} else {
		w.events = append(w.events, ev)
	}
	for l := range w.listeners {
		l.HandleEvent(ev)
	}
	close(w.changed)
	w.changed = make(chan struct{})
}

// LostProcesses returns the ProcessLost events received so far, keyed by process ID.
func (w *World) LostProcesses() map[string]Event {
	w.mu.Lock()
	defer w.mu.Unlock()
	dead := map[string]Event{}
	for _, ev := range w.events {
		if ev.Kind == ProcessLost {
			dead[ev.Process] = ev
		}
	}
	return dead
}
