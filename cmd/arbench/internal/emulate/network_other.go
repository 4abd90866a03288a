//go:build !linux

package emulate

import (
	"context"
	"errors"
)

var errNotLinux = errors.New("emulated hosts need Linux; use a virtual machine, or real hosts")

// Isolated reports false.
func Isolated() bool { return false }

// Isolate returns an error.
func Isolate(context.Context) (status int, err error) { return 0, errNotLinux }

// Network exists only on Linux.
type Network struct{}

// Start returns an error.
func Start(Spec, uint64, func(error)) (*Network, error) { return nil, errNotLinux }

func (*Network) String() string { return "" }

// Record returns the zero value.
func (*Network) Record() Record { return Record{} }

// Close does nothing.
func (*Network) Close() {}
