package rendezvoustest

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/ringo-ccl/ringo/rendezvous"
)

func getWaits(s *suite) {
	a, b := s.client(), s.client()
	got := make(chan string, 1)
	go func() {
		value, err := a.Get(s.ctx, "late")
		got <- fmt.Sprint(string(value), err)
	}()
	s.put(a, "early", "1", "1") // a blocked Get must not block the client
	s.put(b, "late", "value", "value")
	if v := <-got; v != "value<nil>" {
		s.Errorf("Get = %s", v)
	}
}

func getHonorsContext(s *suite) {
	c := s.client()
	ctx, cancel := context.WithCancelCause(s.ctx)
	got := make(chan error, 1)
	go func() {
		_, err := c.Get(ctx, "never")
		got <- err
	}()
	s.put(c, "early", "1", "1")
	cancel(errors.New("enough"))
	s.wantError("Get", <-got, context.Canceled)
	s.put(c, "never", "after all", "after all")
	s.get(c, "never", "after all")
}

func manyGetsWait(s *suite) {
	// Canceled calls must not count toward any limit on blocked calls.
	c := s.client()
	for i := range 200 {
		ctx, cancel := context.WithCancel(s.ctx)
		cancel()
		if _, err := c.Get(ctx, fmt.Sprint("never", i)); !errors.Is(err, context.Canceled) {
			s.Fatalf("Get %d: %v", i, err)
		}
	}
	var wg sync.WaitGroup
	for i := range 100 {
		wg.Go(func() {
			if value, err := c.Get(s.ctx, fmt.Sprint("key", i)); err != nil || string(value) != fmt.Sprint(i) {
				s.Errorf("Get %d = %q, %v", i, value, err)
			}
		})
	}
	for i := range 100 {
		s.put(c, fmt.Sprint("key", i), fmt.Sprint(i), fmt.Sprint(i))
	}
	wg.Wait()
}

func callsHonorContext(s *suite) {
	c := s.client()
	ctx, cancel := context.WithCancel(s.ctx)
	cancel()
	_, err := c.Put(ctx, "key", nil)
	s.wantError("Put", err, context.Canceled)
	_, err = c.List(ctx, "")
	s.wantError("List", err, context.Canceled)
}

func closeFailsCalls(s *suite) {
	c, other := s.client(), s.client()
	got := make(chan error, 1)
	go func() {
		_, err := c.Get(s.ctx, "never")
		got <- err
	}()
	s.put(c, "early", "1", "1")
	if err := c.Close(); err != nil {
		s.Errorf("Close: %v", err)
	}
	s.wantError("blocked Get", <-got, rendezvous.ErrClosed)
	_, err := c.Get(s.ctx, "early")
	s.wantError("Get", err, rendezvous.ErrClosed)
	_, err = c.Put(s.ctx, "key", nil)
	s.wantError("Put", err, rendezvous.ErrClosed)
	_, err = c.List(s.ctx, "")
	s.wantError("List", err, rendezvous.ErrClosed)
	s.get(other, "early", "1") // other clients are unaffected
}

// droppable is a client that can simulate a crash.
type droppable interface {
	rendezvous.Store
	Drop()
}

// droppable opens a client that implements Drop, or skips the test.
func (s *suite) droppable() droppable {
	s.Helper()
	c := s.client()
	m, ok := c.(droppable)
	if !ok {
		s.Skipf("%T does not implement Drop", c)
	}
	return m
}

func (s *suite) onDisconnect(c rendezvous.Store, log, value string) {
	s.Helper()
	if err := c.OnDisconnect(s.ctx, log, []byte(value)); err != nil {
		s.Fatal(err)
	}
}

func disconnectEventAfterDrop(s *suite) {
	c, observer := s.droppable(), s.client()
	s.onDisconnect(c, "events", "draft")
	s.onDisconnect(c, "events", "final\nword")
	if _, err := c.PutEphemeral(s.ctx, "ephemeral", nil); err != nil {
		s.Fatal(err)
	}
	c.Drop()
	entry, err := observer.Get(s.ctx, "events/0")
	value, exited, reason := rendezvous.ParseDisconnect(entry)
	if err != nil || string(value) != "final\nword" || !exited || reason == "" {
		s.Errorf("got %q, %v", entry, err)
	}
	s.putEphemeral(observer, "ephemeral", "free", "free") // deleted atomically with the event
}

func noDisconnectEventAfterClose(s *suite) {
	c, cleared, observer := s.droppable(), s.droppable(), s.client()
	s.onDisconnect(c, "events", "closed")
	s.onDisconnect(cleared, "events", "cleared")
	s.onDisconnect(cleared, "", "")
	s.putEphemeral(cleared, "ephemeral", "1", "1")
	if err := c.Close(); err != nil {
		s.Fatal(err)
	}
	cleared.Drop()
	// Close is synchronous, but Drop is not. Wait until the dropped client's ephemeral key is
	// deleted, then check that the log is empty.
	for stored := "1"; stored == "1"; {
		b, err := observer.PutEphemeral(s.ctx, "ephemeral", []byte("2"))
		if err != nil {
			s.Fatal(err)
		}
		stored = string(b)
	}
	s.append(observer, "events", "first", 0)
}
