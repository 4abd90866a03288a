package allreduce

import (
	"github.com/ringo-ccl/ringo/allreduce/internal/testhook"
	"github.com/ringo-ccl/ringo/internal/control/env"
)

// hookHolder lets Config embed a testhook.Holder under an unexported name.
type hookHolder = testhook.Holder

// underTest reports whether c comes from package allreducetest.
func (c *Config) underTest() bool { return testhook.Installed(c.hookHolder) != nil }

// getenv returns the named variable, or "" if it does not apply to this group.
func (c *Config) getenv(name string) string {
	if !c.scope.Includes(name) {
		return ""
	}
	return c.getenvUnscoped(name)
}

// getenvUnscoped is env.Get, except that a test does not inherit the settings of the shell that runs it.
func (c *Config) getenvUnscoped(name string) string {
	if c.underTest() {
		return ""
	}
	return env.Get(name)
}

// announce tells the test hooks, if there are any, about a call. An error ends the call.
func (g *Group) announce(isP2P bool) error {
	if g.hooks == nil {
		return nil
	}
	return g.hooks.Calling(isP2P)
}

// announceQueued tells the test hooks, if there are any, that a collective has entered the queue.
func (g *Group) announceQueued() {
	if g.hooks != nil {
		g.hooks.Queued()
	}
}

// announceWait tells the test hooks, if there are any, that the user waits for a started collective.
func (g *Group) announceWait() {
	if g.hooks != nil {
		g.hooks.Waiting()
	}
}
