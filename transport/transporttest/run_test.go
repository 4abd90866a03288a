package transporttest_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/inproc"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

func TestForDriverWithoutKill(t *testing.T) {
	var wrapper struct{ transport.Transport }
	cfg := transporttest.ForDriver(inproc.Local{})
	assert.ErrorContains(t, cfg.Kill(wrapper), "has no method Kill()")
}
