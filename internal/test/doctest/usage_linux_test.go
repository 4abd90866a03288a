package doctest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// usageSteps returns steps that check the subcommands and flags in a block that does not run. They are
// part of the page's session, because parsing a flag may read one of its files.
func usageSteps(b block) (steps []step) {
	for _, s := range b.steps() {
		for _, words := range invocations(s.script) {
			steps = append(steps, step{line: s.line, script: usageScript(words[0], words[1:])})
		}
	}
	return steps
}

// usageScript has a command parse args. Asking for help keeps it from acting on them.
func usageScript(command string, args []string) string {
	var subcommand string
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		subcommand, args = args[0], args[1:]
	}

	// Only "help" rejects an unknown subcommand, and only "--help" parses the flags.
	script := fmt.Sprintf("%[1]s help %[2]s >/dev/null\n%[1]s %[2]s --help", command, subcommand)
	for _, arg := range args {
		script += " '" + arg + "'"
	}
	return script + "\n"
}

// launchers are programs whose arguments can include another command.
var launchers = []string{"mpirun", "mpiexec", "srun", "salloc", "sbatch", "torchrun", "ssh", "sudo", "env", "exec", "timeout"}

// invocations returns the uses of Ringo's commands in script, each with the words that follow it.
func invocations(script string) (found [][]string) {
	for _, words := range simpleCommands(script) {
		if !slices.Contains(commands, words[0]) && !slices.Contains(launchers, words[0]) {
			continue
		}
		for i, word := range words {
			if slices.Contains(commands, word) {
				found = append(found, words[i:])
			}
		}
	}
	return found
}

// shellToken matches a comment, an operator or, in its group, a word.
var shellToken = regexp.MustCompile(`#.*|\d?[<>]|[\n;|&()]|((?:"[^"]*"|'[^']*'|[^\s;|&()<>])+)`)

// simpleCommands splits script into commands, and those into words.
func simpleCommands(script string) (found [][]string) {
	script = strings.ReplaceAll(script, "\\\n", " ") + "\n"
	unquote := strings.NewReplacer(`"`, "", "'", "")

	var words []string
	for _, match := range shellToken.FindAllStringSubmatch(script, -1) {
		word := match[1]
		switch {
		case word == "":
			if len(words) > 0 {
				found = append(found, words)
			}
			words = nil
		case len(words) == 0 && strings.Contains(word, "="):
			// Skip an assignment before the command.
		case strings.HasPrefix(unquote.Replace(word), "$"):
			words = append(words, "1") // passes for a number, a name or a path
		default:
			words = append(words, unquote.Replace(word))
		}
	}
	return found
}

func TestUsageCheckDetectsProblems(t *testing.T) {
	testenv.Long(t)
	for _, c := range []struct{ script, want string }{
		{`ringo run -np "$N" --ssh 'ssh -p 22' ./train --bogus 2>log | sort -u # ringo bogus`, ""},
		{"kubectl create secret generic ringo --from-literal=a=b", ""},
		{"ringo bogus", "unknown command"},
		{"A=b ringo run \\\n --bogus ./train", "unknown flag"},
		{"ringo run -np many ./train", "-np many"},
		{"true\nsrun -N 2 ringo doctor --bogus", "unknown flag"},
		{"ringo run --hosts a,b ringo doctor --bogus", "unknown flag"},
	} {
		p := parsePage("README.md", "<!-- needs: a cluster -->\n```sh\n"+c.script+"\n```")
		assertProblem(t, c.want, runPage(t, p, new(sharedModule)), c.script)
	}
}
