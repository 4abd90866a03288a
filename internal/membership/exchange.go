package membership

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// Exchange describes an out-of-band allgather through the store.
type Exchange struct {
	// Name is the key prefix in the store. It must be unique to this exchange.
	Name string
	// Rank is the caller's index among the WorldSize participants.
	Rank, WorldSize int
	// Value is this rank's input.
	Value []byte
	// OnWait, if not nil, is called periodically with the ranks that have not arrived.
	OnWait func(missing []int)
}

// ResultKey returns the store key of the named exchange's result. The inputs are stored under name
// + "/" + rank.
func ResultKey(name string) string { return "held/" + name }

// Exchange waits for e.WorldSize ranks and returns their values, indexed by rank. Rank 0 gathers
// the values and publishes one compressed result, which keeps the load on the store low.
//
// A process that dies before the exchange completes can be replaced. If the rank is already
// registered, Exchange waits long enough to detect the failure of its owner, then returns a
// *rendezvous.DuplicateRankError. It returns a *rendezvous.MissingError if ctx is done first, and
// ErrAlreadyFormed if the exchange completed without this process.
func (w *World) Exchange(ctx context.Context, e Exchange) ([][]byte, error) {
	x := &exchangeCall{Exchange: e, w: w, start: time.Now()}
	local := record{id: w.id, label: w.label, worldSize: e.WorldSize, value: e.Value}.encode()
	if err := x.register(ctx, local); err != nil {
		return nil, err
	}
	all, err := x.await(ctx)
	if err != nil {
		cleanupCtx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = w.Store().Release(cleanupCtx, x.key(e.Rank)) // withdraw this rank
		return nil, err
	}
	return all, nil
}

// ErrAlreadyFormed indicates that the exchange completed with another process in this rank,
// typically because the caller was restarted after a failure.
var ErrAlreadyFormed = errors.New("rendezvous already completed")

// ErrAlreadyJoined indicates that this process has already registered the same rank.
var ErrAlreadyJoined = errors.New("this process has already joined with that rank")

// exchangeCall holds the state of one Exchange call.
type exchangeCall struct {
	Exchange
	w     *World
	start time.Time
}

func (x *exchangeCall) key(rank int) string { return x.Name + "/" + strconv.Itoa(rank) }

// duplicateRankTimeout limits the wait for a rank that another process has registered. It exceeds
// the roughly 10 s that the store needs to detect a host failure.
const duplicateRankTimeout = 12 * time.Second

// register stores this rank's record under an ephemeral key.
func (x *exchangeCall) register(ctx context.Context, local []byte) error {
	for backoff := 5 * time.Millisecond; ; backoff = min(2*backoff, 200*time.Millisecond) {
		stored, err := x.w.Store().PutEphemeral(ctx, x.key(x.Rank), local)
		if err != nil && ctx.Err() != nil {
			return x.timeoutError(ctx)
		}
		if err != nil {
			return fmt.Errorf("register rank %d: %w", x.Rank, err)
		}
		if bytes.Equal(stored, local) {
			return nil
		}
		first, err := decodeRecord(stored)
		if err != nil {
			return fmt.Errorf("decode record of rank %d: %w", x.Rank, err)
		}
		taken := &rendezvous.DuplicateRankError{Rank: x.Rank, First: first.label, Second: x.w.label}
		switch {
		case first.id == x.w.id:
			return ErrAlreadyJoined
		case time.Since(x.start) > duplicateRankTimeout:
			return taken
		}
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), taken)
		}
	}
}

// await waits for the result. On rank 0 it also produces it.
func (x *exchangeCall) await(ctx context.Context) ([][]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	var collecting sync.WaitGroup
	defer collecting.Wait()
	defer cancel()
	if x.Rank == 0 {
		collecting.Go(func() { x.collect(ctx) })
	}
	for interval := x.pollInterval() / 8; ; interval = x.pollInterval() {
		pollCtx, cancel := context.WithTimeout(ctx, interval)
		packed, err := x.w.Store().Get(pollCtx, ResultKey(x.Name))
		cancel()
		switch {
		case err == nil:
			return x.unpack(packed)
		case ctx.Err() != nil:
			return nil, x.timeoutError(ctx)
		case !errors.Is(err, context.DeadlineExceeded):
			return nil, err
		}
		if err := x.checkProgress(ctx); err != nil {
			return nil, err
		}
	}
}

// pollInterval returns the time between progress checks, which grows with the world size.
func (x *exchangeCall) pollInterval() time.Duration {
	return 2*time.Second + time.Duration(x.WorldSize)*10*time.Millisecond
}

// collect waits for all records and publishes them as the result.
func (x *exchangeCall) collect(ctx context.Context) {
	records, err := x.w.Store().Collect(ctx, x.Name+"/", x.WorldSize)
	if err != nil {
		return // await reports store failures and timeouts
	}
	_, _ = x.w.Store().Put(ctx, ResultKey(x.Name), pack(records)) // likewise
}

// checkProgress reports the missing ranks to OnWait. It also compares the world size with rank 0's,
// since a mismatch would leave ranks waiting for peers that do not exist.
func (x *exchangeCall) checkProgress(ctx context.Context) error {
	keys, err := x.w.Store().List(ctx, x.Name+"/")
	if err != nil {
		return nil // await reports store failures and timeouts
	}
	missing := x.missingRanks(keys)
	if x.OnWait != nil && len(missing) > 0 {
		x.OnWait(missing)
	}
	if x.Rank == 0 || slices.Contains(missing, 0) {
		return nil
	}
	pollCtx, cancel := context.WithTimeout(ctx, time.Second) // the key may have been deleted
	defer cancel()
	first, err := x.w.Store().Get(pollCtx, x.key(0))
	if err != nil {
		return nil
	}
	if r, err := decodeRecord(first); err == nil && r.worldSize != x.WorldSize {
		// Publish an incomplete result so that rank 0 fails too.
		_, _ = x.w.Store().Put(ctx, ResultKey(x.Name), pack([][]byte{first}))
		return x.worldSizeError(0, r)
	}
	return nil
}

// worldSizeError returns the error for a peer whose record r has a different world size.
func (x *exchangeCall) worldSizeError(rank int, r record) error {
	return fmt.Errorf("%w: rank %d (%s) has %d, rank %d (%s) has %d",
		ErrWorldSize, rank, r.label, r.worldSize, x.Rank, x.w.label, x.WorldSize)
}

// ErrWorldSize indicates that ranks were started with different world sizes.
var ErrWorldSize = errors.New("ranks have different settings: world size")

// missingRanks returns the ranks that have no record among keys.
func (x *exchangeCall) missingRanks(keys []string) (missing []int) {
	present := make(map[string]bool, len(keys))
	for _, key := range keys {
		present[strings.TrimPrefix(key, x.Name+"/")] = true
	}
	for rank := range x.WorldSize {
		if !present[strconv.Itoa(rank)] {
			missing = append(missing, rank)
		}
	}
	return missing
}

// unpack decodes and validates the result.
func (x *exchangeCall) unpack(packed []byte) ([][]byte, error) {
	records, err := unpack(packed)
	if err != nil {
		return nil, fmt.Errorf("decode result of exchange %s: %w", x.Name, err)
	}
	values := make([][]byte, len(records))
	var peers []string
	defer func() { x.w.addPeers(peers) }()
	for rank, b := range records {
		r, err := decodeRecord(b)
		peers = append(peers, r.id)
		switch {
		case err != nil:
			return nil, fmt.Errorf("decode record of rank %d in exchange %s: %w", rank, x.Name, err)
		case r.worldSize != x.WorldSize || len(records) != x.WorldSize && rank == 0:
			return nil, x.worldSizeError(rank, r)
		case rank == x.Rank && r.id != x.w.id:
			return nil, fmt.Errorf("%w: rank %d was %s", ErrAlreadyFormed, rank, r.label)
		}
		values[rank] = r.value
	}
	return values, nil
}

// timeoutError returns an error that lists the missing ranks after ctx is done.
func (x *exchangeCall) timeoutError(ctx context.Context) error {
	listCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	keys, err := x.w.Store().List(listCtx, x.Name+"/")
	if err != nil {
		return fmt.Errorf("%w (cannot list the missing ranks: %w)", context.Cause(ctx), err)
	}
	absent := x.missingRanks(keys)
	return &rendezvous.MissingError{WorldSize: x.WorldSize, Missing: absent, Err: x.timeoutCause(ctx)}
}

// timeoutCause returns ctx's error, annotated with any accept error and lost processes.
func (x *exchangeCall) timeoutCause(ctx context.Context) error {
	err := ctx.Err()
	if cause := context.Cause(ctx); !errors.Is(cause, err) {
		err = &causeError{cause, err}
	}
	if e := x.w.currentEpoch(); e.handle != nil && e.handle.AcceptError() != nil {
		err = fmt.Errorf("%w: the store server in this process cannot accept connections: %w", err, e.handle.AcceptError())
	}
	var dead []string
	for _, ev := range x.w.LostProcesses() {
		dead = append(dead, ev.Label+": "+ev.Text)
	}
	if len(dead) == 0 {
		return err
	}
	slices.Sort(dead)
	return fmt.Errorf("%w (lost processes: %s)", err, strings.Join(dead[:min(len(dead), 4)], "; "))
}

// causeError prints as a context's cause and wraps both the cause and the context's error.
type causeError struct{ cause, err error }

func (e *causeError) Error() string   { return e.cause.Error() }
func (e *causeError) Unwrap() []error { return []error{e.cause, e.err} }
