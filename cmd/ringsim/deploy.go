package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/ringo-ccl/ringo/cmd/internal/cli"
	"github.com/ringo-ccl/ringo/cmd/internal/launch"
	"github.com/ringo-ccl/ringo/internal/control/env"
	"github.com/ringo-ccl/ringo/internal/control/hostlist"
	"github.com/ringo-ccl/ringo/sim"
	"github.com/ringo-ccl/ringo/sim/deploy"
	"github.com/ringo-ccl/ringo/sim/describe"
)

const deployHelp = `Runs the jobs of a trace in real time, under the same policies as "ringsim run".

Each rank runs the job's shell command, with RINGSIM_JOB, RINGSIM_DIR and
RINGSIM_DURATION set to the job's ID, directory and expected run time. When a
job is preempted, a program that uses package ddp stops on all ranks at the same
step, even within wrappers. It must then save a checkpoint and exit. ddp.Exit
gives it status 75, so that "train && publish" does not publish.

The traffic of each running job is measured, and becomes its hint and that of
later jobs with the same command, model and size. The trace's traffic column
can name the dumps or traces of an earlier run instead.

--cluster and --trace are required.`

var launchers = cli.Choice{Noun: "launcher", Available: []string{"local", "slurm"}}

// deployOptions holds the flags of "ringsim deploy".
type deployOptions struct {
	runOptions
	config   deploy.Config
	launcher string
	command  string
}

func deployCommand() *cobra.Command {
	o := &deployOptions{
		launcher: "local",
		config:   deploy.Config{Grace: deploy.DefaultGrace, Retries: 2},
	}
	c, f := cli.Subcommand("deploy", "schedule real jobs with a policy", deployHelp, func(c *cobra.Command) error {
		if !c.Flags().Changed("cluster") || o.trace == "" {
			return cli.Usagef("--cluster and --trace are required, as in: ringsim deploy --cluster 1x4 --trace jobs.csv")
		}
		return o.run(c.OutOrStdout(), o.prepareDeployment)
	})

	f.Add("", "command", "TEXT", "", "shell command of the jobs that have none in the trace's command column",
		cli.Into(&o.command, cli.String), cli.NoCompletion)
	f.Add("", "launcher", "NAME", o.launcher, "local (processes on this host) or slurm (steps of the current allocation)",
		cli.Into(&o.launcher, launchers.Find), launchers.Complete)
	f.Add("", "dir", "DIR", "", "shared directory for checkpoints and output; by default a new one in the working directory",
		cli.Into(&o.config.Dir, cli.String), cli.Dirs)
	f.Add("", "grace", "D", "2m", "time that a preempted job has to exit", cli.Into(&o.config.Grace, cli.Duration), cli.NoCompletion)
	f.Add("", "retries", "N", "2", "times that a failed job is requeued", cli.Into(&o.config.Retries, cli.Int), cli.NoCompletion)
	o.addRunFlags(f)
	c.Flags().Lookup("cluster").DefValue = "" // the flag is required here, so the help shows no default
	return c
}

// prepareDeployment is like prepare, but the result runs real jobs.
func (o *deployOptions) prepareDeployment(spec string) (*simulation, error) {
	if o.config.Grace <= 0 || o.config.Retries < 0 {
		return nil, errors.New("--grace must be positive, and --retries must not be negative")
	}

	o.real = true
	s, err := o.prepare(spec)
	if err != nil {
		return nil, err
	}
	if s.program != "" {
		return nil, fmt.Errorf("policy %s can only be simulated", spec)
	}

	// s.jobs shares its jobs with the submitter, which therefore supplies them with their commands.
	for _, a := range s.jobs {
		a.Command = cmp.Or(a.Command, o.command)
		if a.Command == "" {
			return nil, fmt.Errorf("%s: line %d: the job has no command; add a command column or use --command", o.trace, a.Line)
		}
	}

	o.config.Launcher, err = o.newLauncher(s.Cluster)
	if err != nil {
		return nil, fmt.Errorf("--launcher %s: %w", o.launcher, err)
	}
	if o.config.Dir == "" {
		o.config.Dir, err = os.MkdirTemp(".", "ringsim-jobs-")
		if err != nil {
			return nil, err
		}
		notes.Add("checkpoints and output are in " + o.config.Dir)
	}

	s.deployment = &o.config
	return s, nil
}

// newLauncher returns the launcher selected by --launcher.
func (o *deployOptions) newLauncher(c *sim.Cluster) (deploy.Launcher, error) {
	if o.launcher == "local" {
		program, arg, err := launch.Self()
		return deploy.Local(program, arg), err
	}
	return o.newSlurmLauncher(c)
}

// newSlurmLauncher maps the nodes of c to hosts of the current Slurm allocation.
func (o *deployOptions) newSlurmLauncher(c *sim.Cluster) (deploy.Launcher, error) {
	list := env.Get("SLURM_JOB_NODELIST")
	if list == "" {
		return deploy.Launcher{}, errors.New("SLURM_JOB_NODELIST is not set; run ringsim under salloc or sbatch")
	}
	allocated, err := hostlist.Expand(list)
	if err != nil {
		return deploy.Launcher{}, fmt.Errorf("SLURM_JOB_NODELIST=%s: %w", list, err)
	}

	// A size such as 2x4 names no hosts, so those of the allocation are used.
	if _, _, isSize := describe.ParseSize(o.cluster); isSize {
		return deploy.Slurm(c, allocated)
	}

	var hosts []string
	for _, n := range c.Nodes {
		if !slices.Contains(allocated, n.Name) {
			return deploy.Launcher{}, fmt.Errorf("node %s of --cluster is not in the allocation (%s)", n.Name, list)
		}
		hosts = append(hosts, n.Name)
	}
	return deploy.Slurm(c, hosts)
}
