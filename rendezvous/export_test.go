package rendezvous

// Drop simulates a crash by closing the connection without sending opClose.
func (c *client) Drop() {
	c.conn.Close()
	c.Close()
}

// frameBytes returns the wire encoding of f.
func frameBytes(f frame) []byte { return f.bytes() }

// waits returns the number of calls blocked on name.
func (t *table) waits(name string) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, w := range t.watches[name] {
		n += len(w.waiters)
	}
	return n
}
