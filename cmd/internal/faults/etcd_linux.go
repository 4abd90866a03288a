//go:build !noetcd

package main

import _ "github.com/ringo-ccl/ringo/rendezvous/etcd" // registers etcd:// addresses
