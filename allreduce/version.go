package allreduce

import (
	"runtime/debug"
	"strings"
	"sync"
)

const modulePath = "github.com/ringo-ccl/ringo"

// linkedVersion returns the version that ranks compare. Unlike [Version], it tells apart the commits
// between two releases.
var linkedVersion = sync.OnceValue(func() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return Version
	}
	return versionIn(info.Deps)
})

// versionIn returns the version of Ringo among a program's dependencies, or Version if the program was
// built from a local copy. The version of the main module is of no use, because it differs between
// "go run" and "go build".
func versionIn(dependencies []*debug.Module) string {
	for _, m := range dependencies {
		if m.Path != modulePath {
			continue
		}
		if m.Replace != nil {
			m = m.Replace
		}
		if version, ok := strings.CutPrefix(m.Version, "v"); ok {
			return version
		}
	}
	return Version
}
