package etcd

import (
	"context"
	"errors"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/credentials"
)

// login holds a user's token and attaches it to requests. The client's own password support makes
// the server hash the password for every new stream. It also presents an expired token when it asks
// for a new one, which etcd 3.4 rejects.
//
//	--> not valid --the next attempt logs in--> valid --etcd rejects the token--> not valid
//
// No lock is held while logging in, so concurrent attempts may each obtain a token.
type login struct {
	username, password string
	token              atomic.Value // string
	valid              atomic.Bool  // token is current, or the cluster needs none
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (*login) RequireTransportSecurity() bool { return false }

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (l *login) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	token, _ := l.token.Load().(string)
	request, _ := credentials.RequestInfoFromContext(ctx)
	loggingIn := request.Method == etcdserverpb.Auth_Authenticate_FullMethodName
	if token == "" || loggingIn {
		return nil, nil
	}
	return map[string]string{rpctypes.TokenFieldNameGRPC: token}, nil
}

// authenticated calls attempt after obtaining a token, if one is needed.
func (s *store) authenticated(ctx context.Context, attempt func(context.Context) error) error {
	if err := s.logIn(ctx); err != nil {
		return err
	}

	err := attempt(ctx)
	if tokenExpired(err) {
		s.login.valid.Store(false)
	}
	return err
}

// logIn obtains a token, unless there is no user or the token is valid.
func (s *store) logIn(ctx context.Context) error {
	l := &s.login
	if l.username == "" || l.valid.Load() {
		return nil
	}

	resp, err := s.client.Authenticate(ctx, l.username, l.password)
	switch {
	case err == nil:
		l.token.Store(resp.Token)
	case errors.Is(err, rpctypes.ErrAuthNotEnabled):
		// Requests need no token.
	default:
		return err
	}
	l.valid.Store(true)
	return nil
}

func tokenExpired(err error) bool {
	return errors.Is(err, rpctypes.ErrInvalidAuthToken) || errors.Is(err, rpctypes.ErrAuthOldRevision)
}
