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
	id, label string
	key       key
	launch    rendezvous.Launch
	log       *slog.Logger
	standby   *rendezvous.Standby // of the store; nil if this process is none

	stop   context.CancelFunc
	reader sync.WaitGroup

	opened  chan struct{} // closed when the store is open, or failed is set
	openErr error
	refs    int // guarded by worlds

	mu        sync.Mutex
	epoch     *epoch
	server    Event           // of the store
	standbys  []Event         // in order
	peers     map[string]bool // by their keys in the store: processes that this one has met, who may still need the store when it does not
	events    []Event
	storeErr  error         // why there are no more news
	changed   chan struct{} // closed, and replaced, with each piece of news and each era
	listeners map[Listener]bool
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

// Acquire returns the World that c names, which this process may be in already. It waits for the store
// until ctx ends. Each Enter needs a Leave.
func Acquire(ctx context.Context, c Config) (*World, error) {
	k := keyOf(c)
	for {
		w, first := ref(k, c)
		if first {
			if w.openErr = w.open(ctx, c); w.openErr != nil {
				w.unregister()
			}
			close(w.opened)
			if w.openErr != nil {
				w.unref()
				return nil, w.openErr
			}
			return w, nil
		}
		select {
		case <-w.opened:
			if w.openErr == nil {
				return w, nil
			}
			w.unref() // another's attempt ended, perhaps with another's context
		case <-ctx.Done():
			w.unref()
			return nil, context.Cause(ctx)
		}
	}
}

// keyOf is the key of c's World. The zero key is for Worlds that no other Enter can be meant to find.
func keyOf(c Config) key {
	switch {
	case c.Store == nil:
		return key{address: c.Launch.Store, job: c.Launch.Job, token: string(c.Launch.Token), serve: c.Launch.OwnsStore()}
	case reflect.ValueOf(c.Store).Comparable():
		return key{store: c.Store}
	}
	return key{}
}

// ref counts one more user of the World of k. The first has to open it.
func ref(k key, c Config) (w *World, first bool) {
	worlds.Lock()
	defer worlds.Unlock()
	if w = worlds.open[k]; w == nil {
		first = true
		w = &World{id: rand.Text(), label: processLabel(), key: k, launch: c.Launch, log: c.Log, opened: make(chan struct{}), changed: make(chan struct{}), listeners: map[Listener]bool{}, peers: map[string]bool{}}
		if k != (key{}) {
			worlds.open[k] = w
		}
	}
	w.refs++
	return w, first
}

// unref counts one user less, and says whether it was the last.
func (w *World) unref() (last bool) {
	worlds.Lock()
	defer worlds.Unlock()
	w.refs--
	if last = w.refs == 0; last && worlds.open[w.key] == w {
		delete(worlds.open, w.key)
	}
	return last
}

// unregister has later calls of Enter open a new World: this one's store did not open, or has ended.
func (w *World) unregister() {
	worlds.Lock()
	defer worlds.Unlock()
	if worlds.open[w.key] == w {
		delete(worlds.open, w.key)
	}
}

func processLabel() string {
	host, err := os.Hostname()
	if err != nil || host == "" {
		host = "unknown host"
	}
	return fmt.Sprintf("%s, pid %d", host, os.Getpid())
}

// ID is this process's name in the news: no other process has it, nor an earlier one in its place.
func (w *World) ID() string { return w.id }

// Label is this process for people: its host and number.
func (w *World) Label() string { return w.label }

// Retain counts one more user of the World, for whom there will be a Leave.
func (w *World) Retain() {
	worlds.Lock()
	defer worlds.Unlock()
	w.refs++
}

// open opens the store and begins to read the news.
func (w *World) open(ctx context.Context, c Config) (err error) {
	w.epoch = &epoch{store: c.Store}
	if c.Store == nil {
		if w.epoch.handle, err = rendezvous.Open(ctx, c.Launch, c.Log); err != nil {
			return err
		}
		w.epoch.store = w.epoch.handle
	}
	if err = w.announceRole(ctx); err == nil {
		err = w.registerPresence(ctx, w.epoch.store)
	}
	if err != nil {
		return errors.Join(err, w.close())
	}
	quit, stop := context.WithCancel(context.Background())
	w.stop = stop
	w.reader.Go(func() { w.eventLoop(quit) })
	return nil
}

// presencePrefix begins the keys of the processes that are there.
const presencePrefix = "there/"

// registerPresence says that this process is there, and leaves word for the case that it dies.
func (w *World) registerPresence(ctx context.Context, store rendezvous.Store) error {
	if _, err := store.PutEphemeral(ctx, presencePrefix+w.id, []byte(w.label)); err != nil {
		return err
	}
	return store.OnDisconnect(ctx, eventLog, Event{Kind: ProcessLost, Process: w.id, Label: w.label}.encode())
}

// Present says which of some processes are there, by ID: they have neither left nor died. Those that may
// not have noticed yet that there is a new store count as there.
func (w *World) Present(ctx context.Context, ids []string) (map[string]bool, error) {
	e := w.currentEpoch()
	keys, err := e.store.List(ctx, presencePrefix)
	present := make(map[string]bool, len(ids))
	dead := w.LostProcesses()
	for _, process := range ids {
		_, died := dead[process]
		present[process] = slices.Contains(keys, presencePrefix+process) || e.number > 0 && !died && time.Since(e.start) < failoverGrace
	}
	return present, err
}

// releaseTimeout is how long the process that serves the store waits for the others.
const releaseTimeout = 2 * time.Second

// Release ends the use of the World; with the last the process is gone from it. If this process serves
// the store, it then lets the others leave before it, for up to 2 s.
func (w *World) Release() error {
	if !w.unref() {
		return nil
	}
	w.stop()
	w.reader.Wait()
	e := w.currentEpoch() // nothing changes any more
	if len(w.peers) > 0 && e.handle != nil {
		e.handle.StopAccepting() // who comes from now on belongs to the next job here
	}
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	err := e.store.OnDisconnect(ctx, "", nil)
	if err == nil {
		err = e.store.Release(ctx, presencePrefix+w.id)
	}
	if err == nil && e.handle != nil && e.handle.IsServer {
		waitForPeers(ctx, e.store, w.peers)
	}
	if errors.Is(err, rendezvous.ErrClosed) || errors.Is(err, rendezvous.ErrLost) || errors.Is(err, context.DeadlineExceeded) {
		err = nil // the others know, or learn it from a store that is slow when its client closes
	}
	return errors.Join(err, w.close())
}

// Token is the job's secret, or nil: otherwise's, or one that the processes found where they met.
func (w *World) Token(configured []byte) []byte {
	if e := w.currentEpoch(); e.handle != nil && len(configured) == 0 {
		return e.handle.Token
	}
	return configured
}

// addPeers remembers the processes of an exchange that has come about.
func (w *World) addPeers(peers []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, id := range peers {
		w.peers[presencePrefix+id] = true
	}
}

// waitForPeers returns when none of party is there, or when ctx ends.
func waitForPeers(ctx context.Context, store rendezvous.Store, peers map[string]bool) {
	for backoff := time.Millisecond; ctx.Err() == nil; backoff = min(2*backoff, 20*time.Millisecond) {
		present, err := store.List(ctx, presencePrefix)
		if err != nil || !slices.ContainsFunc(present, func(key string) bool { return peers[key] }) {
			return
		}
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
		}
	}
}

// close closes what open opened.
func (w *World) close() error {
	var errs []error
	if w.standby != nil {
		errs = append(errs, w.standby.Close())
	}
	if e := w.currentEpoch(); e.handle != nil {
		errs = append(errs, e.handle.Close())
	}
	return errors.Join(errs...)
}
