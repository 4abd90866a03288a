package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRoundWait(t *testing.T) {
	assert.Equal(t, 50*time.Millisecond, roundWait(50200*time.Microsecond))
	assert.Equal(t, 30*time.Second, roundWait(30200*time.Millisecond))
}
