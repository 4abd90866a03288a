package membership

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// Config says which World to enter.
type Config struct {
	// Store is the caller's, who closes it after the last Leave. Nil: the one that Launch names.
	Store rendezvous.Store
	// Launch is what the environment says.
	Launch rendezvous.Launch
	// Log takes warnings.
	Log *slog.Logger
}

// World is this process's part in a job. Its methods may be called from any goroutine.
type World struct {
	id, who string
	key     key
	launch  rendezvous.Launch
	log     *slog.Logger
	heir    *rendezvous.Heir // of the store; nil if this process is none

	stop   context.CancelFunc
	reader sync.WaitGroup

	opened chan struct{} // closed when the store is open, or failed is set
	failed error
	users  int // guarded by worlds

	mu     sync.Mutex
	era    *era
	server News            // of the store
	heirs  []News          // in order
	party  map[string]bool // by their keys in the store: processes that this one has met, who may still need the store when it does not
	news   []News
	ends   error         // why there are no more news
	heard  chan struct{} // closed, and replaced, with each piece of news and each era
	ears   map[Hearer]bool
}

// key tells Worlds apart.
type key struct {
	store               rendezvous.Store
	address, job, token string
	serve               bool
}

// worlds are those of this process that are in use.
var worlds = struct {
	sync.Mutex
	open map[key]*World
}{open: map[key]*World{}}

// Enter returns the World that c names, which this process may be in already. It waits for the store
// until ctx ends. Each Enter needs a Leave.
func Enter(ctx context.Context, c Config) (*World, error) {
	k := keyOf(c)
	for {
		w, first := find(k, c)
		if first {
			if w.failed = w.open(ctx, c); w.failed != nil {
				w.abandon()
			}
			close(w.opened)
			if w.failed != nil {
				w.forget()
				return nil, w.failed
			}
			return w, nil
		}
		select {
		case <-w.opened:
			if w.failed == nil {
				return w, nil
			}
			w.forget() // another's attempt ended, perhaps with another's context
		case <-ctx.Done():
			w.forget()
			return nil, context.Cause(ctx)
		}
	}
}

// keyOf is the key of c's World. The zero key is for Worlds that no other Enter can be meant to find.
func keyOf(c Config) key {
	switch {
	case c.Store == nil:
		return key{address: c.Launch.Store, job: c.Launch.Job, token: string(c.Launch.Token), serve: c.Launch.EndsStore()}
	case reflect.ValueOf(c.Store).Comparable():
		return key{store: c.Store}
	}
	return key{}
}

// find counts one more user of the World of k. The first has to open it.
func find(k key, c Config) (w *World, first bool) {
	worlds.Lock()
	defer worlds.Unlock()
	if w = worlds.open[k]; w == nil {
		first = true
		w = &World{id: rand.Text(), who: whoThisIs(), key: k, launch: c.Launch, log: c.Log, opened: make(chan struct{}), heard: make(chan struct{}), ears: map[Hearer]bool{}, party: map[string]bool{}}
		if k != (key{}) {
			worlds.open[k] = w
		}
	}
	w.users++
	return w, first
}

// forget counts one user less, and says whether it was the last.
func (w *World) forget() (last bool) {
	worlds.Lock()
	defer worlds.Unlock()
	w.users--
	if last = w.users == 0; last && worlds.open[w.key] == w {
		delete(worlds.open, w.key)
	}
	return last
}

// abandon has later calls of Enter open a new World: this one's store did not open, or has ended.
func (w *World) abandon() {
	worlds.Lock()
	defer worlds.Unlock()
	if worlds.open[w.key] == w {
		delete(worlds.open, w.key)
	}
}

func whoThisIs() string {
	host, err := os.Hostname()
	if err != nil || host == "" {
		host = "unknown host"
	}
	return fmt.Sprintf("%s, pid %d", host, os.Getpid())
}

// ID is this process's name in the news: no other process has it, nor an earlier one in its place.
func (w *World) ID() string { return w.id }

// Who is this process for people: its host and number.
func (w *World) Who() string { return w.who }

// Stay counts one more user of the World, for whom there will be a Leave.
func (w *World) Stay() {
	worlds.Lock()
	defer worlds.Unlock()
	w.users++
}

// open opens the store and begins to read the news.
func (w *World) open(ctx context.Context, c Config) (err error) {
	w.era = &era{store: c.Store}
	if c.Store == nil {
		if w.era.meeting, err = rendezvous.Open(ctx, c.Launch, c.Log); err != nil {
			return err
		}
		w.era.store = w.era.meeting
	}
	if err = w.offer(ctx); err == nil {
		err = w.present(ctx, w.era.store)
	}
	if err != nil {
		return errors.Join(err, w.close())
	}
	quit, stop := context.WithCancel(context.Background())
	w.stop = stop
	w.reader.Go(func() { w.read(quit) })
	return nil
}

// presence begins the keys of the processes that are there.
const presence = "there/"

// present says that this process is there, and leaves word for the case that it dies.
func (w *World) present(ctx context.Context, store rendezvous.Store) error {
	if _, err := store.Hold(ctx, presence+w.id, []byte(w.who)); err != nil {
		return err
	}
	return store.Will(ctx, newsLog, News{Kind: Death, Process: w.id, Who: w.who}.encode())
}

// Present says which of some processes are there, by ID: they have neither left nor died. Those that may
// not have noticed yet that there is a new store count as there.
func (w *World) Present(ctx context.Context, of []string) (map[string]bool, error) {
	e := w.now()
	keys, err := e.store.List(ctx, presence)
	there := make(map[string]bool, len(of))
	dead := w.Deaths()
	for _, process := range of {
		_, died := dead[process]
		there[process] = slices.Contains(keys, presence+process) || e.number > 0 && !died && time.Since(e.begun) < lateTime
	}
	return there, err
}

// leaveTime is how long the process that serves the store waits for the others.
const leaveTime = 2 * time.Second

// Leave ends the use of the World; with the last the process is gone from it. If this process serves
// the store, it then lets the others leave before it, for up to 2 s.
func (w *World) Leave() error {
	if !w.forget() {
		return nil
	}
	w.stop()
	w.reader.Wait()
	e := w.now() // nothing changes any more
	if len(w.party) > 0 && e.meeting != nil {
		e.meeting.Retire() // who comes from now on belongs to the next job here
	}
	ctx, cancel := context.WithTimeout(context.Background(), leaveTime)
	defer cancel()
	err := e.store.Will(ctx, "", nil)
	if err == nil {
		err = e.store.Release(ctx, presence+w.id)
	}
	if err == nil && e.meeting != nil && e.meeting.Serves {
		awaitOthers(ctx, e.store, w.party)
	}
	if errors.Is(err, rendezvous.ErrClosed) || errors.Is(err, rendezvous.ErrLost) || errors.Is(err, context.DeadlineExceeded) {
		err = nil // the others know, or learn it from a store that is slow when its client closes
	}
	return errors.Join(err, w.close())
}

// Token is the job's secret, or nil: otherwise's, or one that the processes found where they met.
func (w *World) Token(otherwise []byte) []byte {
	if e := w.now(); e.meeting != nil && len(otherwise) == 0 {
		return e.meeting.Token
	}
	return otherwise
}

// meets remembers the processes of an exchange that has come about.
func (w *World) meets(party []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, id := range party {
		w.party[presence+id] = true
	}
}

// awaitOthers returns when none of party is there, or when ctx ends.
func awaitOthers(ctx context.Context, store rendezvous.Store, party map[string]bool) {
	for pause := time.Millisecond; ctx.Err() == nil; pause = min(2*pause, 20*time.Millisecond) {
		there, err := store.List(ctx, presence)
		if err != nil || !slices.ContainsFunc(there, func(key string) bool { return party[key] }) {
			return
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}

// close closes what open opened.
func (w *World) close() error {
	var errs []error
	if w.heir != nil {
		errs = append(errs, w.heir.Close())
	}
	if e := w.now(); e.meeting != nil {
		errs = append(errs, e.meeting.Close())
	}
	return errors.Join(errs...)
}
