package rendezvoustest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/ringo-ccl/ringo/rendezvous"
)

// putEphemeral calls PutEphemeral and checks that the stored value is want.
func (s *suite) putEphemeral(c rendezvous.Store, key, value, want string) {
	s.Helper()
	stored, err := c.PutEphemeral(s.ctx, key, []byte(value))
	if err != nil || string(stored) != want {
		s.Fatalf("PutEphemeral(%q, %.20q) = %.20q, %v; want %.20q", key, value, stored, err, want)
	}
}

// append calls Append and checks that the entry's index is want.
func (s *suite) append(c rendezvous.Store, log, value string, want int) {
	s.Helper()
	number, err := c.Append(s.ctx, log, []byte(value))
	if err != nil || number != want {
		s.Fatalf("Append(%q, %.20q) = %d, %v; want %d", log, value, number, err, want)
	}
}

func ephemeralKeysExpire(s *suite) {
	a, b := s.client(), s.client()
	s.putEphemeral(a, "key", "a", "a")
	s.putEphemeral(b, "key", "b", "a")
	s.put(b, "key", "b", "a")
	s.put(a, "kept", "a", "a")
	s.putEphemeral(a, "kept", "a", "a") // the key remains permanent
	if err := a.Close(); err != nil {
		s.Fatal(err)
	}
	for stored := "a"; stored == "a"; { // deletion may be asynchronous
		value, err := b.PutEphemeral(s.ctx, "key", []byte("b"))
		if err != nil {
			s.Fatal(err)
		}
		stored = string(value)
	}
	s.get(b, "key", "b")
	s.get(b, "kept", "a")
}

func release(s *suite) {
	a, b := s.client(), s.client()
	s.putEphemeral(a, "key", "a", "a")
	s.put(a, "put", "a", "a")
	for _, key := range []string{"key", "unknown", ""} {
		if err := b.Release(s.ctx, key); err != nil {
			s.Errorf("Release(%q) by a non-owner: %v", key, err)
		}
	}
	s.get(b, "key", "a")
	for _, key := range []string{"key", "put"} {
		if err := a.Release(s.ctx, key); err != nil {
			s.Errorf("Release(%q): %v", key, err)
		}
	}
	s.putEphemeral(b, "key", "b", "b")
	s.get(b, "put", "a")
}

// collect calls Collect and checks that it returns want.
func (s *suite) collect(c rendezvous.Store, prefix string, want ...string) {
	s.Helper()
	values, err := c.Collect(s.ctx, prefix, len(want))
	if err != nil || len(values) != len(want) {
		s.Errorf("Collect(%q) = %d values, %v; want %d", prefix, len(values), err, len(want))
		return
	}
	for i, value := range values {
		if string(value) != want[i] {
			s.Errorf("Collect(%q): value %d is %.20q, want %.20q", prefix, i, value, want[i])
		}
	}
}

func collectWaits(s *suite) {
	const ranks = 12
	var want []string
	for rank := range ranks {
		want = append(want, fmt.Sprint("value ", rank))
	}
	var wg sync.WaitGroup
	for rank := range ranks {
		c := s.client()
		wg.Go(func() {
			s.putEphemeral(c, fmt.Sprint("rank/", rank), want[rank], want[rank])
			s.collect(c, "rank/", want...)
			s.collect(c, "rank/", want[:3]...) // a subset
		})
	}
	wg.Wait()
	s.collect(s.client(), "rank/", want...)
	s.put(s.clients[0], "7", "seven", "seven")
	s.put(s.clients[0], "70", "seventy", "seventy")
	s.collect(s.clients[0], "7", "seventy") // a prefix may end in a digit
	ctx, cancel := context.WithCancel(s.ctx)
	cancel()
	_, err := s.clients[0].Collect(ctx, "never", 2)
	s.wantError("Collect", err, context.Canceled)
	for _, n := range []int{0, -1, rendezvous.MaxCollect + 1} {
		if _, err := s.clients[0].Collect(s.ctx, "rank/", n); err == nil || errors.Is(err, rendezvous.ErrClosed) {
			s.Errorf("Collect of %d: %v", n, err)
		}
	}
}

func collectIsAtomic(s *suite) {
	a, b, c := s.client(), s.client(), s.client()
	s.putEphemeral(a, "rank/0", "early", "early")
	got := make(chan error, 1)
	go func() {
		values, err := c.Collect(s.ctx, "rank/", 2)
		if err == nil && string(values[0]) != "late" {
			err = fmt.Errorf("Collect returned deleted value %q", values[0])
		}
		got <- err
	}()
	s.put(c, "after", "", "") // a round trip, so that the Collect is probably blocked by now
	if err := a.Release(s.ctx, "rank/0"); err != nil {
		s.Fatal(err)
	}
	s.putEphemeral(b, "rank/1", "1", "1")
	s.putEphemeral(a, "rank/0", "late", "late")
	if err := <-got; err != nil {
		s.Error(err)
	}
	s.collect(b, "rank/", "late", "1")
	if err := a.Release(s.ctx, "rank/0"); err != nil {
		s.Fatal(err)
	}
	s.putEphemeral(b, "rank/0", "latest", "latest")
	s.collect(c, "rank/", "latest", "1") // must not be a stale cached result
}

func collectLargeValues(s *suite) {
	c := s.client()
	var want []string
	for i := range 3 {
		want = append(want, strings.Repeat(fmt.Sprint(i), rendezvous.MaxValue))
		s.put(c, fmt.Sprint("large/", i), want[i], want[i])
	}
	s.collect(s.client(), "large/", want...)
}

func logsAreNumbered(s *suite) {
	a, b := s.client(), s.client()
	s.append(a, "log", "first", 0)
	s.append(b, "log", "second", 1)
	s.append(a, "log", "first", 2)
	s.put(a, "log/3", "taken", "taken")
	s.append(a, "log", "", 4)
	s.append(a, "log/1", "a log of its own", 0)
	for i, want := range []string{"first", "second", "first", "taken", ""} {
		s.get(b, fmt.Sprint("log/", i), want)
	}
	var wg sync.WaitGroup
	numbers := make([]int, 8)
	for i := range numbers {
		wg.Go(func() {
			var err error
			if numbers[i], err = b.Append(s.ctx, "race", nil); err != nil {
				s.Error(err)
			}
		})
	}
	wg.Wait()
	sum := 0
	for _, number := range numbers {
		sum += 1 << number
	}
	if sum != 1<<len(numbers)-1 {
		s.Errorf("%d concurrent appends returned indexes %v", len(numbers), numbers)
	}
	if _, err := a.Append(s.ctx, "", nil); err == nil {
		s.Error("Append accepted an empty log name")
	}
}
