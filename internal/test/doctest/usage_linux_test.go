package doctest

import (
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// checkUsage checks the subcommands and flags in the shell blocks of p that do not run.
func checkUsage(p *page) error {
	var errs []error
	for _, b := range p.blocks {
		if !b.hasComment() {
			continue
		}
		for _, s := range b.steps() {
			for _, words := range invocations(s.script) {
				if err := checkInvocation(words[0], words[1:]); err != nil {
					errs = append(errs, p.errorAt(s.line, "%s: %v", strings.Join(words, " "), err))
				}
			}
		}
	}
	return errors.Join(errs...)
}

// checkInvocation has a command parse args. Asking for help keeps it from acting on them.
func checkInvocation(name string, args []string) error {
	program, err := builders[name]()
	if err != nil {
		return err
	}

	var subcommand []string
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		subcommand, args = args[:1], args[1:]
	}

	// Only "help" rejects an unknown subcommand, and only "--help" parses the flags.
	for _, query := range [][]string{
		slices.Concat([]string{"help"}, subcommand),
		slices.Concat(subcommand, []string{"--help"}, args),
	} {
		if output, err := exec.Command(program, query...).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, output)
		}
	}
	return nil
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
		{"ringo run -np many ./train", "many"},
		{"true\nsrun -N 2 ringo doctor --bogus", "unknown flag"},
		{"ringo run --hosts a,b ringo doctor --bogus", "unknown flag"},
	} {
		p := parsePage("README.md", "<!-- needs: a cluster -->\n```sh\n"+c.script+"\n```")
		assertProblem(t, c.want, checkUsage(p), c.script)
	}
}
