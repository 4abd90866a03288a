package auth

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"fmt"
)

// MinToken is the minimum length of a token in bytes. Anyone who can connect learns the derived public
// key and can test guesses offline.
const MinToken = 16

// tokenSize is the number of random bytes in a generated token.
const tokenSize = 32

// NewToken returns a job token: 32 random bytes as 64 hexadecimal digits.
func NewToken() string {
	var raw [tokenSize]byte
	rand.Read(raw[:]) // never fails
	return hex.EncodeToString(raw[:])
}

// Check returns an error if token is short but not empty, or if files is unusable but not zero. White space
// around token does not count; see Config.secret.
func Check(token []byte, files TLSFiles) error {
	if length := len(bytes.TrimSpace(token)); len(token) > 0 && length < MinToken {
		return fmt.Errorf("the job token is too short: it has %d bytes, want at least %d; "+
			"generate one with: export RINGO_TOKEN=$(openssl rand -hex 32)", length, MinToken)
	}
	if files == (TLSFiles{}) {
		return nil
	}
	return checkFiles(files)
}

// TokenOrUserKey checks the credentials and returns token. If there are none and insecure is false, it
// returns the user key instead.
func TokenOrUserKey(token []byte, files TLSFiles, insecure bool) ([]byte, error) {
	if len(token) > 0 || files != (TLSFiles{}) || insecure {
		return token, Check(token, files)
	}
	return CurrentUser().Key()
}

// secret returns the token without surrounding white space, such as the newline at the end of a file that
// one process has trimmed and another has not.
func (c *Config) secret() []byte { return bytes.TrimSpace(c.Token) }
