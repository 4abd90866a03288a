// These tests have their own directory because they use internal packages of the root module; see
// docs/DEPENDENCIES.md.

package etcd_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ringo-ccl/ringo/internal/control/launcher"
	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	"github.com/ringo-ccl/ringo/rendezvous"
	_ "github.com/ringo-ccl/ringo/rendezvous/etcd"
)

const password = "hunter2"

func TestMain(m *testing.M) { os.Exit(testenv.RunWithTempHome(m)) }

// openError returns the error of opening address and checks that it does not reveal the password.
func openError(ctx context.Context, t *testing.T, address string) error {
	t.Helper()
	environment := map[string]string{"RINGO_STORE": address, "RINGO_JOB": "job"}
	getenv := func(name string) string { return environment[name] }
	l, err := launcher.StoreFromEnv(getenv, 0, 1)
	if err == nil {
		_, err = rdzv.Open(ctx, l, nil)
	}

	require.Error(t, err, address)
	assert.NotContains(t, err.Error(), password)
	return err
}

func TestInvalidAddress(t *testing.T) {
	for address, want := range map[string]string{
		"u:hunter2@a,b:1":          "want HOST:PORT",
		"u:hunter2@a:x":            "invalid store address",
		"u:hunter2/@a:1":           "percent-encode",
		"u:1?hunter2@a:1":          "percent-encode",
		"u@a:1":                    "set both or neither",
		"a:1?password=hunter2":     "unknown option",
		"a:1?tls=false":            "want tls=true",
		"a:1?cacert=/dev/null":     "no PEM certificate",
		"a:1?cert=/dev/null":       "cert and key",
		"u@a:1?password-file=/n/a": "/n/a",
	} {
		err := openError(t.Context(), t, "etcd://"+address)
		assert.ErrorContains(t, err, want)
	}
}

func TestUnreachable(t *testing.T) {
	t.Parallel()
	timeout := 10 * time.Second // enough for a connection attempt on a busy machine
	if testenv.Timed() {
		timeout = time.Second
	}

	for _, user := range []string{"", "u:hunter2@"} {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		err := openError(ctx, t, "etcd://"+user+"127.0.0.1:1")
		cancel()

		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorIs(t, err, rendezvous.ErrUnreachable)
		assert.ErrorContains(t, err, "connection refused")
	}
}

// The context ends during the first attempt, as it does if a firewall drops the packets.
func TestSilentCluster(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	err = openError(ctx, t, "etcd://"+l.Addr().String())
	assert.ErrorIs(t, err, context.DeadlineExceeded)
	assert.ErrorIs(t, err, rendezvous.ErrUnreachable)
}

func writeFile(t *testing.T, data []byte) string {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, data, 0o600))
	return name
}

// selfSigned writes a certificate for 127.0.0.1 and its key, and returns the file names.
func selfSigned(t *testing.T) (certFile, keyFile string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)

	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "test"},
		IPAddresses: []net.IP{{127, 0, 0, 1}},
		NotAfter:    time.Now().Add(time.Hour),
	}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)

	certFile = writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}))
	keyFile = writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
	return certFile, keyFile
}

func TestTLS(t *testing.T) {
	// One certificate serves as the CA and as the identity of both sides.
	cert, key := selfSigned(t)
	ctx, c := startCluster(t, etcdtest.Config{
		CertFile: cert,
		KeyFile:  key,
		Flags:    []string{"--client-cert-auth", "--trusted-ca-file", cert},
	})
	trustCA := "?cacert=" + cert
	identity := "&cert=" + cert + "&key=" + key

	s := open(ctx, t, c.URL()+trustCA+identity, "job")
	startSession(ctx, t, s, time.Minute).check(ctx)

	err := openError(ctx, t, c.URL()+"?tls=true"+identity)
	assert.ErrorContains(t, err, "unknown authority", "without the CA")
	err = openError(ctx, t, c.URL()+trustCA)
	assert.ErrorContains(t, err, "check the options", "without a client certificate")
	assert.ErrorIs(t, err, rendezvous.ErrDenied)
}

// enableAuth creates the users root and ringo, of whom the latter may use only the keys under /ringo/.
func enableAuth(ctx context.Context, t *testing.T, admin *clientv3.Client) {
	t.Helper()
	for _, name := range []string{"root", "ringo"} {
		_, err := admin.RoleAdd(ctx, name)
		require.NoError(t, err)
		_, err = admin.UserAdd(ctx, name, password)
		require.NoError(t, err)
		_, err = admin.UserGrantRole(ctx, name, name)
		require.NoError(t, err)
	}

	const prefix = "/ringo/"
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	_, err := admin.RoleGrantPermission(ctx, "ringo", prefix, clientv3.GetPrefixRangeEnd(prefix), readWrite)
	require.NoError(t, err)
	_, err = admin.AuthEnable(ctx)
	require.NoError(t, err)
}

func TestPassword(t *testing.T) {
	ctx, c := startCluster(t, etcdtest.Config{Flags: []string{"--bcrypt-cost", "4"}}) // the fastest hash
	admin := open(ctx, t, c.URL(), "admin")
	enableAuth(ctx, t, admin.client)
	urlFor := func(user string) string { return strings.Replace(c.URL(), "//", "//"+user+"@", 1) }

	passwordFile := writeFile(t, []byte(password+"\n"))
	s := open(ctx, t, urlFor("ringo")+"?password-file="+passwordFile, "job")
	session := startSession(ctx, t, s, time.Minute)
	session.check(ctx)
	assert.True(t, s.Authenticated())
	assert.False(t, admin.Authenticated())

	err := openError(ctx, t, urlFor("ringo:hunter2x"))
	assert.ErrorContains(t, err, "invalid user ID or password")
	assert.ErrorIs(t, err, rendezvous.ErrDenied)
	err = openError(ctx, t, urlFor("ringo:hunter2")+"-other")
	assert.ErrorContains(t, err, "access to /ringo-other/")
	assert.ErrorIs(t, err, rendezvous.ErrDenied)
	err = openError(ctx, t, c.URL())
	assert.ErrorContains(t, err, "connect as a user")
	assert.ErrorIs(t, err, rendezvous.ErrDenied)

	// Setting the password invalidates the token, as its expiry does.
	root := open(ctx, t, urlFor("root:hunter2"), "admin")
	_, err = root.client.UserChangePassword(ctx, "ringo", password)
	require.NoError(t, err)
	session.check(ctx)
	startSession(ctx, t, s, time.Minute).check(ctx)
}
