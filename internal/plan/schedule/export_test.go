package schedule

// Most tests are external, because they import verify and plantest, which import this package.
// This file exposes what they need.

var Reordered = reordered

// Version returns the version of the named algorithm.
func Version(c Collective, name string) int { return algorithms[c][name].version }
