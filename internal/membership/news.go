package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// newsLog is where the news are in the store.
const newsLog = "news"

// Kind says what News are about.
type Kind string

const (
	// Death is the end of a process that had not left, as far as the store knows.
	Death Kind = "death"
	// Abort is the end of a group, with its cause in Text.
	Abort Kind = "abort"
	// Question asks the ranks of a group what they are doing. Text is where to answer.
	Question Kind = "question"
	// Notice is something that the ranks of a group should tell people.
	Notice Kind = "notice"
	// Arrival is a process that came late: it waits to be let into a running group. Text is its record.
	Arrival Kind = "arrival"
	// Server is a process that serves the store.
	Server Kind = "server"
	// Heir is a process that could serve the next store. Text is where.
	Heir Kind = "heir"
	// StoreLost is the last of the news: the store is gone without goodbye, or goes on without Process, which
	// is this one. Text says why.
	StoreLost Kind = "store lost"
)

// News is something that all processes of a World hear, in the same order.
type News struct {
	Kind    Kind
	Process string `json:",omitempty"` // whose death
	Who     string `json:",omitempty"` // the same, for people
	Ended   bool   `json:",omitempty"` // its system said that it ended; otherwise it fell silent, and may live
	Group   uint64 `json:",omitempty"` // whose end, or whose question
	Text    string `json:",omitempty"`
}

func (n News) encode() []byte {
	b, _ := json.Marshal(n) // cannot fail: strings and numbers only
	return b
}

// decodeNews never fails: what it cannot read is of no kind.
func decodeNews(entry []byte) (n News) {
	b, ended, how := rendezvous.SplitWill(entry)
	if json.Unmarshal(b, &n) != nil {
		return News{}
	}
	if how != "" { // otherwise who died wrote it, and did not know
		n.Text, n.Ended = how, ended
	}
	return n
}

// Hearer is told the news, one piece at a time, in order. It must not wait for other news.
type Hearer interface{ Hear(n News) }

// Listen has h hear all news from now on, and those of the past first.
func (w *World) Listen(h Hearer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.news {
		h.Hear(n)
	}
	w.ears[h] = true
}

// Ignore has h hear nothing any more.
func (w *World) Ignore(h Hearer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.ears, h)
}

// Tell adds n to the news and returns when this process has heard it, and all that came before. If the
// store is lost meanwhile, n is told in the next.
func (w *World) Tell(ctx context.Context, n News) error {
	for {
		e := w.now()
		number, err := e.store.Append(ctx, newsLog, n.encode())
		if err == nil {
			if err = w.hear(ctx, e, number); err == nil {
				return nil
			}
		}
		if !errors.Is(err, rendezvous.ErrLost) {
			return err
		}
		if none := w.Next(ctx, e.number); none != nil {
			return none
		}
	}
}

// hear waits until this process has heard that many news of e.
func (w *World) hear(ctx context.Context, e *era, number int) error {
	for {
		w.mu.Lock()
		now, count, ends, next := w.era, len(w.news), w.ends, w.heard
		w.mu.Unlock()
		switch {
		case now != e:
			return rendezvous.ErrLost
		case count > e.news+number || ends != nil:
			return nil
		}
		select {
		case <-next:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// read passes the news on until the World ends, or its last store.
func (w *World) read(quit context.Context) {
	for {
		err := w.readStore(quit, w.now().store)
		if quit.Err() != nil || !w.succeed(quit, err) {
			w.ended(quit, err)
			return
		}
	}
}

// readStore passes the news of one store on, and returns how it ended.
func (w *World) readStore(quit context.Context, store rendezvous.Store) error {
	for i := 0; ; i++ {
		entry, err := store.Get(quit, fmt.Sprintf("%s/%d", newsLog, i))
		if err != nil {
			return err
		}
		w.spread(decodeNews(entry))
	}
}

// ended says how the store ended, unless this process left.
func (w *World) ended(quit context.Context, err error) {
	if quit.Err() != nil {
		return
	}
	w.abandon()
	w.mu.Lock()
	w.ends = err
	close(w.heard) // by those who wait for more
	w.heard = make(chan struct{})
	last := News{Kind: StoreLost, Process: w.server.Process, Text: err.Error()}
	w.mu.Unlock()
	var lost *rendezvous.LostError
	if errors.As(err, &lost) && lost.Dropped {
		last.Process = w.id
	}
	if errors.Is(err, rendezvous.ErrLost) { // otherwise it was closed on purpose: groups live on without news
		w.spread(last)
	}
}

// spread tells all who listen.
func (w *World) spread(n News) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch n.Kind {
	case Server:
		w.server = n
	case Heir:
		w.heirs = append(w.heirs, n)
	}
	if n.Kind == Question || n.Kind == Notice {
		w.news = append(w.news, News{}) // of no interest to who comes later
	} else {
		w.news = append(w.news, n)
	}
	for h := range w.ears {
		h.Hear(n)
	}
	close(w.heard)
	w.heard = make(chan struct{})
}

// Deaths are those that this process has heard of, by process.
func (w *World) Deaths() map[string]News {
	w.mu.Lock()
	defer w.mu.Unlock()
	dead := map[string]News{}
	for _, n := range w.news {
		if n.Kind == Death {
			dead[n.Process] = n
		}
	}
	return dead
}
