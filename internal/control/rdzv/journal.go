package rdzv

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"time"

	"github.com/ringo-ccl/ringo/internal/sys/sleep"
)

// saveRetryInterval is the pause after a failed save.
const saveRetryInterval = 250 * time.Millisecond

// errNotSaved is temporary. A write that fails with it may still take effect.
var errNotSaved = errors.New("the server cannot save its state")

// journal collects the changes to a table that are not yet in its Storage. The table's lock guards it.
//
// The table changes at once, but a session holds back each response until the changes that precede it
// are saved, so no client learns of anything that a crash could undo. All changes that arrive during one
// save share the next:
//
//	a change --> next --saveLoop takes it--> saving --Save returns--> done
//	              ^                             |
//	              +--- its changes, on error ---+
type journal struct {
	wake   chan struct{} // signals that next is set
	next   *save         // nil if nothing has changed since saving began
	saving *save         // nil between saves
	err    error         // of the latest save
}

// save is one call of Storage.Save. It contains whole transactions.
type save struct {
	changes map[string][]byte
	done    chan struct{}
	err     error // set before done is closed
}

// record notes a change to a record. A nil journal ignores it.
func (j *journal) record(name string, value []byte) {
	if j == nil {
		return
	}
	if j.next == nil {
		j.next = &save{changes: make(map[string][]byte), done: make(chan struct{})}
		signal(j.wake)
	}
	j.next.changes[name] = value
}

// failure returns the error of the latest save. New writes fail with it, so that they do not pile up.
func (j *journal) failure() error {
	if j == nil {
		return nil
	}
	return j.err
}

// pendingSave returns the save that will complete the changes so far, or nil if they are saved.
func (t *table) pendingSave() *save {
	if t.journal == nil {
		return nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.journal.next != nil {
		return t.journal.next
	}
	return t.journal.saving
}

// awaitSaved waits until the changes so far are saved, however many attempts that takes. It returns
// false if ctx is done first.
func (t *table) awaitSaved(ctx context.Context) bool {
	for s := t.pendingSave(); s != nil; s = t.pendingSave() {
		select {
		case <-s.done:
		case <-ctx.Done():
			return false
		}
		if s.err == nil {
			break
		}
	}
	return true
}

// saveLoop saves the table's changes until it is closed.
func (t *table) saveLoop(storage Storage, log *slog.Logger) {
	failing := false
	for closed := false; !closed; {
		select {
		case <-t.journal.wake:
		case <-t.closed:
		}
		closed = isDone(t.closed) // before the save, which then includes the last change

		s := t.beginSave()
		if s == nil {
			continue
		}
		err := storage.Save(s.changes)
		t.endSave(s, err)

		switch {
		case err != nil && !failing:
			log.Warn("rendezvous store cannot save its state; requests fail until it can", "reason", err)
		case err == nil && failing:
			log.Info("rendezvous store can save its state again")
		}
		failing = err != nil
		if failing {
			sleep.UnlessClosed(t.closed, saveRetryInterval)
		}
	}
}

func (t *table) beginSave() *save {
	t.mu.Lock()
	defer t.mu.Unlock()

	j := t.journal
	j.saving = j.next
	j.next = nil
	return j.saving
}

func (t *table) endSave(s *save, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	j := t.journal
	if err != nil {
		s.err = fmt.Errorf("%w: %w", errNotSaved, err)
		if j.next != nil {
			maps.Copy(s.changes, j.next.changes) // the later change to a record wins
		}
		for name, value := range s.changes {
			j.record(name, value)
		}
	}

	j.saving = nil
	j.err = s.err
	close(s.done)
}
