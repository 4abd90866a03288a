package env

import (
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "rewrite the table in docs/reference/variables.md")

func TestVariablesAreDocumented(t *testing.T) {
	const (
		page   = "../../../docs/reference/variables.md"
		marker = "<!-- Generated: go test ./internal/control/env -update -->\n"
	)
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	introduction, table, found := strings.Cut(string(text), marker)
	require.True(t, found, "%s lacks the line %s", page, marker)

	want := "\n| Variable | Scope | Example | Meaning |\n| --- | --- | --- | --- |\n"
	for _, v := range Variables {
		want += fmt.Sprintf("| `%s` | %v | `%s` | %s |\n", v.Name, v.Scope, v.Example, v.Description)
	}

	if *update {
		require.NoError(t, os.WriteFile(page, []byte(introduction+marker+want), 0o644))
		return
	}
	assert.Equal(t, want, table, "run this test with -update")
}

// TestVariablesAreListed checks that the code names no variable that is missing from the table, and so lacks a scope.
func TestVariablesAreListed(t *testing.T) {
	literal := regexp.MustCompile(`"(RINGO_[A-Z0-9_]+)"`)
	repository := os.DirFS("../../..")

	err := fs.WalkDir(repository, ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "out", "internal/control/env", "internal/test"}, path):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}

		text, err := fs.ReadFile(repository, path)
		for _, match := range literal.FindAllStringSubmatch(string(text), -1) {
			assert.False(t, isMisspelled(match[1]), "%s names %s", path, match[1])
		}
		return err
	})
	require.NoError(t, err)
}

func TestDuration(t *testing.T) {
	for text, want := range map[string]time.Duration{"": 0, "90s": 90 * time.Second, "1h30m": 90 * time.Minute, "none": -1} {
		t.Setenv("RINGO_OP_TIMEOUT", text)
		got, err := Duration("RINGO_OP_TIMEOUT")
		assert.NoError(t, err)
		assert.Equal(t, want, got, text)
	}

	for _, text := range []string{"90", "0s", "-5s", "soon"} {
		t.Setenv("RINGO_OP_TIMEOUT", text)
		_, err := Duration("RINGO_OP_TIMEOUT")
		assert.ErrorContains(t, err, "RINGO_OP_TIMEOUT="+strconv.Quote(text))
	}
}

// loggedLevels logs at three levels with RINGO_LOG set to minLevel, and returns those that appear.
func loggedLevels(t *testing.T, minLevel string) string {
	t.Setenv("RINGO_LOG", minLevel)
	var out strings.Builder
	log, err := Logger(slog.New(slog.NewTextHandler(&out, nil)))
	assert.NoError(t, err)

	log = log.With("rank", 3).WithGroup("g") // derived loggers must keep the level
	log.Debug("debug")
	log.Info("info")
	log.Error("error")

	var levels []string
	for line := range strings.Lines(out.String()) {
		assert.Contains(t, line, "rank=3")
		_, message, _ := strings.Cut(line, "msg=")
		levels = append(levels, strings.Fields(message)[0])
	}
	return strings.Join(levels, " ")
}

func TestLogger(t *testing.T) {
	assert.Equal(t, "info error", loggedLevels(t, ""))
	assert.Equal(t, "debug info error", loggedLevels(t, "debug"))
	assert.Equal(t, "error", loggedLevels(t, "WARN"))

	t.Setenv("RINGO_LOG", "loud")
	_, err := Logger(slog.Default())
	assert.ErrorContains(t, err, `RINGO_LOG="loud"`)
}

func TestUnknown(t *testing.T) {
	for variable, want := range map[string]string{
		"RINGO_WORLDSIZE=4":     "RINGO_WORLD_SIZE",
		"RINGO_RNAK=1":          "RINGO_RANK",
		"RINGO_PORT=9":          "RINGO_PORTS",
		"RINGO_TIMEOUT=9s":      "RINGO_OP_TIMEOUT",
		"RINGO_JOINTIMEOUT=9s":  "RINGO_JOIN_TIMEOUT",
		"RINGO_ALGO=Ring":       "RINGO_ALGORITHM",
		"RINGO_SOCKET_IFNAME=a": "RINGO_NETWORK",
		"RINGO_DEBUG=INFO":      "RINGO_LOG",
		"RINGO_store=x":         "RINGO_STORE",
	} {
		warnings := Unknown([]string{"HOME=/", "RINGO_RANK=1", variable, "RINGO_TEST_SEED=3", "RINGO=1"})
		if assert.Len(t, warnings, 1, variable) {
			name, _, _ := strings.Cut(variable, "=")
			assert.Contains(t, warnings[0], name+";")
			assert.Contains(t, warnings[0], "did you mean "+want)
		}
	}

	fromKubernetes := []string{"RINGO_PORT=tcp://10.0.0.1:80", "RINGO_SERVICE_HOST=10.0.0.1", "RINGO_SERVICE_PORT=80"}
	assert.Empty(t, Unknown(fromKubernetes))
}

func TestValuesAreTrimmed(t *testing.T) {
	t.Setenv("RINGO_OP_TIMEOUT", " 30s\r")
	got, err := Duration("RINGO_OP_TIMEOUT")
	assert.NoError(t, err)
	assert.Equal(t, 30*time.Second, got)
}
