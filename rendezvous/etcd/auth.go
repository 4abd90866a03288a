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
type login struct {
	username, password string
	token              atomic.Value // string
	valid              atomic.Bool
}

func (*login) RequireTransportSecurity() bool { return false }

func (l *login) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	token, _ := l.token.Load().(string)
	if r, _ := credentials.RequestInfoFromContext(ctx); token == "" || r.Method == etcdserverpb.Auth_Authenticate_FullMethodName {
		return nil, nil
	}
	return map[string]string{rpctypes.TokenFieldNameGRPC: token}, nil
}

// authenticated calls attempt after obtaining a token, if one is needed.
func (s *store) authenticated(ctx context.Context, attempt func(context.Context) error) error {
	l := &s.login
	if l.username != "" && !l.valid.Load() {
		resp, err := s.client.Authenticate(ctx, l.username, l.password)
		if err == nil {
			l.token.Store(resp.Token)
		} else if !errors.Is(err, rpctypes.ErrAuthNotEnabled) {
			return err
		}
		l.valid.Store(true)
	}
	err := attempt(ctx)
	if tokenExpired(err) {
		l.valid.Store(false)
	}
	return err
}

func tokenExpired(err error) bool {
	return errors.Is(err, rpctypes.ErrInvalidAuthToken) || errors.Is(err, rpctypes.ErrAuthOldRevision)
}
