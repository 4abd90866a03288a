package auth

import (
	"cmp"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ringo-ccl/ringo/internal/input"
)

// TLSFiles names the PEM files of an operator's certificates. It is an unnamed type so that the
// public transport.TLSFiles, which documents the fields, is assignable to it without an import.
type TLSFiles = struct{ Cert, Key, CA string }

// loadFiles returns the certificate of this process and the authorities that it trusts.
func loadFiles(f TLSFiles) (own tls.Certificate, authorities *x509.CertPool, err error) {
	if f.Cert == "" || f.Key == "" || f.CA == "" {
		return own, nil, errors.New("incomplete TLS settings; set all of RINGO_TLS_CERT, RINGO_TLS_KEY and RINGO_TLS_CA")
	}
	own, err = loadKeyPair(f)
	if err != nil {
		return own, nil, fmt.Errorf("load RINGO_TLS_CERT and RINGO_TLS_KEY: %w", err)
	}

	text, err := input.Secret.ReadFile(f.CA)
	if err != nil {
		return own, nil, fmt.Errorf("load RINGO_TLS_CA: %w", err)
	}
	authorities = x509.NewCertPool()
	if found := authorities.AppendCertsFromPEM(input.TrimMark(text)); !found {
		return own, nil, fmt.Errorf("load RINGO_TLS_CA: %s has no PEM certificate", f.CA)
	}
	return own, authorities, nil
}

// loadKeyPair is [tls.LoadX509KeyPair] with a limit on the size of the files.
func loadKeyPair(f TLSFiles) (tls.Certificate, error) {
	certificate, certErr := input.Secret.ReadFile(f.Cert)
	key, keyErr := input.Secret.ReadFile(f.Key)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(input.TrimMark(certificate), input.TrimMark(key))
}

// checkFiles verifies the certificate of this process as its peers will.
func checkFiles(f TLSFiles) error {
	own, authorities, err := loadFiles(f)
	if err != nil {
		return err
	}

	chain, err := x509.ParseCertificates(slices.Concat(own.Certificate...))
	if err != nil {
		return fmt.Errorf("%s: %w", f.Cert, err)
	}
	if err := verifyChain(chain, authorities); err != nil {
		return fmt.Errorf("%s: %w", f.Cert, err)
	}
	return nil
}

// verifyChain checks that one of authorities has issued chain[0], possibly through the other
// certificates in chain.
func verifyChain(chain []*x509.Certificate, authorities *x509.CertPool) error {
	options := x509.VerifyOptions{Roots: authorities, Intermediates: x509.NewCertPool()}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}

	// A rank both dials and accepts. Verify is content with any one of KeyUsages, so check each alone.
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		options.KeyUsages = []x509.ExtKeyUsage{usage}
		if _, err := chain[0].Verify(options); err != nil {
			return fmt.Errorf("%w: %q: %w; %s", ErrCertificate, chain[0].Subject, err, adviceFor(err, chain))
		}
	}
	return nil
}

// adviceFor returns what to do about err, the result of verifying chain.
func adviceFor(err error, chain []*x509.Certificate) string {
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return fmt.Sprintf("if its issuer %q is an intermediate authority, append that certificate to RINGO_TLS_CERT; "+
			"otherwise add the issuer to RINGO_TLS_CA, or issue a new one from RINGO_TLS_CA", chain[len(chain)-1].Issuer)
	}

	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case ok && invalid.Reason == x509.IncompatibleUsage:
		return "issue one whose extended key usage has both serverAuth and clientAuth, from an authority that permits both"
	case ok && invalid.Reason == x509.Expired && time.Now().Before(invalid.Cert.NotBefore):
		return "check the clocks of this host and of the issuer"
	case ok && !invalid.Cert.Equal(chain[0]):
		return fmt.Sprintf("replace the certificate of its authority %q", invalid.Cert.Subject)
	}
	return "issue a new one from RINGO_TLS_CA"
}

// tlsConfig returns the configuration for either side.
func (c *Config) tlsConfig() (*tls.Config, error) {
	config := &tls.Config{
		MinVersion: tls.VersionTLS13,
		// Peers have no stable names, so VerifyConnection replaces the default verification. TLS still
		// requires a certificate from both sides, and proof that they have its key.
		InsecureSkipVerify: true,
		ClientAuth:         tls.RequireAnyClientCert,
		// Go's default key exchange needs large handshake messages. With X25519, each side's messages fit in one
		// packet. On a path with a wrong MTU, the handshake then succeeds and only the data gets stuck, which the
		// TCP transport can diagnose.
		CurvePreferences:            []tls.CurveID{tls.X25519, tls.CurveP256},
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
	}

	useCredentials := c.useFiles
	if c.mode() == tokenMode {
		useCredentials = c.useToken
	}
	if err := useCredentials(config); err != nil {
		return nil, err
	}
	return config, nil
}

// useFiles makes config present the certificate in c.TLS, and require one from its authorities.
func (c *Config) useFiles(config *tls.Config) error {
	own, authorities, err := loadFiles(c.TLS)
	if err != nil {
		return err
	}
	config.Certificates = []tls.Certificate{own}
	config.VerifyConnection = func(s tls.ConnectionState) error {
		return verifyChain(s.PeerCertificates, authorities)
	}
	return nil
}

// useToken makes config present and require the key that is derived from c.Token.
func (c *Config) useToken(config *tls.Config) error {
	id, err := identityOf(c.secret())
	if err != nil {
		return err
	}

	config.Certificates = []tls.Certificate{id.certificate}
	config.VerifyConnection = func(s tls.ConnectionState) error {
		if !id.public.Equal(s.PeerCertificates[0].PublicKey) {
			return ErrToken
		}
		return nil
	}
	return nil
}

// A tokenIdentity is the key that is derived from a token. Its certificate serves only to carry the key.
// Nobody checks the certificate's validity period, so the clocks of the hosts do not matter. A tokenIdentity
// is immutable.
type tokenIdentity struct {
	seed        []byte
	public      ed25519.PublicKey
	certificate tls.Certificate
}

// latestIdentity saves signing a certificate for every connection. Most processes use a single token.
var latestIdentity atomic.Pointer[tokenIdentity]

func identityOf(token []byte) (*tokenIdentity, error) {
	seed, err := hkdf.Key(sha256.New, token, nil, "ringo tls identity v1", ed25519.SeedSize)
	if err != nil {
		return nil, err
	}
	if id := latestIdentity.Load(); id != nil && subtle.ConstantTimeCompare(id.seed, seed) == 1 {
		return id, nil
	}

	key := ed25519.NewKeyFromSeed(seed)
	public := key.Public().(ed25519.PublicKey)
	template := new(x509.Certificate) // empty and self-signed
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	if err != nil {
		return nil, err
	}

	id := &tokenIdentity{
		seed:        seed,
		public:      public,
		certificate: tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key},
	}
	latestIdentity.Store(id)
	return id, nil
}
