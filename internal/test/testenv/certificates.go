package testenv

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// TLSFiles is assignable to transport.TLSFiles.
type TLSFiles = struct{ Cert, Key, CA string }

// NewAuthority creates a certificate authority. The result issues a certificate that expires after
// lifetime, which may be negative.
func NewAuthority(t testing.TB) (issue func(lifetime time.Duration) TLSFiles) {
	save := func(kind string, der []byte, err error) string {
		name := filepath.Join(t.TempDir(), "file.pem")
		if err == nil {
			err = os.WriteFile(name, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		return name
	}
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	caPublic, caKey, _ := ed25519.GenerateKey(nil) // never fails
	sign := func(c *x509.Certificate, key ed25519.PublicKey) string {
		der, err := x509.CreateCertificate(rand.Reader, c, ca, key, caKey)
		return save("CERTIFICATE", der, err)
	}
	caFile := sign(ca, caPublic)
	return func(lifetime time.Duration) TLSFiles {
		public, key, _ := ed25519.GenerateKey(nil)
		der, err := x509.MarshalPKCS8PrivateKey(key)
		leaf := &x509.Certificate{Subject: pkix.Name{CommonName: "rank"}, NotAfter: time.Now().Add(lifetime)}
		return TLSFiles{Cert: sign(leaf, public), Key: save("PRIVATE KEY", der, err), CA: caFile}
	}
}
