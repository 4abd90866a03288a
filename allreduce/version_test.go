package allreduce

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestLinkedVersion(t *testing.T) {
	const commit = "0.1.1-0.20260101000000-0123456789ab"
	for _, test := range []struct {
		name   string
		module debug.Module
		want   string
	}{
		{"release", debug.Module{Path: modulePath, Version: "v" + Version}, Version},
		{"commit", debug.Module{Path: modulePath, Version: "v" + commit}, commit},
		{"fork", debug.Module{Path: modulePath, Version: "v9.0.0", Replace: &debug.Module{Version: "v" + commit}}, commit},
		{"local copy", debug.Module{Path: modulePath, Version: "v9.0.0", Replace: &debug.Module{Version: "(devel)"}}, Version},
		{"workspace", debug.Module{Path: modulePath, Version: "(devel)"}, Version},
		{"other module", debug.Module{Path: modulePath + "/bench", Version: "v9.0.0"}, Version},
	} {
		assert.Equal(t, test.want, versionIn([]*debug.Module{&test.module}), test.name)
	}
}
