// Package auth authenticates and encrypts connections with TLS 1.3 (RFC 8446).
//
// Both sides first send a fixed-size hello in the clear, which only serves to explain a mismatch of
// versions or settings. Nothing is negotiated: a side with credentials always requires TLS and a
// certificate from its peer.
//
// With a job token, all processes derive the same Ed25519 key from it and accept only that key. With
// [TLSFiles], they accept the certificates that the given authorities have issued. In both cases they
// then exchange a confirmation, which binds the session to the token and lets them agree to continue
// without encryption. docs/internals/wire.md specifies the messages. It calls this package's hello the preamble.
//
// The token of a job without credentials of its own is the user key; see [User].
package auth
