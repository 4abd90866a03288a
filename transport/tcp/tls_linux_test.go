package tcp

import (
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/transport/transporttest"
)

// Connections from 127.0.0.1 to 127.0.0.2 count as leaving the host.
func TestConformanceTLS(t *testing.T) {
	testenv.Long(t)
	c := config(Config{Listen: "127.0.0.2"})
	c.Encrypted = true
	transporttest.Run(t, c)
}
