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

// Exchange is a meeting of ranks at which each learns what all others bring.
type Exchange struct {
	// Name is the meeting's in the store. Each has its own.
	Name string
	// Rank is this process's, of Ranks.
	Rank, WorldSize int
	// Value is what this rank brings.
	Value []byte
	// Waiting, if not nil, is told now and then who has not come yet.
	OnWait func(missing []int)
}

// ResultKey is the key under which the store has what came of the exchange of that name, once all have come.
// Each rank's record is under the name, "/" and its number.
func ResultKey(name string) string { return "held/" + name }

// Exchange brings e.Ranks ranks together and returns what they brought, by rank. Rank 0 collects it for
// all, so that the store has little to do for each.
//
// A process that dies before all have come makes room for one that is started in its place. One that
// finds its rank taken waits for the end of who has it, for as long as it may take to notice that one's
// death; then it returns a *rendezvous.DuplicateRankError. When ctx ends, the error says who has not
// come, and is a *rendezvous.MissingError. ErrFormed says that the ranks have met already without this process.
func (w *World) Exchange(ctx context.Context, e Exchange) ([][]byte, error) {
	m := &exchangeCall{Exchange: e, w: w, start: time.Now()}
	local := record{id: w.id, label: w.label, worldSize: e.WorldSize, value: e.Value}.encode()
	if err := m.register(ctx, local); err != nil {
		return nil, err
	}
	all, err := m.await(ctx)
	if err != nil {
		cleanupCtx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = w.Store().Release(cleanupCtx, m.key(e.Rank)) // nobody is to count on this rank
		return nil, err
	}
	return all, nil
}

// ErrAlreadyFormed says that the ranks of an exchange have met without this process: it was started later than
// they, in the place of one that died.
var ErrAlreadyFormed = errors.New("the ranks have met already")

// ErrAlreadyJoined says that this process takes part in the exchange already, as the same rank.
var ErrAlreadyJoined = errors.New("this process has that rank already")

// exchangeCall is one call of Exchange.
type exchangeCall struct {
	Exchange
	w     *World
	start time.Time
}

func (m *exchangeCall) key(rank int) string { return m.Name + "/" + strconv.Itoa(rank) }

// duplicateRankTimeout is how long a process waits for a rank that another has: the store notices the death of a
// host within about 10 s.
const duplicateRankTimeout = 12 * time.Second

// register takes this process's place.
func (m *exchangeCall) register(ctx context.Context, local []byte) error {
	for backoff := 5 * time.Millisecond; ; backoff = min(2*backoff, 200*time.Millisecond) {
		stored, err := m.w.Store().PutEphemeral(ctx, m.key(m.Rank), local)
		if err != nil && ctx.Err() != nil {
			return m.timeoutError(ctx)
		}
		if err != nil {
			return fmt.Errorf("rank %d cannot say that it is there: %w", m.Rank, err)
		}
		if bytes.Equal(stored, local) {
			return nil
		}
		first, err := decodeRecord(stored)
		if err != nil {
			return fmt.Errorf("what the store has of rank %d: %w", m.Rank, err)
		}
		taken := &rendezvous.DuplicateRankError{Rank: m.Rank, First: first.label, Second: m.w.label}
		switch {
		case first.id == m.w.id:
			return ErrAlreadyJoined
		case time.Since(m.start) > duplicateRankTimeout:
			return taken
		}
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), taken)
		}
	}
}

// await returns what came of the meeting. Rank 0 sees to it that something does.
func (m *exchangeCall) await(ctx context.Context) ([][]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	var collecting sync.WaitGroup
	defer collecting.Wait()
	defer cancel()
	if m.Rank == 0 {
		collecting.Go(func() { m.collect(ctx) })
	}
	for interval := m.pollInterval() / 8; ; interval = m.pollInterval() {
		pollCtx, cancel := context.WithTimeout(ctx, interval)
		packed, err := m.w.Store().Get(pollCtx, ResultKey(m.Name))
		cancel()
		switch {
		case err == nil:
			return m.unpack(packed)
		case ctx.Err() != nil:
			return nil, m.timeoutError(ctx)
		case !errors.Is(err, context.DeadlineExceeded):
			return nil, err
		}
		if err := m.checkProgress(ctx); err != nil {
			return nil, err
		}
	}
}

// pollInterval is the time between two looks at who is missing. Many ranks look less often.
func (m *exchangeCall) pollInterval() time.Duration {
	return 2*time.Second + time.Duration(m.WorldSize)*10*time.Millisecond
}

// collect publishes what all have brought, if they come before ctx ends.
func (m *exchangeCall) collect(ctx context.Context) {
	records, err := m.w.Store().Collect(ctx, m.Name+"/", m.WorldSize)
	if err != nil {
		return // await finds out
	}
	_, _ = m.w.Store().Put(ctx, ResultKey(m.Name), pack(records)) // as above
}

// checkProgress tells who is missing, and finds out whether the ranks count alike: if not, some wait for ranks
// that never come.
func (m *exchangeCall) checkProgress(ctx context.Context) error {
	keys, err := m.w.Store().List(ctx, m.Name+"/")
	if err != nil {
		return nil // await finds out
	}
	missing := m.missingRanks(keys)
	if m.OnWait != nil && len(missing) > 0 {
		m.OnWait(missing)
	}
	if m.Rank == 0 || slices.Contains(missing, 0) {
		return nil
	}
	pollCtx, cancel := context.WithTimeout(ctx, time.Second) // it may go at this moment
	defer cancel()
	first, err := m.w.Store().Get(pollCtx, m.key(0))
	if err != nil {
		return nil
	}
	if r, err := decodeRecord(first); err == nil && r.worldSize != m.WorldSize {
		_, _ = m.w.Store().Put(ctx, ResultKey(m.Name), pack([][]byte{first})) // which rank 0 finds strange, too
		return m.worldSizeError(0, r)
	}
	return nil
}

// worldSizeError says that a rank, whose record is r, counts other ranks than this one.
func (m *exchangeCall) worldSizeError(rank int, r record) error {
	return fmt.Errorf("%w: rank %d (%s) has %d, rank %d (%s) has %d", ErrWorldSize, rank, r.label, r.worldSize, m.Rank, m.w.label, m.WorldSize)
}

// ErrWorldSize says that ranks were started with different world sizes.
var ErrWorldSize = errors.New("ranks have different settings: world size")

// missingRanks reads from the store's keys who is missing.
func (m *exchangeCall) missingRanks(keys []string) (missing []int) {
	present := make(map[string]bool, len(keys))
	for _, key := range keys {
		present[strings.TrimPrefix(key, m.Name+"/")] = true
	}
	for rank := range m.WorldSize {
		if !present[strconv.Itoa(rank)] {
			missing = append(missing, rank)
		}
	}
	return missing
}

// unpack reads what came of the meeting.
func (m *exchangeCall) unpack(packed []byte) ([][]byte, error) {
	records, err := unpack(packed)
	if err != nil {
		return nil, fmt.Errorf("what came of the meeting %s: %w", m.Name, err)
	}
	values := make([][]byte, len(records))
	var peers []string
	defer func() { m.w.addPeers(peers) }()
	for rank, b := range records {
		r, err := decodeRecord(b)
		peers = append(peers, r.id)
		switch {
		case err != nil:
			return nil, fmt.Errorf("what rank %d brought to %s: %w", rank, m.Name, err)
		case r.worldSize != m.WorldSize || len(records) != m.WorldSize && rank == 0:
			return nil, m.worldSizeError(rank, r)
		case rank == m.Rank && r.id != m.w.id:
			return nil, fmt.Errorf("%w: rank %d was %s", ErrAlreadyFormed, rank, r.label)
		}
		values[rank] = r.value
	}
	return values, nil
}

// timeoutError is the error of a meeting whose time is up.
func (m *exchangeCall) timeoutError(ctx context.Context) error {
	listCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	keys, err := m.w.Store().List(listCtx, m.Name+"/")
	if err != nil {
		return fmt.Errorf("%w, and no word from the store on who is missing: %w", context.Cause(ctx), err)
	}
	absent := m.missingRanks(keys)
	return &rendezvous.MissingError{WorldSize: m.WorldSize, Missing: absent, Err: m.timeoutCause(ctx)}
}

// timeoutCause is why ctx ended, and who died meanwhile.
func (m *exchangeCall) timeoutCause(ctx context.Context) error {
	err := ctx.Err()
	if cause := context.Cause(ctx); !errors.Is(cause, err) {
		err = &causeError{cause, err}
	}
	if e := m.w.currentEpoch(); e.handle != nil && e.handle.AcceptError() != nil {
		err = fmt.Errorf("%w: this process, which serves the store, can let nobody in: %w", err, e.handle.AcceptError())
	}
	var dead []string
	for _, n := range m.w.LostProcesses() {
		dead = append(dead, n.Label+": "+n.Text)
	}
	if len(dead) == 0 {
		return err
	}
	slices.Sort(dead)
	return fmt.Errorf("%w (died meanwhile: %s)", err, strings.Join(dead[:min(len(dead), 4)], "; "))
}

// causeError is the error of a context that was given a cause. It reads as the cause and is both.
type causeError struct{ cause, err error }

func (e *causeError) Error() string   { return e.cause.Error() }
func (e *causeError) Unwrap() []error { return []error{e.cause, e.err} }
