package allreduce

import (
	"sync"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/auth"
)

// processToken authenticates the ranks of a group that all live in this process. They can share a token in
// memory, and need no key file. They still need authentication, because their transports listen on sockets that
// other processes can reach.
var processToken = sync.OnceValue(auth.NewToken)

// readCredentials combines the credentials in c with the launcher's; those in c take precedence. It stores the
// result in c.launch too, because the connection to the store reads its credentials from there, and must use
// the same ones as the transports.
func (c *Config) readCredentials() error {
	c.launch.SetCredentials(c.Token, c.TLS, c.Insecure)
	c.Token = c.launch.Token
	return auth.Check(c.Token, c.launch.TLS)
}

// setDefaultToken gives a token to a job that has no credentials and has not chosen to run without.
func (c *Config) setDefaultToken() error {
	if c.launch.HasCredentials() {
		return nil
	}

	handle, _ := c.Store.(*rdzv.Handle)
	var err error
	switch {
	case handle != nil && len(handle.Token) > 0:
		c.Token = handle.Token
	case c.launch.Insecure:
		return nil
	case c.isInProcess():
		c.Token = []byte(processToken())
	case c.Store != nil || c.launch.NeedsUserKey():
		c.Token, err = auth.CurrentUser().Key()
	default:
		return nil // the rendezvous directory supplies a job token
	}

	c.launch.Token = c.Token // for the connection to the store
	return err
}

// isInProcess reports whether only this process can reach the store.
func (c *Config) isInProcess() bool {
	if c.Store != nil {
		return c.Store.InProcess()
	}
	return c.launch.Store == ""
}
