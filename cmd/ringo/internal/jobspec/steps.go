package jobspec

import (
	"regexp"
	"slices"
	"strings"
)

var (
	// stepCommand matches a command that starts tasks, and its arguments.
	stepCommand = regexp.MustCompile(`(?m)(?:^|[\s/(;&|])(?:srun|mpirun|mpiexec|horovodrun)[ \t]+([^\n;&|]*)`)
	// mappedPerNode matches the value of mpirun's --map-by that sets the processes per node.
	mappedPerNode = regexp.MustCompile(`^ppr:(\d+):node`)

	// The options of srun and mpirun that set the size of a step.
	stepTaskOptions    = strings.Fields("-n -np --np --ntasks")
	stepPerNodeOptions = strings.Fields("--ntasks-per-node -npernode --npernode -ppn")
	stepNodeOptions    = strings.Fields("-N --nodes")
	// stepValueOptions lists these and other common options whose value may be a separate word.
	stepValueOptions = slices.Concat(stepTaskOptions, stepPerNodeOptions, stepNodeOptions, strings.Fields(
		"-c -G -H -w -x -bind-to --bind-to --cpu-bind --cpus-per-task --gres -hostfile --hostfile -map-by --map-by --mpi"))
)

// tasksOfSteps returns the tasks of the largest srun or mpirun command, in a job of so many nodes and tasks. It
// returns 0 if no command states more than the others inherit, or if that number does not spread evenly.
func (s *Script) tasksOfSteps(nodes, tasks int) int {
	stated, inherited := 0, 0
	for _, match := range stepCommand.FindAllStringSubmatch(joinCommands(s.body), -1) {
		size, _ := stepSize(strings.Fields(match[1]), nodes)
		if size == 0 {
			inherited = tasks
		}
		stated = max(stated, size)
	}

	// A step of one task usually prepares the run, as by looking up an address.
	if stated <= max(inherited, 1) {
		return 0
	}
	if exactQuotient(stated, nodes) == 0 && exactQuotient(stated, tasks) == 0 {
		return 0
	}
	return stated
}

// stepSize returns the number of tasks that the arguments of srun or mpirun state in a job of so many nodes, or 0.
// It also reports whether they have an option for that number, whose value may be a variable.
func stepSize(arguments []string, nodes int) (tasks int, stated bool) {
	perNode := 0
	for len(arguments) > 0 && strings.HasPrefix(arguments[0], "-") { // the program's own options follow its name
		var name, value string
		name, value, arguments = cutStepOption(arguments)

		mapped := mappedPerNode.FindStringSubmatch(value)
		switch {
		case slices.Contains(stepTaskOptions, name):
			return literalCount(value), true
		case slices.Contains(stepPerNodeOptions, name):
			perNode = literalCount(value)
			stated = true
		case slices.Contains(stepNodeOptions, name) && literalCount(value) > 0:
			nodes = literalCount(value)
		case mapped != nil:
			perNode = literalCount(mapped[1])
			stated = true
		}
	}
	return nodes * perNode, stated
}

// cutStepOption removes the first option from arguments, in any of the forms --name=value, --name value and -n8.
func cutStepOption(arguments []string) (name, value string, rest []string) {
	word := unquote.Replace(arguments[0])
	rest = arguments[1:]
	if (word == "-mca" || word == "--mca") && len(rest) > 1 { // a parameter and its value follow
		return word, "", rest[2:]
	}
	if slices.Contains(stepValueOptions, word) && len(rest) > 0 {
		return word, unquote.Replace(rest[0]), rest[1:]
	}
	if len(word) > 2 && literalCount(word[2:]) > 0 {
		return word[:2], word[2:], rest
	}

	name, value, _ = strings.Cut(word, "=")
	return name, value, rest
}
