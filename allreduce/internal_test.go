package allreduce

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestEnvironmentDefaults checks that environment variables apply only to unset fields.
func TestEnvironmentDefaults(t *testing.T) {
	t.Setenv("RINGO_JOIN_TIMEOUT", "7s")
	t.Setenv("RINGO_OP_TIMEOUT", "none")
	t.Setenv("RINGO_PEER_TIMEOUT", "3s")
	t.Setenv("RINGO_LOG", "error")

	c, err := Config{PeerTimeout: time.Second}.complete()
	require.NoError(t, err)
	assert.Equal(t, 7*time.Second, c.JoinTimeout)
	assert.Negative(t, c.OpTimeout)
	assert.Equal(t, time.Second, c.PeerTimeout, "the field takes precedence")
	assert.False(t, c.Logger.Enabled(t.Context(), slog.LevelWarn))

	logger := slog.New(slog.DiscardHandler)
	c, err = Config{Logger: logger}.complete()
	require.NoError(t, err)
	assert.Same(t, logger, c.Logger)

	malformed := map[string]string{
		"RINGO_PEER_TIMEOUT": "none", // cannot be disabled
		"RINGO_JOIN_TIMEOUT": "30",   // has no unit
		"RINGO_LOG":          "x",
	}
	for name, value := range malformed {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, value)
			_, err := Config{}.complete()
			assert.ErrorIs(t, err, ErrInvalid)
			assert.Regexp(t, name+`="?`+value, err)
		})
	}
}
