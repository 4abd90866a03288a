//go:build !noetcd

package main

// Enable RINGO_STORE=etcd://. The build tag noetcd omits the client, which takes long to compile.
import _ "github.com/ringo-ccl/ringo/rendezvous/etcd"
