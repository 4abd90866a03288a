package allreduce

import (
	"cmp"
	"strconv"
	"sync"

	"github.com/ringo-ccl/ringo/internal/control/rdzv"
	"github.com/ringo-ccl/ringo/internal/net/auth"
)

// processToken authenticates the ranks of groups that exist within this process. They need no file, but
// their transports listen like any others.
var processToken = sync.OnceValue(auth.NewToken)

// readCredentials combines the credentials in c with the launcher's. The store connection takes them from
// c.launch, and must use the same as the transports.
func (c *Config) readCredentials() error {
	if len(c.Token) > 0 {
		c.launch.Token = c.Token
	}
	c.Token = c.launch.Token
	c.launch.TLS = cmp.Or(c.TLS, c.launch.TLS)
	c.launch.Insecure = c.Insecure || c.launch.Insecure
	return auth.Check(c.Token, c.launch.TLS)
}

// setDefaultToken gives a token to a job that has no credentials and has not chosen to run without.
// By default, a job token from a rendezvous directory encrypts payloads, but the user key and the process
// token only authenticate.
func (c *Config) setDefaultToken() error {
	if c.launch.HasCredentials() {
		return nil
	}

	handle, _ := c.Store.(*rdzv.Handle)
	var err error
	switch {
	case handle != nil && len(handle.Token) > 0:
		c.Token = handle.Token
		if !handle.UserKey {
			return nil // a job token, which encrypts
		}
	case c.launch.Insecure:
		return nil
	case c.isInProcess():
		c.Token = []byte(processToken())
	case c.Store != nil || c.launch.NeedsUserKey():
		c.Token, err = auth.CurrentUser().Key()
	default:
		return nil // the rendezvous directory supplies a job token
	}

	// Only the user key and the process token get here. The store connection must use the same.
	c.launch.Token = c.Token

	// A token that the user has not asked for must not cost throughput. A request for encryption holds for
	// all groups of the process.
	plaintext, parseErr := strconv.ParseBool(c.getenvUnscoped("RINGO_PLAINTEXT"))
	if wantsEncryption := parseErr == nil && !plaintext; !wantsEncryption {
		c.Plaintext = true
	}
	return err
}

// isInProcess reports whether only this process can reach the store.
func (c *Config) isInProcess() bool {
	if c.Store != nil {
		return c.Store.InProcess()
	}
	return c.launch.Store == ""
}
