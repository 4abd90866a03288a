package etcd

import (
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzParseURL(f *testing.F) {
	f.Add("u:p@a:1,b:2/prefix?tls=true")
	f.Fuzz(func(t *testing.T, text string) {
		u, err := url.Parse("etcd://" + text)
		if err != nil {
			return
		}
		options := u.Query()
		if options.Has("cacert") || options.Has("cert") || options.Has("password-file") {
			return // do not read arbitrary files
		}

		cfg, err := parseURL(u)
		if err != nil {
			return
		}
		require.NotEmpty(t, cfg.Endpoints)
		require.True(t, strings.HasSuffix(cfg.Prefix, "/"))
	})
}
