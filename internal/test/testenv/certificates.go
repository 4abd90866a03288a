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
// lifetime, which may be negative. Without usages, it allows all.
func NewAuthority(t testing.TB) (issue func(lifetime time.Duration, usages ...x509.ExtKeyUsage) TLSFiles) {
	ca := &x509.Certificate{
		Subject:               pkix.Name{CommonName: rand.Text()},
		NotAfter:              time.Now().Add(time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	caPublic, caKey, _ := ed25519.GenerateKey(nil) // never fails

	// sign returns the path of a certificate for key that the authority has signed.
	sign := func(template *x509.Certificate, key ed25519.PublicKey) string {
		der, err := x509.CreateCertificate(rand.Reader, template, ca, key, caKey)
		if err != nil {
			t.Fatal(err)
		}
		return writePEM(t, "CERTIFICATE", der)
	}
	caFile := sign(ca, caPublic)

	return func(lifetime time.Duration, usages ...x509.ExtKeyUsage) TLSFiles {
		public, key, _ := ed25519.GenerateKey(nil)
		keyDER, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			t.Fatal(err)
		}
		leaf := &x509.Certificate{Subject: pkix.Name{CommonName: "rank"}, NotAfter: time.Now().Add(lifetime), ExtKeyUsage: usages}
		return TLSFiles{
			Cert: sign(leaf, public),
			Key:  writePEM(t, "PRIVATE KEY", keyDER),
			CA:   caFile,
		}
	}
}

// writePEM writes one PEM block to a temporary file and returns its path.
func writePEM(t testing.TB, blockType string, der []byte) string {
	name := filepath.Join(t.TempDir(), "file.pem")
	text := pem.EncodeToMemory(&pem.Block{Type: blockType, Bytes: der})
	if err := os.WriteFile(name, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}
