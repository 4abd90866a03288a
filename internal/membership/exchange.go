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
	Rank, Ranks int
	// Value is what this rank brings.
	Value []byte
	// Waiting, if not nil, is told now and then who has not come yet.
	Waiting func(missing []int)
}

// Held is the key under which the store has what came of the exchange of that name, once all have come.
// Each rank's record is under the name, "/" and its number.
func Held(name string) string { return "held/" + name }

// Exchange brings e.Ranks ranks together and returns what they brought, by rank. Rank 0 collects it for
// all, so that the store has little to do for each.
//
// A process that dies before all have come makes room for one that is started in its place. One that
// finds its rank taken waits for the end of who has it, for as long as it may take to notice that one's
// death; then it returns a *rendezvous.DuplicateRankError. When ctx ends, the error says who has not
// come, and is a *rendezvous.MissingError. ErrFormed says that the ranks have met already without this process.
func (w *World) Exchange(ctx context.Context, e Exchange) ([][]byte, error) {
	m := &meeting{Exchange: e, w: w, born: time.Now()}
	mine := record{id: w.id, who: w.who, ranks: e.Ranks, value: e.Value}.encode()
	if err := m.sit(ctx, mine); err != nil {
		return nil, err
	}
	all, err := m.await(ctx)
	if err != nil {
		last, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = w.Store().Release(last, m.key(e.Rank)) // nobody is to count on this rank
		return nil, err
	}
	return all, nil
}

// ErrFormed says that the ranks of an exchange have met without this process: it was started later than
// they, in the place of one that died.
var ErrFormed = errors.New("the ranks have met already")

// ErrSeated says that this process takes part in the exchange already, as the same rank.
var ErrSeated = errors.New("this process has that rank already")

// meeting is one call of Exchange.
type meeting struct {
	Exchange
	w    *World
	born time.Time
}

func (m *meeting) key(rank int) string { return m.Name + "/" + strconv.Itoa(rank) }

// heirTime is how long a process waits for a rank that another has: the store notices the death of a
// host within about 10 s.
const heirTime = 12 * time.Second

// sit takes this process's place.
func (m *meeting) sit(ctx context.Context, mine []byte) error {
	for pause := 5 * time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		stored, err := m.w.Store().Hold(ctx, m.key(m.Rank), mine)
		if err != nil && ctx.Err() != nil {
			return m.missing(ctx)
		}
		if err != nil {
			return fmt.Errorf("rank %d cannot say that it is there: %w", m.Rank, err)
		}
		if bytes.Equal(stored, mine) {
			return nil
		}
		first, err := decodeRecord(stored)
		if err != nil {
			return fmt.Errorf("what the store has of rank %d: %w", m.Rank, err)
		}
		taken := &rendezvous.DuplicateRankError{Rank: m.Rank, First: first.who, Second: m.w.who}
		switch {
		case first.id == m.w.id:
			return ErrSeated
		case time.Since(m.born) > heirTime:
			return taken
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), taken)
		}
	}
}

// await returns what came of the meeting. Rank 0 sees to it that something does.
func (m *meeting) await(ctx context.Context) ([][]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	var collecting sync.WaitGroup
	defer collecting.Wait()
	defer cancel()
	if m.Rank == 0 {
		collecting.Go(func() { m.collect(ctx) })
	}
	for look := m.every() / 8; ; look = m.every() {
		tick, cancel := context.WithTimeout(ctx, look)
		packed, err := m.w.Store().Get(tick, Held(m.Name))
		cancel()
		switch {
		case err == nil:
			return m.unpack(packed)
		case ctx.Err() != nil:
			return nil, m.missing(ctx)
		case !errors.Is(err, context.DeadlineExceeded):
			return nil, err
		}
		if err := m.look(ctx); err != nil {
			return nil, err
		}
	}
}

// every is the time between two looks at who is missing. Many ranks look less often.
func (m *meeting) every() time.Duration {
	return 2*time.Second + time.Duration(m.Ranks)*10*time.Millisecond
}

// collect publishes what all have brought, if they come before ctx ends.
func (m *meeting) collect(ctx context.Context) {
	records, err := m.w.Store().Collect(ctx, m.Name+"/", m.Ranks)
	if err != nil {
		return // await finds out
	}
	_, _ = m.w.Store().Put(ctx, Held(m.Name), pack(records)) // as above
}

// look tells who is missing, and finds out whether the ranks count alike: if not, some wait for ranks
// that never come.
func (m *meeting) look(ctx context.Context) error {
	keys, err := m.w.Store().List(ctx, m.Name+"/")
	if err != nil {
		return nil // await finds out
	}
	missing := m.absent(keys)
	if m.Waiting != nil && len(missing) > 0 {
		m.Waiting(missing)
	}
	if m.Rank == 0 || slices.Contains(missing, 0) {
		return nil
	}
	tick, cancel := context.WithTimeout(ctx, time.Second) // it may go at this moment
	defer cancel()
	first, err := m.w.Store().Get(tick, m.key(0))
	if err != nil {
		return nil
	}
	if r, err := decodeRecord(first); err == nil && r.ranks != m.Ranks {
		_, _ = m.w.Store().Put(ctx, Held(m.Name), pack([][]byte{first})) // which rank 0 finds strange, too
		return m.miscount(0, r)
	}
	return nil
}

// miscount says that a rank, whose record is r, counts other ranks than this one.
func (m *meeting) miscount(rank int, r record) error {
	return fmt.Errorf("%w: rank %d (%s) has %d, rank %d (%s) has %d", ErrMiscount, rank, r.who, r.ranks, m.Rank, m.w.who, m.Ranks)
}

// ErrMiscount says that ranks were started with different world sizes.
var ErrMiscount = errors.New("ranks have different settings: world size")

// absent reads from the store's keys who is missing.
func (m *meeting) absent(keys []string) (missing []int) {
	here := make(map[string]bool, len(keys))
	for _, key := range keys {
		here[strings.TrimPrefix(key, m.Name+"/")] = true
	}
	for rank := range m.Ranks {
		if !here[strconv.Itoa(rank)] {
			missing = append(missing, rank)
		}
	}
	return missing
}

// unpack reads what came of the meeting.
func (m *meeting) unpack(packed []byte) ([][]byte, error) {
	records, err := unpack(packed)
	if err != nil {
		return nil, fmt.Errorf("what came of the meeting %s: %w", m.Name, err)
	}
	values := make([][]byte, len(records))
	var party []string
	defer func() { m.w.meets(party) }()
	for rank, b := range records {
		r, err := decodeRecord(b)
		party = append(party, r.id)
		switch {
		case err != nil:
			return nil, fmt.Errorf("what rank %d brought to %s: %w", rank, m.Name, err)
		case r.ranks != m.Ranks || len(records) != m.Ranks && rank == 0:
			return nil, m.miscount(rank, r)
		case rank == m.Rank && r.id != m.w.id:
			return nil, fmt.Errorf("%w: rank %d was %s", ErrFormed, rank, r.who)
		}
		values[rank] = r.value
	}
	return values, nil
}

// missing is the error of a meeting whose time is up.
func (m *meeting) missing(ctx context.Context) error {
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	keys, err := m.w.Store().List(last, m.Name+"/")
	if err != nil {
		return fmt.Errorf("%w, and no word from the store on who is missing: %w", context.Cause(ctx), err)
	}
	absent := m.absent(keys)
	return &rendezvous.MissingError{Ranks: m.Ranks, Missing: absent, Err: m.because(ctx)}
}

// because is why ctx ended, and who died meanwhile.
func (m *meeting) because(ctx context.Context) error {
	err := ctx.Err()
	if cause := context.Cause(ctx); !errors.Is(cause, err) {
		err = &ended{cause, err}
	}
	if e := m.w.now(); e.meeting != nil && e.meeting.Trouble() != nil {
		err = fmt.Errorf("%w: this process, which serves the store, can let nobody in: %w", err, e.meeting.Trouble())
	}
	var dead []string
	for _, n := range m.w.Deaths() {
		dead = append(dead, n.Who+": "+n.Text)
	}
	if len(dead) == 0 {
		return err
	}
	slices.Sort(dead)
	return fmt.Errorf("%w (died meanwhile: %s)", err, strings.Join(dead[:min(len(dead), 4)], "; "))
}

// ended is the error of a context that was given a cause. It reads as the cause and is both.
type ended struct{ cause, err error }

func (e *ended) Error() string   { return e.cause.Error() }
func (e *ended) Unwrap() []error { return []error{e.cause, e.err} }
