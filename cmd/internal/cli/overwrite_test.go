package cli

import (
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCheckCommandLine(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("RINGO_PROFILE", "profile")
	require.NoError(t, os.Mkdir("dir", 0o700))
	for _, name := range []string{"in", "other", "a,b", "profile", "dir/0.json", "dir/page.html"} {
		require.NoError(t, os.WriteFile(name, nil, 0o600))
	}
	require.NoError(t, os.Link("in", "hard"))
	require.NoError(t, os.Symlink("in", "soft"))
	require.NoError(t, os.Symlink("dir", "alias"))
	require.NoError(t, os.Symlink("../other", "dir/1.json"))

	const overwrites, twice = "would overwrite the input", "both write to"
	for line, want := range map[string]string{
		"in --out in":                     overwrites,
		"in --out dir/../in":              overwrites,
		"in --out hard":                   overwrites,
		"in --out soft":                   overwrites,
		"--from soft --out in":            overwrites,
		"--from other,in --out in":        overwrites,
		"--from a,b --out a,b":            overwrites,
		"dir --out alias/0.json":          overwrites,
		"dir --out other":                 overwrites,
		"--out profile":                   overwrites,
		"--out in --log soft":             twice,
		"--out dir/new --log alias/new":   twice,
		"--out new --log ./new":           twice,
		"in --out other":                  "",
		"dir --out dir/page.html":         "",
		"dir --out dir/new.json":          "",
		"--name in --out in":              "",
		"--out new --log dir/new":         "",
		"--from - --out - --log -":        "",
		"/dev/null --out /dev/null":       "",
		"--out /dev/null --log /dev/null": "",
	} {
		c := &cobra.Command{Annotations: map[string]string{InputSuffix: ".json"}}
		f := Flags{Command: c}
		f.Add("", "from", "FILES", "", "", Into(new(string), String), Files)
		f.Add("", "name", "NAME", "", "", Into(new(string), String), NoCompletion)
		f.AddOutput("", "out", "", new(string), Files)
		f.AddOutput("", "log", "", new(string), Files)
		require.NoError(t, c.ParseFlags(strings.Fields(line)))

		err := CheckCommandLine(c, c.Flags().Args())
		if want == "" {
			assert.NoError(t, err, line)
		} else {
			assert.ErrorContains(t, err, want, line)
		}
	}
}
