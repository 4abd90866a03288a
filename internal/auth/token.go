package auth

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
)

const (
	nonceSize = 16
	macSize   = sha256.Size
)

// NewToken returns a job token: 32 random bytes as 64 hexadecimal digits.
func NewToken() string {
	var raw [32]byte
	rand.Read(raw[:]) // never fails
	return hex.EncodeToString(raw[:])
}

// A role is included in the MAC to prevent reflection attacks.
type role byte

const (
	clientRole role = 'C'
	serverRole role = 'S'
)

// computeMAC returns the MAC that authenticates sender. All hashed fields have a fixed size, so
// their concatenation is unambiguous.
func computeMAC(token []byte, sender role, client, server *hello) [macSize]byte {
	mac := hmac.New(sha256.New, token)
	mac.Write([]byte{byte(sender), version})
	mac.Write(client.protocol[:])
	mac.Write(client.nonce[:])
	mac.Write(server.nonce[:])
	return [macSize]byte(mac.Sum(nil))
}
