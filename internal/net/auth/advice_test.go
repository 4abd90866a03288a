package auth

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAdviceForCertificates(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	issue := func(name string, parent *x509.Certificate, change func(*x509.Certificate)) *x509.Certificate {
		c := &x509.Certificate{
			Subject:               pkix.Name{CommonName: name},
			SubjectKeyId:          []byte(name),
			NotBefore:             time.Now().Add(-2 * time.Hour),
			NotAfter:              time.Now().Add(2 * time.Hour),
			IsCA:                  name != "rank",
			BasicConstraintsValid: true,
		}
		change(c)
		if parent == nil {
			parent = c
		}
		der, err := x509.CreateCertificate(rand.Reader, c, parent, key.Public(), key)
		require.NoError(t, err)
		c, err = x509.ParseCertificate(der)
		require.NoError(t, err)
		return c
	}
	valid := func(*x509.Certificate) {}
	expired := func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Hour) }
	early := func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Hour) }
	onlyServer := func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} }

	root := issue("root", nil, valid)
	team := issue("team", root, valid)
	authorities := x509.NewCertPool()
	authorities.AddCert(root)
	require.NoError(t, verifyChain([]*x509.Certificate{issue("rank", team, valid), team}, authorities))

	for advice, chain := range map[string][]*x509.Certificate{
		"; issue a new one from RINGO_TLS_CA":                {issue("rank", root, expired)},
		"check the clocks":                                   {issue("rank", root, early)},
		"both serverAuth and clientAuth":                     {issue("rank", root, onlyServer)},
		`"CN=team" is an intermediate authority, append`:     {issue("rank", team, valid)},
		`replace the certificate of its authority "CN=team"`: {issue("rank", team, valid), issue("team", root, expired)},
	} {
		assert.ErrorContains(t, verifyChain(chain, authorities), advice)
	}
}
