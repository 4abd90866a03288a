// Package auth implements mutual challenge-response authentication with a shared job token. It runs
// before any other data is read from a connection.
//
// The token is never transmitted. Each side sends a random nonce, then an HMAC-SHA256 over its
// role, the protocol name and both nonces (sizes in bytes):
//
//	client → server  magic(4) version(1) protocol(32) nonce(16)
//	server → client  magic(4) version(1) protocol(32) nonce(16)
//	client → server  mac(32)
//	server → client  status(1) mac(32)
//
// All messages have a fixed size, so an unauthenticated peer cannot control allocations, and
// foreign protocols are rejected after five bytes. The server reports a failed authentication so
// that the client can distinguish a wrong token from a dead server.
//
// Only the handshake is authenticated. Later traffic is neither encrypted nor integrity-protected.
package auth
