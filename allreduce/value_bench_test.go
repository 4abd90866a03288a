package allreduce_test

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
)

// BenchmarkValue measures the encoding and decoding of Go values, in a group of one rank.
func BenchmarkValue(b *testing.B) {
	type record struct {
		Word   string
		Count  int
		Weight float64
		Seen   time.Time
		Limit  *int
	}
	plain := record{"ring", 7, 0.5, time.Now(), new(1)}
	patched := record{"ring", 7, 0.5, time.Now(), new(0)}
	settings := map[string]any{}
	for i := range 100 {
		settings[strconv.Itoa(i)] = map[string]any{"name": "adam", "betas": []any{0.9, 0.99}}
	}

	b.Run("string", benchmarkValue("ring"))
	b.Run("floats", benchmarkValue(slices.Repeat([]float32{1.5}, 10_000)))
	b.Run("settings", benchmarkValue(settings))
	b.Run("record", benchmarkValue(plain))
	b.Run("records", benchmarkValue(slices.Repeat([]record{plain}, 10_000)))
	b.Run("patched record", benchmarkValue(patched))
	b.Run("patched records", benchmarkValue(slices.Repeat([]record{patched}, 10_000)))
}

func benchmarkValue[T any](value T) func(*testing.B) {
	return func(b *testing.B) {
		requireNoErrors(b, runGroup(b, 1, allreduce.Config{}, func(ctx context.Context, g *allreduce.Group) error {
			for b.Loop() {
				if _, err := allreduce.BroadcastValue(ctx, g, value, 0); err != nil {
					return err
				}
			}
			return nil
		}))
	}
}
