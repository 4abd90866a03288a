package testenv_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestRand(t *testing.T) {
	// Each fakeTB stands for one run of this test.
	firstNumber := func(tb testing.TB) uint64 { return testenv.Rand(tb).Uint64() }

	t.Setenv("RINGO_TEST_SEED", "")
	run := &fakeTB{TB: t}
	want := firstNumber(run)
	assert.NotEqual(t, want, firstNumber(run), "a second generator")
	assert.Equal(t, want, firstNumber(&fakeTB{TB: t}), "a second run")

	t.Setenv("RINGO_TEST_SEED", "2")
	assert.NotEqual(t, want, firstNumber(&fakeTB{TB: t}), "another seed")
}
