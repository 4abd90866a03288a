package progress

import (
	"sync"
	"sync/atomic"
)

// A Mutex is a lock that may be held while waiting for other ranks. Its waiters sleep on a channel, because a
// goroutine that waits for a [sync.Mutex] stops the virtual time of package testing/synctest. Create one with
// [NewMutex]; the zero value is not usable.
type Mutex struct {
	mu       sync.Mutex
	waiters  atomic.Int32
	unlocked chan struct{}
}

// NewMutex returns an unlocked Mutex.
func NewMutex() Mutex { return Mutex{unlocked: make(chan struct{}, 1)} }

// TryLock locks m if it is unlocked, and reports whether it did.
func (m *Mutex) TryLock() bool { return m.mu.TryLock() }

// Lock locks m.
func (m *Mutex) Lock() {
	m.waiters.Add(1) // first, so that the Unlock after a failed attempt sees it
	for !m.mu.TryLock() {
		<-m.unlocked
	}
	m.waiters.Add(-1)
}

// Unlock unlocks m.
func (m *Mutex) Unlock() {
	m.mu.Unlock()
	if m.waiters.Load() == 0 {
		return
	}

	select {
	case m.unlocked <- struct{}{}:
	default:
	}
}
