package main

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/allreduce/allreducetest"
)

func TestFindPrimes(t *testing.T) {
	for name, limit := range map[string]int64{
		"more tasks than workers":  7*taskLen + 500,
		"fewer tasks than workers": 10,
		"an empty result":          taskLen + 1,
	} {
		t.Run(name, func(t *testing.T) {
			allreducetest.Run(t, 4, func(ctx context.Context, g *allreduce.Group) error {
				got, err := findPrimes(ctx, g, limit)
				if err != nil {
					return err
				}

				if g.Rank() == coordinator {
					assert.Equal(t, primesIn(interval{Hi: limit}), got)
				}
				return g.Close()
			})
		})
	}
}
