package cmdtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// CheckUsageErrors checks that each command line, a key of cases, exits with status 2 and prints only
// a one-line error that contains the key's value.
func (p Program) CheckUsageErrors(t *testing.T, cases map[string]string) {
	for args, message := range cases {
		t.Run(args, func(t *testing.T) {
			t.Parallel()
			r := p.Run(t, strings.Fields(args)...)
			assert.Equal(t, cli.Usage, r.Status, "exit status")
			assert.Contains(t, r.Stderr, message)
			assert.Equal(t, 1, strings.Count(r.Stderr, "\n"), "lines in %q", r.Stderr)
			assert.Empty(t, r.Stdout)
		})
	}
}

// CheckKeepsInput checks that each command line refuses to overwrite the file at path. In a line, IN stands
// for path, DIR for its directory, and OUT for a link to it.
func (p Program) CheckKeepsInput(t *testing.T, path string, lines ...string) {
	before, err := os.ReadFile(path)
	require.NoError(t, err)
	link := filepath.Join(t.TempDir(), "link.svg")
	require.NoError(t, os.Symlink(path, link))

	expand := strings.NewReplacer("IN", path, "DIR", filepath.Dir(path), "OUT", link)
	for _, line := range lines {
		args := strings.Fields(line)
		for i, arg := range args {
			args[i] = expand.Replace(arg)
		}
		r := p.Run(t, args...)
		assert.Equal(t, cli.Usage, r.Status, line)
		assert.Contains(t, r.Stderr, "would overwrite the input", line)

		after, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, before, after, line)
	}
}

// CheckHelp checks that each command line, a key of cases, prints a help text that contains the key's
// value and fits in 80 columns.
func (p Program) CheckHelp(t *testing.T, cases map[string]string) {
	for args, message := range cases {
		r := p.Run(t, strings.Fields(args)...)
		assert.Zero(t, r.Status, args)
		assert.Contains(t, r.Stdout, message, args)
		assert.Empty(t, r.Stderr, args)

		if strings.Contains(args, "completion") {
			continue // cobra writes this text
		}
		for line := range strings.SplitSeq(r.Stdout, "\n") {
			assert.LessOrEqual(t, len(line), cli.Columns, "%s: %s", args, line)
		}
	}
}

// CheckManPage checks that the man pages contain the given texts, and lints them with mandoc.
func (p Program) CheckManPage(t *testing.T, texts ...string) {
	dir := filepath.Join(t.TempDir(), "man1")
	r := p.Run(t, "man", dir)
	require.Zero(t, r.Status, r.Stderr)
	pages, err := filepath.Glob(filepath.Join(dir, "*.1"))
	require.NoError(t, err)
	require.Contains(t, pages, filepath.Join(dir, p.name()+".1"))

	var all strings.Builder
	for _, page := range pages {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		all.Write(text)
	}
	for _, want := range texts {
		assert.Contains(t, all.String(), want)
	}

	// Every page of cobra/doc has a date without a day, and a tab before each flag's description.
	lint := Program(needProgram(t, "mandoc")).Run(t, append([]string{"-Tlint", "-Wwarning"}, pages...)...)
	for warning := range strings.Lines(lint.Stdout + lint.Stderr) {
		assert.Regexp(t, "cannot parse date|tab in filled text", warning)
	}
}

// shells maps each shell to a script that prints one completion per line. The script's arguments
// are the output of "PROGRAM completion" and the command line to complete.
var shells = map[string]string{
	"fish": `source $argv[1]; complete --do-complete $argv[2]`,
	"bash": `compopt() { :; }
		source "$1"
		COMP_LINE=$2 COMP_POINT=${#2} COMP_TYPE=9
		__start_PROGRAM
		printf '%s\n' "${COMPREPLY[@]}"`,
	"zsh": `compdef() { :; }
		_describe() { print -rl -- "${(@P)${@[-1]}}" "${(@P)${@[2]}}"; }
		_arguments() { for word in ${(Q)${(z)1##*:}}; do print -rl -- ${~word}(N); done; }
		source "$1"
		words=(${(z)2}) CURRENT=${#words}
		_PROGRAM`,
}

// CheckCompletion checks in each shell that each partial command line, a key of cases, has the key's
// value among its completions. The working directory contains a file named picture.svg.
func (p Program) CheckCompletion(t *testing.T, cases map[string]string) {
	for shell := range shells {
		t.Run(shell, func(t *testing.T) {
			t.Parallel()
			shellPath := needProgram(t, shell)
			r := p.Run(t, "completion", shell)
			require.Zero(t, r.Status, r.Stderr)
			script := filepath.Join(t.TempDir(), "script")
			require.NoError(t, os.WriteFile(script, []byte(r.Stdout), 0o644))

			for line, want := range cases {
				completions, stderr := p.complete(t, shellPath, script, line)
				assert.Contains(t, completions, want, "%q: %s", line, stderr)
			}
		})
	}
}

// complete returns the words that a shell offers for line after it has loaded the file script.
func (p Program) complete(t *testing.T, shellPath, script, line string) (words []string, stderr string) {
	shell := filepath.Base(shellPath)
	args := []string{"-c", strings.ReplaceAll(shells[shell], "PROGRAM", p.name())}
	if shell != "fish" { // fish -c takes no $0 argument
		args = append(args, shell)
	}
	args = append(args, script, line)

	cmd := Program(shellPath).Command(t, args...)
	cmd.Env = append(cmd.Env, "PATH="+filepath.Dir(string(p))+":"+os.Getenv("PATH"))
	require.NoError(t, os.WriteFile(filepath.Join(cmd.Dir, "picture.svg"), nil, 0o644))
	r := Run(t, cmd)

	// Depending on the shell, a completion has escaped commas, a description, or its flag and "=".
	unescaped := strings.ReplaceAll(r.Stdout, `\,`, ",")
	isSeparator := func(c rune) bool { return strings.ContainsRune("\n\t=: ", c) }
	return strings.FieldsFunc(unescaped, isSeparator), r.Stderr
}

// needProgram returns the path of an installed program; see [testenv.Need] for a missing one.
func needProgram(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	testenv.Need(t, name, func() error { return err })
	return path
}
