package auth

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
)

// MinToken is the minimum length of a token in bytes. Anyone who can connect learns the derived public
// key and can test guesses offline.
const MinToken = 16

// NewToken returns a job token: 32 random bytes as 64 hexadecimal digits.
func NewToken() string {
	var raw [32]byte
	rand.Read(raw[:]) // never fails
	return hex.EncodeToString(raw[:])
}

// Check returns an error if token is short but not empty, or if files is unusable but not zero.
func Check(token []byte, files TLSFiles) error {
	if len(token) > 0 && len(token) < MinToken {
		return fmt.Errorf("the job token is too short: it has %d bytes, want at least %d; "+
			"generate one with: export RINGO_TOKEN=$(openssl rand -hex 32)", len(token), MinToken)
	}
	if files == (TLSFiles{}) {
		return nil
	}
	return checkFiles(files)
}
