package pipeline

import "github.com/ringo-ccl/ringo/pipeline/internal/intranode"

// WithCopyStrategy returns c with a fixed strategy, so that tests reach each one at small sizes.
func (c Config) WithCopyStrategy(strategy intranode.CopyStrategy) Config {
	c.copyStrategy = strategy
	return c
}
