package allreduce_test

import (
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
	"github.com/ringo-ccl/ringo/transport"
	"github.com/ringo-ccl/ringo/transport/shm"
	"github.com/ringo-ccl/ringo/transport/tcp"
)

var testToken = []byte("a-token-for-these-tests")

// tamperingDriver returns a TCP driver that peers reach through a proxy, which flips a bit in the
// first large message.
func tamperingDriver(t *testing.T) transport.Driver {
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	port := proxy.Addr().(*net.TCPAddr).Port // also free on 127.0.0.2, where the rank listens
	rankAddr := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2), Port: port}

	var running sync.WaitGroup
	running.Go(func() { proxyOneConnection(t, proxy, rankAddr) })
	t.Cleanup(func() {
		proxy.Close()
		running.Wait()
	})

	return tcp.New(tcp.Config{
		Listen:    rankAddr.IP.String(),
		Ports:     tcp.PortRange{Min: port, Max: port},
		Advertise: proxy.Addr().String(),
	})
}

// proxyOneConnection forwards the first connection of proxy to target, and flips one bit on the way there.
func proxyOneConnection(t *testing.T, proxy net.Listener, target *net.TCPAddr) {
	client, err := proxy.Accept()
	if err != nil {
		return
	}
	defer client.Close()

	// With the target's address as the source, both ranks see a connection within the host.
	server, err := net.DialTCP("tcp", &net.TCPAddr{IP: target.IP}, target)
	if !assert.NoError(t, err) {
		return
	}
	defer server.Close()

	var replies sync.WaitGroup
	replies.Go(func() { io.Copy(client, server) })

	const intactBytes = 10_000 // more than the handshake and the test message of Join
	io.CopyN(server, client, intactBytes)
	var b [1]byte
	client.Read(b[:])
	server.Write([]byte{b[0] ^ 1})
	io.Copy(server, client)

	server.CloseWrite()
	replies.Wait()
}

// TestModifiedPayload sums zeros while one bit flips on the way to rank 1. With TLS, rank 1 must report
// this before it uses the data. The plaintext case shows that the bit would reach the result.
func TestModifiedPayload(t *testing.T) {
	issueCertificate := testenv.NewAuthority(t)
	cases := map[string]allreduce.Config{
		"default":      {},
		"token":        {Token: testToken},
		"certificates": {TLS: issueCertificate(time.Hour)},
		"plaintext":    {Token: testToken, Plaintext: true},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			corrupt, errs := sumThroughProxy(t, sameConfigs(2, c))
			assert.Equal(t, c.Plaintext, corrupt, "whether the result is corrupt")
			if !c.Plaintext {
				assert.ErrorContains(t, errs[1], "data was modified in transit")
			}
		})
	}
}

func TestInfoEncrypted(t *testing.T) {
	for name, test := range map[string]struct {
		hostOf    []int
		plaintext bool
		want      bool
	}{
		"two hosts": {hostOf: []int{0, 0, 1}, want: true},
		"plaintext": {hostOf: []int{0, 0, 1}, plaintext: true},
		"one host":  {hostOf: []int{0, 0}},
	} {
		configs := shmHostConfigs(test.hostOf, allreduce.Config{Token: testToken, Plaintext: test.plaintext})
		requireNoErrors(t, runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
			assert.Equal(t, test.want, g.Info().Encrypted, name)
			return g.Barrier(ctx)
		}))
	}
}

// TestSecuritySettings checks the errors for ranks that disagree about encryption, for a short token and
// for an expired certificate.
func TestSecuritySettings(t *testing.T) {
	encrypted := allreduce.Config{Token: testToken}
	plaintext := allreduce.Config{Token: testToken, Plaintext: true}
	for _, err := range joinAll(t, encrypted, plaintext) {
		assert.ErrorIs(t, err, allreduce.ErrConfigMismatch)
		assert.ErrorContains(t, err, "RINGO_PLAINTEXT")
	}

	_, err := allreduce.Join(t.Context(), allreduce.Config{Token: []byte("hunter2")})
	require.ErrorContains(t, err, "openssl rand -hex 32")
	assert.NotContains(t, err.Error(), "hunter2", "the error must not reveal the token")

	issueCertificate := testenv.NewAuthority(t)
	_, err = allreduce.Join(t.Context(), allreduce.Config{TLS: issueCertificate(-time.Hour)})
	assert.ErrorContains(t, err, "certificate has expired")
}

// sumThroughProxy sums zeros on two ranks while one bit flips on the way to rank 1; see [tamperingDriver].
func sumThroughProxy(t *testing.T, configs []allreduce.Config) (corrupt bool, errs []error) {
	configs[0].Drivers = []transport.Driver{tcpDriver()}
	configs[1].Drivers = []transport.Driver{tamperingDriver(t)}
	results := [2][]int32{make([]int32, 1<<18), make([]int32, 1<<18)}

	errs = runRanks(t, configs, func(ctx context.Context, g *allreduce.Group) error {
		return allreduce.AllReduce(ctx, g, results[g.Rank()], reduce.Sum)
	})
	return slices.Max(results[1]) != 0, errs
}

// openStores returns two configurations with clients of a TCP store that has no credentials.
func openStores(t *testing.T) []allreduce.Config {
	server, err := rendezvous.Serve(t.Context(), "127.0.0.1:0", rendezvous.ServerConfig{Insecure: true})
	require.NoError(t, err)
	t.Cleanup(func() { server.Close() })

	configs := make([]allreduce.Config, 2)
	for rank := range configs {
		configs[rank].Store, err = rendezvous.Dial(t.Context(), server.Addr(), rendezvous.ClientConfig{Insecure: true})
		require.NoError(t, err)
	}
	return configs
}

// TestUserKey checks that the transports use the user key with a store of the caller's, and that it
// protects the payloads.
func TestUserKey(t *testing.T) {
	home := testenv.SetHome(t)
	corrupt, errs := sumThroughProxy(t, openStores(t))
	assert.False(t, corrupt)
	assert.ErrorContains(t, errs[1], "data was modified in transit")
	assert.FileExists(t, filepath.Join(home, ".ringo.key"))
}

// TestRankWithoutCredentials checks that every transport refuses such a rank even if the store admits it,
// and that both sides fail with the fix.
func TestRankWithoutCredentials(t *testing.T) {
	testenv.SetHome(t)
	stores := map[string]func(*testing.T) []allreduce.Config{
		"TCP store": openStores,
		"in memory": func(*testing.T) []allreduce.Config { return make([]allreduce.Config, 2) },
	}
	for name, newConfigs := range stores {
		for _, driver := range []transport.Driver{tcpDriver(), shm.New(shm.Config{})} {
			configs := newConfigs(t)
			configs[0].Drivers = []transport.Driver{driver}
			configs[1].Drivers = []transport.Driver{driver}
			configs[1].Insecure = true

			for rank, err := range joinAll(t, configs...) {
				assert.ErrorContains(t, err, "set RINGO_TOKEN", "%s, %s, rank %d", name, driver.Name(), rank)
			}
		}
	}
}

// TestInProcessGroupsCreateNoFile also covers a store that only some ranks have wrapped.
func TestInProcessGroupsCreateNoFile(t *testing.T) {
	home := testenv.SetHome(t)
	store := rdzv.NewMemory()
	wrapped := struct{ rendezvous.Store }{store.Client()}
	drivers := []transport.Driver{tcpDriver()}

	requireNoErrors(t, joinAll(t,
		allreduce.Config{Store: store.Client(), Drivers: drivers},
		allreduce.Config{Store: wrapped, Drivers: drivers}))
	alone, err := allreduce.Join(t.Context(), allreduce.Config{})
	require.NoError(t, err)
	require.NoError(t, alone.Close())

	entries, err := os.ReadDir(home)
	require.NoError(t, err)
	assert.Empty(t, entries)
}

// TestTokenWithNewline gives one secret to the ranks with and without a line ending.
func TestTokenWithNewline(t *testing.T) {
	t.Setenv("RINGO_TOKEN", string(testToken)+"\n")
	drivers := []transport.Driver{tcpDriver()}
	requireNoErrors(t, joinAll(t,
		allreduce.Config{Drivers: drivers},
		allreduce.Config{Drivers: drivers, Token: testToken},
		allreduce.Config{Drivers: drivers, Token: slices.Concat(testToken, []byte("\r\n"))}))
}

// TestStoreFollowsDriverNetwork checks that the embedded store does not listen on a network other than the
// TCP driver's. 127.0.0.2 stands for one, because only a wildcard socket receives its connections.
func TestStoreFollowsDriverNetwork(t *testing.T) {
	type wrapper struct{ *tcp.Driver }
	driver := tcp.New(tcp.Config{Network: "127.0.0.1/32"})

	t.Run("plain", func(t *testing.T) { checkStoreNetwork(t, driver) })
	t.Run("wrapped", func(t *testing.T) { checkStoreNetwork(t, wrapper{driver}) })
}

func checkStoreNetwork(t *testing.T, driver transport.Driver) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(free.Addr().String())
	require.NoError(t, free.Close())
	t.Setenv("RINGO_STORE", "tcp://127.0.0.1:"+port)

	drivers := []transport.Driver{driver}
	requireNoErrors(t, concurrently(2, func(rank int) error {
		c := allreduce.Config{Rank: rank, WorldSize: 2, Token: testToken, Drivers: drivers, DumpDir: "none", Logger: discard}
		return joinAndRun(t.Context(), c, func(ctx context.Context, g *allreduce.Group) error {
			conn, err := net.Dial("tcp", "127.0.0.2:"+port)
			if !assert.ErrorIs(t, err, syscall.ECONNREFUSED) && err == nil {
				conn.Close()
			}
			return g.Barrier(ctx)
		})
	}))
}
