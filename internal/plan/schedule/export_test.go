package schedule

// Most tests are external, because they import package verify. This file exposes what they need.

var Reordered = reordered

// Version returns the version of the named algorithm.
func Version(c Collective, name string) int { return algorithms[c][name].version }
