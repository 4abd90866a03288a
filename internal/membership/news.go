package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// eventLog is where the news are in the store.
const eventLog = "news"

// Kind says what News are about.
type Kind string

const (
	// ProcessLost is the end of a process that had not left, as far as the store knows.
	ProcessLost Kind = "death"
	// Abort is the end of a group, with its cause in Text.
	Abort Kind = "abort"
	// StatusQuery asks the ranks of a group what they are doing. Text is where to answer.
	StatusQuery Kind = "question"
	// Warning is something that the ranks of a group should tell people.
	Warning Kind = "notice"
	// JoinRequest is a process that came late: it waits to be let into a running group. Text is its record.
	JoinRequest Kind = "arrival"
	// StoreServer is a process that serves the store.
	StoreServer Kind = "server"
	// StandbyServer is a process that could serve the next store. Text is where.
	StandbyServer Kind = "heir"
	// StoreLost is the last of the news: the store is gone without goodbye, or goes on without Process, which
	// is this one. Text says why.
	StoreLost Kind = "store lost"
)

// Event is something that all processes of a World hear, in the same order.
type Event struct {
	Kind    Kind
	Process string `json:",omitempty"`      // whose death
	Label   string `json:"Who,omitempty"`   // the same, for people
	Exited  bool   `json:"Ended,omitempty"` // its system said that it ended; otherwise it fell silent, and may live
	Group   uint64 `json:",omitempty"`      // whose end, or whose question
	Text    string `json:",omitempty"`
}

func (n Event) encode() []byte {
	b, _ := json.Marshal(n) // cannot fail: strings and numbers only
	return b
}

// decodeEvent never fails: what it cannot read is of no kind.
func decodeEvent(entry []byte) (n Event) {
	b, exited, reason := rendezvous.ParseDisconnect(entry)
	if json.Unmarshal(b, &n) != nil {
		return Event{}
	}
	if reason != "" { // otherwise who died wrote it, and did not know
		n.Text, n.Exited = reason, exited
	}
	return n
}

// Listener is told the news, one piece at a time, in order. It must not wait for other news.
type Listener interface{ HandleEvent(n Event) }

// Subscribe has h hear all news from now on, and those of the past first.
func (w *World) Subscribe(h Listener) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.events {
		h.HandleEvent(n)
	}
	w.listeners[h] = true
}

// Unsubscribe has h hear nothing any more.
func (w *World) Unsubscribe(h Listener) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.listeners, h)
}

// Publish adds n to the news and returns when this process has heard it, and all that came before. If the
// store is lost meanwhile, n is told in the next.
func (w *World) Publish(ctx context.Context, n Event) error {
	for {
		e := w.currentEpoch()
		number, err := e.store.Append(ctx, eventLog, n.encode())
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

// waitDelivered waits until this process has heard that many news of e.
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

// eventLoop passes the news on until the World ends, or its last store.
func (w *World) eventLoop(quit context.Context) {
	for {
		err := w.readEvents(quit, w.currentEpoch().store)
		if quit.Err() != nil || !w.failover(quit, err) {
			w.storeFailed(quit, err)
			return
		}
	}
}

// readEvents passes the news of one store on, and returns how it ended.
func (w *World) readEvents(quit context.Context, store rendezvous.Store) error {
	for i := 0; ; i++ {
		entry, err := store.Get(quit, fmt.Sprintf("%s/%d", eventLog, i))
		if err != nil {
			return err
		}
		w.dispatch(decodeEvent(entry))
	}
}

// storeFailed says how the store ended, unless this process left.
func (w *World) storeFailed(quit context.Context, err error) {
	if quit.Err() != nil {
		return
	}
	w.unregister()
	w.mu.Lock()
	w.storeErr = err
	close(w.changed) // by those who wait for more
	w.changed = make(chan struct{})
	last := Event{Kind: StoreLost, Process: w.server.Process, Text: err.Error()}
	w.mu.Unlock()
	var lost *rendezvous.LostError
	if errors.As(err, &lost) && lost.Dropped {
		last.Process = w.id
	}
	if errors.Is(err, rendezvous.ErrLost) { // otherwise it was closed on purpose: groups live on without news
		w.dispatch(last)
	}
}

// dispatch tells all who listen.
func (w *World) dispatch(n Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch n.Kind {
	case StoreServer:
		w.server = n
	case StandbyServer:
		w.standbys = append(w.standbys, n)
	}
	if n.Kind == StatusQuery || n.Kind == Warning {
		w.events = append(w.events, Event{}) // of no interest to who comes later
	} else {
		w.events = append(w.events, n)
	}
	for h := range w.listeners {
		h.HandleEvent(n)
	}
	close(w.changed)
	w.changed = make(chan struct{})
}

// LostProcesses are those that this process has heard of, by process.
func (w *World) LostProcesses() map[string]Event {
	w.mu.Lock()
	defer w.mu.Unlock()
	dead := map[string]Event{}
	for _, n := range w.events {
		if n.Kind == ProcessLost {
			dead[n.Process] = n
		}
	}
	return dead
}
