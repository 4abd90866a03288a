// Package auth authenticates and encrypts connections with TLS 1.3 (RFC 8446).
//
// Both sides first send a fixed-size hello without encryption. Its only purpose is a clear error message if
// their versions or settings differ. Nothing is negotiated: a side with credentials always requires TLS and a
// certificate from its peer, whatever the peer's hello says.
//
// There are two kinds of credentials. With a job token, which is a secret that all processes of a job share,
// each process derives the same Ed25519 key from the token and accepts only that key. With [TLSFiles], a
// process accepts the certificates that the given authorities have issued.
//
// The key is derived because crypto/tls has no external pre-shared keys, and so cannot authenticate with the
// token directly.
//
// After the TLS handshake, both sides exchange a confirmation. It proves that they have the same token, and
// lets them agree to continue without encryption; see Config.TrustedPath. docs/internals/wire.md specifies
// the messages. That page calls this package's hello the preamble.
//
// A job that has neither a token nor certificates uses the user key as its token. That is a random secret in
// a file, usually in the user's home directory; see [User].
//
// Without that default, a stranger could join the job and receive its model. A token that is derived from the
// job ID could be guessed, and user IDs cannot be checked between hosts.
package auth
