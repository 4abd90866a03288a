package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// shells maps each shell to a script that prints one completion per line. The script's arguments
// are the output of "arbench completion" and the command line to complete.
var shells = map[string]string{
	"fish": `source $argv[1]; complete --do-complete $argv[2]`,
	"bash": `compopt() { :; }
		source "$1"
		COMP_LINE=$2 COMP_POINT=${#2} COMP_TYPE=9
		__start_arbench
		printf '%s\n' "${COMPREPLY[@]}"`,
	"zsh": `compdef() { :; }
		_describe() { print -rl -- "${(@P)${@[-1]}}" "${(@P)${@[2]}}"; }
		_arguments() { for word in ${(Q)${(z)1##*:}}; do print -rl -- ${~word}(N); done; }
		source "$1"
		words=(${(z)2}) CURRENT=${#words}
		_arbench`,
}

// TestCompletion checks completion of flags, values, commands and files in each shell.
func TestCompletion(t *testing.T) {
	for shell, list := range shells {
		t.Run(shell, func(t *testing.T) {
			t.Parallel()
			testenv.Need(t, shell, func() error {
				_, err := exec.LookPath(shell)
				return err
			})
			script := arbench(t, "completion", shell)
			file := filepath.Join(t.TempDir(), "script")
			if err := os.WriteFile(file, []byte(script.stdout), 0o644); err != nil || script.status != 0 {
				t.Fatalf("status %d, %v: %s", script.status, err, script.stderr)
			}
			for line, want := range map[string]string{
				"arbench --tra":        "--transport",
				"arbench pl":           "plan",
				"arbench -t t":         "tcp",
				"arbench --mode=la":    "latency",
				"arbench --plot pic":   "picture.svg",
				"arbench -np 2 -a ri":  "ring",
				"arbench -d half,bf":   "half,bfloat16",
				"arbench plan -a recu": "recursive-doubling",
				"arbench -C scan,allt": "scan,alltoall",
				"arbench plan -C gat":  "gather",
				"arbench vs mpich,gl":  "mpich,gloo",
				"arbench help dev":     "devices",
			} {
				cmd := command(t)
				cmd.Path, cmd.Args = mustFind(t, shell), arguments(shell, list, file, line)
				require.NoError(t, os.WriteFile(filepath.Join(cmd.Dir, "picture.svg"), nil, 0o644))
				cmd.Env = append(cmd.Env, "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"))
				r := finished(t, cmd)
				completions := strings.FieldsFunc(strings.ReplaceAll(r.stdout, `\,`, ","),
					func(c rune) bool { return c == '\n' || c == '\t' || c == '=' || c == ':' || c == ' ' })
				if !slices.Contains(completions, want) {
					t.Errorf("%q: want completion %s, got %q %s", line, want, r.stdout, r.stderr)
				}
			}
		})
	}
}

// arguments returns the argv that runs commands in shell with file and line as arguments.
func arguments(shell, commands, file, line string) []string {
	if shell == "fish" { // fish -c takes no $0 argument
		return []string{shell, "-c", commands, file, line}
	}
	return []string{shell, "-c", commands, shell, file, line}
}

func mustFind(t *testing.T, program string) string {
	t.Helper()
	path, err := exec.LookPath(program)
	require.NoError(t, err)
	return path
}

// TestManPage checks the contents of the man page and lints it with mandoc.
func TestManPage(t *testing.T) {
	r := arbench(t, "man")
	for _, want := range []string{`.TH "ARBENCH" "1"`, ".SH BENCHMARK OPTIONS", "explain-choice",
		`\fB-np\fP \fIN\fP`, ".SH EXIT STATUS"} {
		if r.status != 0 || !strings.Contains(r.stdout, want) {
			t.Errorf("status %d, %s; the page lacks %q", r.status, r.stderr, want)
		}
	}
	testenv.Need(t, "mandoc", func() error {
		_, err := exec.LookPath("mandoc")
		return err
	})
	check := exec.Command("mandoc", "-Tlint", "-Wwarning")
	check.Stdin = strings.NewReader(r.stdout)
	if out, err := check.CombinedOutput(); err != nil || len(out) > 0 {
		t.Error(fmt.Sprint(err), string(out))
	}
}
