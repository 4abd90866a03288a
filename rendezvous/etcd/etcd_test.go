package etcd

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ringo-ccl/ringo/internal/test/etcdtest"
	"github.com/ringo-ccl/ringo/rendezvous"
)

const password = "hunter2"

// openError returns the error of opening address and checks that it does not reveal the password.
func openError(ctx context.Context, t *testing.T, address string) error {
	t.Helper()
	l, err := rendezvous.StoreFromEnv(func(name string) string { return map[string]string{"RINGO_STORE": address}[name] }, 0, 1)
	if err == nil {
		_, err = rendezvous.Open(ctx, l, nil)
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
		assert.ErrorContains(t, openError(t.Context(), t, "etcd://"+address), want)
	}
}

func FuzzParseURL(f *testing.F) {
	f.Add("u:p@a:1,b:2/prefix?tls=true")
	f.Fuzz(func(t *testing.T, text string) {
		u, err := url.Parse("etcd://" + text)
		if err != nil || u.Query().Has("cacert") || u.Query().Has("cert") || u.Query().Has("password-file") {
			return // do not read arbitrary files
		}
		if cfg, err := parseURL(u); err == nil {
			require.NotEmpty(t, cfg.Endpoints)
			require.True(t, strings.HasSuffix(cfg.Prefix, "/"))
		}
	})
}

func TestUnreachable(t *testing.T) {
	t.Parallel()
	for _, user := range []string{"", "u:hunter2@"} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		err := openError(ctx, t, "etcd://"+user+"127.0.0.1:1")
		cancel()
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorIs(t, err, rendezvous.ErrUnreachable)
		assert.ErrorContains(t, err, "connection refused")
	}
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
		Subject: pkix.Name{CommonName: "test"}, IPAddresses: []net.IP{{127, 0, 0, 1}}, NotAfter: time.Now().Add(time.Hour),
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	return writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})),
		writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
}

func TestTLS(t *testing.T) {
	cert, key := selfSigned(t)
	ctx, c := startCluster(t, etcdtest.Config{
		CertFile: cert, KeyFile: key, Flags: []string{"--client-cert-auth", "--trusted-ca-file", cert},
	})
	identity := "&cert=" + cert + "&key=" + key
	startSession(ctx, t, open(ctx, t, c.URL()+"?cacert="+cert+identity, "job"), time.Minute).check()
	assert.ErrorContains(t, openError(ctx, t, c.URL()+"?tls=true"+identity), "unknown authority")
	assert.ErrorContains(t, openError(ctx, t, c.URL()+"?cacert="+cert), "check the options")
}

func TestPassword(t *testing.T) {
	ctx, c := startCluster(t, etcdtest.Config{Flags: []string{"--bcrypt-cost", "4"}})
	admin := open(ctx, t, c.URL(), "").client
	must := func(_ any, err error) { t.Helper(); require.NoError(t, err) }
	for _, name := range []string{"root", "ringo"} {
		must(admin.RoleAdd(ctx, name))
		must(admin.UserAdd(ctx, name, password))
		must(admin.UserGrantRole(ctx, name, name))
	}
	must(admin.RoleGrantPermission(ctx, "ringo", "/ringo/", "/ringo0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(admin.AuthEnable(ctx))
	as := func(user string) string { return strings.Replace(c.URL(), "//", "//"+user+"@", 1) }

	s := open(ctx, t, as("ringo")+"?password-file="+writeFile(t, []byte(password+"\n")), "job")
	session := startSession(ctx, t, s, time.Minute)
	session.check()
	assert.ErrorContains(t, openError(ctx, t, as("ringo:hunter2x")), "invalid user ID or password")
	assert.ErrorContains(t, openError(ctx, t, as("ringo:hunter2")+"-other"), "access to /ringo-other/")
	assert.ErrorContains(t, openError(ctx, t, c.URL()), "connect as a user")

	// Setting the password invalidates the token, as its expiry does.
	must(open(ctx, t, as("root:hunter2"), "").client.UserChangePassword(ctx, "ringo", password))
	session.check()
	startSession(ctx, t, s, time.Minute).check()
}
