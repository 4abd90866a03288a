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

// Config identifies the World to acquire.
type Config struct {
	// Store is owned by the caller, which closes it after the last Release. If Store is nil, the
	// World opens the store specified by Launch.
	Store rendezvous.Store
	// Launch holds the settings from the launcher's environment.
	Launch rendezvous.Launch
	// Log receives warnings. It must not be nil.
	Log *slog.Logger
}

// World represents this process's membership in a job. It is reference-counted and safe for
// concurrent use.
type World struct {
	id, label string
	key       key
	launch    rendezvous.Launch
	log       *slog.Logger
	standby   *rendezvous.Standby // nil unless this process is a standby

	stop   context.CancelFunc
	reader sync.WaitGroup

	opened  chan struct{} // closed once the store is open or openErr is set
	openErr error
	refs    int // guarded by worlds

	mu        sync.Mutex
	epoch     *epoch
	server    Event           // announcement of the current store server
	standbys  []Event         // in failover order
	peers     map[string]bool // presence keys of all participants in completed exchanges
	events    []Event
	storeErr  error         // set when the event log has ended permanently
	changed   chan struct{} // closed and replaced on every event and failover
	listeners map[Listener]bool
}

// key identifies a World within the process.
type key struct {
	store               rendezvous.Store
	address, job, token string
	serve               bool
}

// worlds is the registry of this process's open Worlds.
var worlds = struct {
	sync.Mutex
	open map[key]*World
}{open: map[key]*World{}}

// Acquire returns a reference to the World identified by c, opening it if necessary. It waits for
// the store until ctx is done. Each successful call must be paired with a Release.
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
			w.unref() // retry: the other caller's context may have caused the failure
		case <-ctx.Done():
			w.unref()
			return nil, context.Cause(ctx)
		}
	}
}

// keyOf returns the registry key for c, or the zero key if the World cannot be shared.
func keyOf(c Config) key {
	switch {
	case c.Store == nil:
		return key{address: c.Launch.Store, job: c.Launch.Job, token: string(c.Launch.Token), serve: c.Launch.OwnsStore()}
	case reflect.ValueOf(c.Store).Comparable():
		return key{store: c.Store}
	}
	return key{}
}

// ref finds or creates the World for k and adds a reference. The first caller must open it.
func ref(k key, c Config) (w *World, first bool) {
	worlds.Lock()
	defer worlds.Unlock()
	if w = worlds.open[k]; w == nil {
		first = true
		w = &World{
			id: rand.Text(), label: processLabel(), key: k, launch: c.Launch, log: c.Log,
			opened: make(chan struct{}), changed: make(chan struct{}),
			listeners: map[Listener]bool{}, peers: map[string]bool{},
		}
		if k != (key{}) {
			worlds.open[k] = w
		}
	}
	w.refs++
	return w, first
}

// unref drops a reference and reports whether it was the last.
func (w *World) unref() (last bool) {
	worlds.Lock()
	defer worlds.Unlock()
	w.refs--
	if last = w.refs == 0; last && worlds.open[w.key] == w {
		delete(worlds.open, w.key)
	}
	return last
}

// unregister removes w from the registry, so that the next Acquire opens a new World.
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

// ID returns the random identifier of this process in events. A restarted process has a new ID.
func (w *World) ID() string { return w.id }

// Label returns this process's host name and PID, for use in messages.
func (w *World) Label() string { return w.label }

// Retain adds a reference, which must be paired with a Release.
func (w *World) Retain() {
	worlds.Lock()
	defer worlds.Unlock()
	w.refs++
}

// open opens the store and starts the event loop.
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

// presencePrefix is the prefix of the ephemeral keys that mark live processes.
const presencePrefix = "there/"

// registerPresence creates this process's presence key and registers its disconnect event.
func (w *World) registerPresence(ctx context.Context, store rendezvous.Store) error {
	if _, err := store.PutEphemeral(ctx, presencePrefix+w.id, []byte(w.label)); err != nil {
		return err
	}
	return store.OnDisconnect(ctx, eventLog, Event{Kind: ProcessLost, Process: w.id, Label: w.label}.encode())
}

// Present reports, for each process ID, whether the process is still a member. During the grace
// period after a failover, every process not known to be lost counts as present.
func (w *World) Present(ctx context.Context, ids []string) (map[string]bool, error) {
	e := w.currentEpoch()
	keys, err := e.store.List(ctx, presencePrefix)
	present := make(map[string]bool, len(ids))
	dead := w.LostProcesses()
	for _, process := range ids {
		_, died := dead[process]
		reconnecting := e.number > 0 && !died && time.Since(e.start) < failoverGrace
		present[process] = reconnecting || slices.Contains(keys, presencePrefix+process)
	}
	return present, err
}

// releaseTimeout limits how long the store server waits for its peers to leave.
const releaseTimeout = 2 * time.Second

// Release drops a reference. The last one removes the process from the job. If this process serves
// the store, it first waits up to 2 s for its peers to leave.
func (w *World) Release() error {
	if !w.unref() {
		return nil
	}
	w.stop()
	w.reader.Wait()
	e := w.currentEpoch() // stable now that the event loop has stopped
	if len(w.peers) > 0 && e.handle != nil {
		e.handle.StopAccepting() // new connections belong to the next job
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
		err = nil // closing the client removes the presence key anyway
	}
	return errors.Join(err, w.close())
}

// Token returns configured if it is not empty, and otherwise the token obtained during rendezvous,
// which may be nil.
func (w *World) Token(configured []byte) []byte {
	if e := w.currentEpoch(); e.handle != nil && len(configured) == 0 {
		return e.handle.Token
	}
	return configured
}

// addPeers records the participants of a completed exchange.
func (w *World) addPeers(peers []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, id := range peers {
		w.peers[presencePrefix+id] = true
	}
}

// waitForPeers polls until all peers have left, the store fails or ctx is done.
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

// close closes the standby listener and the store, if the World opened them.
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
