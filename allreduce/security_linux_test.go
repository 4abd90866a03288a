package allreduce_test

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

var testToken = []byte("a-token-for-these-tests")

// tamperingDriver returns a TCP driver that peers reach through a proxy, which flips a bit in the
// first large message.
func tamperingDriver(t *testing.T) transport.Driver {
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	port := proxy.Addr().(*net.TCPAddr).Port // also free on 127.0.0.2
	var wg sync.WaitGroup
	t.Cleanup(func() { proxy.Close(); wg.Wait() })
	wg.Go(func() {
		in, err := proxy.Accept()
		if err != nil {
			return
		}
		defer in.Close()
		second := net.IPv4(127, 0, 0, 2) // both ranks see a connection within the host
		out, err := net.DialTCP("tcp", &net.TCPAddr{IP: second}, &net.TCPAddr{IP: second, Port: port})
		if !assert.NoError(t, err) {
			return
		}
		done := make(chan struct{})
		go func() { io.Copy(in, out); close(done) }()
		var b [1]byte
		io.CopyN(out, in, 10000)
		in.Read(b[:])
		out.Write([]byte{b[0] ^ 1})
		io.Copy(out, in)
		out.CloseWrite()
		<-done
		out.Close()
	})
	return tcp.New(tcp.Config{Listen: "127.0.0.2", Ports: tcp.PortRange{Min: port, Max: port}, Advertise: proxy.Addr().String()})
}

func TestModifiedPayload(t *testing.T) {
	for name, c := range map[string]allreduce.Config{
		"token":        {Token: testToken},
		"certificates": {TLS: testenv.NewAuthority(t)(time.Hour)},
		"plaintext":    {Token: testToken, Plaintext: true},
	} {
		t.Run(name, func(t *testing.T) {
			configs := []allreduce.Config{c, c}
			configs[0].Drivers, configs[1].Drivers = []transport.Driver{drivers()["tcp"]()}, []transport.Driver{tamperingDriver(t)}
			results := [2][]int32{make([]int32, 1<<18), make([]int32, 1<<18)}
			errs := runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
				return allreduce.AllReduce(ctx, g, results[g.Rank()], reduce.Sum)
			})
			assert.Equal(t, c.Plaintext, slices.Max(results[1]) != 0, "whether the result is corrupt")
			if !c.Plaintext {
				assert.ErrorContains(t, errs[1], "data was modified in transit")
			}
		})
	}
}

func TestSecuritySettings(t *testing.T) {
	for _, err := range joinAll(t, allreduce.Config{Token: testToken}, allreduce.Config{Token: testToken, Plaintext: true}) {
		assert.ErrorIs(t, err, allreduce.ErrConfigMismatch)
		assert.ErrorContains(t, err, "RINGO_PLAINTEXT")
	}
	_, err := allreduce.Join(t.Context(), allreduce.Config{Token: []byte("hunter2")})
	require.ErrorContains(t, err, "openssl rand -hex 32")
	assert.NotContains(t, err.Error(), "hunter2")
	_, err = allreduce.Join(t.Context(), allreduce.Config{TLS: testenv.NewAuthority(t)(-time.Hour)})
	assert.ErrorContains(t, err, "certificate has expired")
}
