package rendezvous

// Drop ends the client as a killed process would: without goodbye.
func (c *client) Drop() {
	c.conn.Close()
	c.Close()
}

// frameBytes is f as it travels.
func frameBytes(f frame) []byte { return f.bytes() }

// waits says how many calls wait for name.
func (t *table) waits(name string) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, w := range t.watches[name] {
		n += len(w.waiters)
	}
	return n
}
