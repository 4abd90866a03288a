package extension

import (
	"context"
	"net/netip"
)

// A StoreView is what a rank has learned about NAT from its connection to the store. A transport uses it only to
// explain why it cannot reach a peer. The zero value means that there is no evidence of NAT.
type StoreView struct {
	// Unknown is set if the store does not report addresses, as with etcd. The other fields are then zero.
	Unknown bool
	// Seen is the address at which the store sees this rank.
	Seen netip.Addr
	// Dialed is the address at which this rank has dialed the store, and Reached is the store's own end of that
	// connection. They differ if the store is behind NAT or a proxy.
	Dialed, Reached netip.Addr
}

// A NATAdviser is a Transport that can tell whether NAT may keep peers from dialing it.
type NATAdviser interface {
	// AcceptAdvice returns the advice for a rank that has waited in vain for a connection to its listener at addr.
	// It returns "" if nothing suggests that NAT is the cause.
	AcceptAdvice(addr string) string
}

type storeViewKey struct{}

// WithStoreView returns a context that passes v to the Open method of a transport.Driver. Unlike an optional
// interface, the context also reaches a driver that another one wraps, as RDMA wraps TCP.
func WithStoreView(ctx context.Context, v StoreView) context.Context {
	return context.WithValue(ctx, storeViewKey{}, v)
}

// StoreViewOf returns the value that [WithStoreView] has put in ctx, or the zero value.
func StoreViewOf(ctx context.Context) StoreView {
	v, _ := ctx.Value(storeViewKey{}).(StoreView)
	return v
}
