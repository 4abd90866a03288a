package rdzv

// Crash stops the client without sending opClose.
func (c *client) Crash() {
	// Close the connection first, so that the opClose that stop triggers cannot be written.
	c.mu.Lock()
	if c.conn != nil {
		c.conn.conn.Close()
	}
	c.stop(ErrClosed)
	c.mu.Unlock()

	c.wg.Wait()
}
