package rdzv_test

import (
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/rendezvous/rendezvoustest"
)

func TestMemory(t *testing.T) {
	rendezvoustest.Run(t, func(t *testing.T) func() rendezvous.Store {
		m := rdzv.NewMemory()
		t.Cleanup(func() { m.Close() })
		return func() rendezvous.Store { return m.Client() }
	})
}

func TestTCP(t *testing.T) {
	for _, test := range []struct {
		name   string
		addr   string
		anyJob bool // adds a namespace to all keys
	}{
		{name: "IPv4", addr: "127.0.0.1:0"},
		{name: "IPv6", addr: "[::1]:0", anyJob: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			if test.anyJob {
				testenv.Long(t)
			}
			l, err := net.Listen("tcp", test.addr)
			if err != nil {
				testenv.Missing(t, strings.ToLower(test.name), err)
			}
			l.Close()

			rendezvoustest.Run(t, tcpStore(test.addr, test.anyJob))
		})
	}
}

func tcpStore(addr string, anyJob bool) rendezvoustest.Open {
	return func(t *testing.T) func() rendezvous.Store {
		token := []byte("a-token-for-these-tests")
		log := slog.New(slog.NewTextHandler(t.Output(), nil))
		server, err := rendezvous.Serve(t.Context(), addr, rendezvous.ServerConfig{Token: token, Job: "job", AnyJob: anyJob, Log: log})
		require.NoError(t, err)
		t.Cleanup(func() { server.Close() })

		return func() rendezvous.Store {
			s, err := rendezvous.Dial(t.Context(), server.Addr(), rendezvous.ClientConfig{Token: token, Job: "job"})
			require.NoError(t, err)
			return s
		}
	}
}
