//go:build unix && !linux

package stream

// Among is for systems that let threads choose a processor.
func (t *Transport) Among(i, n int) {}

// Spread does nothing: see Among.
func (t *Transport) Spread() {}
