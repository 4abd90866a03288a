package jobspec

import (
	"bytes"
	"cmp"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"
	"text/template"

	"github.com/ringo-ccl/ringo/placement/inventory"
)

// Program is the "run" field of a job description. It generates a minimal manifest or script for
// users who have none.
type Program struct {
	Command   []string
	Image     string
	Resources json.RawMessage // Kubernetes resource limits of each rank
	Namespace string
	Queue     string // or Slurm partition

	limits inventory.Resources
}

// ParseProgram decodes a JSON-encoded Program. Empty text gives an empty Program.
func ParseProgram(text []byte) (*Program, error) {
	p := &Program{}
	if len(text) == 0 {
		return p, nil
	}

	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(p); err != nil {
		return nil, fmt.Errorf("run: %w; it takes command, image, resources, namespace and queue; "+
			"for anything else, pass your own file with --manifest or --script", err)
	}

	if p.Resources == nil {
		return p, nil
	}
	err := json.Unmarshal(p.Resources, &p.limits)
	return p, err
}

// Demand returns the demand of one rank. If it requests neither GPUs nor CPUs, it takes one GPU, or
// one CPU in a cluster without GPUs.
func (p *Program) Demand(clusterHasGPUs bool) inventory.Demand {
	var pod inventory.Pod
	pod.Spec.Resources.Limits = p.limits
	d := pod.WithResourceTolerations().Demand()
	if p.limits.GPUs() > 0 || p.limits[inventory.CPU] > 0 {
		return d
	}

	if clusterHasGPUs {
		d.Resources[inventory.GPU] = 1
	} else {
		d.Resources[inventory.CPU] = 1
	}
	return d
}

//go:embed job.yaml.tmpl
var jobText string

// jobTemplate renders a Service and a Job. To prevent YAML injection, it inserts user input as JSON.
var jobTemplate = template.Must(template.New("job").Funcs(template.FuncMap{"json": toJSON}).Parse(jobText))

func toJSON(v any) (string, error) {
	b, err := json.Marshal(v)
	return string(b), err
}

// Kubernetes syntax rules. See https://kubernetes.io/docs/concepts/overview/working-with-objects/.
var (
	dnsLabel  = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)
	imageName = regexp.MustCompile(`^[\w][\w.:/@-]*$`)
)

// Manifest returns an indexed Job with one rank per pod, and its headless Service.
func (p *Program) Manifest(name string, ranks int) (*Manifest, error) {
	lastPodName := fmt.Sprintf("%s-%d", name, ranks-1)
	switch {
	case !imageName.MatchString(p.Image):
		return nil, fmt.Errorf(`invalid container image %q; pass --manifest or set one, `+
			`for example "run": {"image": "registry.example/train:1"}`, p.Image)
	case !dnsLabel.MatchString(name) || !dnsLabel.MatchString(lastPodName):
		return nil, fmt.Errorf("invalid job name %q; Kubernetes allows lowercase letters, digits and dashes, "+
			"and at most 63 characters including the rank suffix", name)
	case p.Namespace != "" && !dnsLabel.MatchString(p.Namespace):
		return nil, fmt.Errorf("invalid namespace %q; use lowercase letters, digits and dashes", p.Namespace)
	case p.Queue != "" && !dnsLabel.MatchString(p.Queue):
		return nil, fmt.Errorf("invalid queue %q; use lowercase letters, digits and dashes", p.Queue)
	}

	var b bytes.Buffer
	if err := jobTemplate.Execute(&b, map[string]any{"Run": p, "Name": name, "Ranks": ranks}); err != nil {
		return nil, err
	}
	return ParseManifest(b.Bytes())
}

// Script returns a batch script with one task per rank.
func (p *Program) Script(name string, ranks int) (*Script, error) {
	if len(p.Command) == 0 {
		return nil, errors.New(`the job has no command; pass --script or set one, for example "run": {"command": ["./train"]}`)
	}
	for resource := range p.limits {
		if resource != inventory.CPU && resource != inventory.Memory && !inventory.IsGPU(resource) {
			return nil, fmt.Errorf("resource %s has no equivalent in Slurm; pass your own --script", resource)
		}
	}

	text := fmt.Sprintf("#!/bin/sh\n#SBATCH --job-name=%s\n#SBATCH --ntasks=%d\n", ShellQuote(name), ranks)
	if p.Queue != "" {
		text += "#SBATCH --partition=" + ShellQuote(p.Queue) + "\n"
	}

	cpus := math.Ceil(p.limits[inventory.CPU])
	mebibytesPerCPU := p.limits[inventory.Memory] / cmp.Or(cpus, 1) / (1 << 20)
	text += amountDirective("gpus-per-task", float64(p.limits.GPUs()))
	text += amountDirective("cpus-per-task", cpus)
	text += amountDirective("mem-per-cpu", mebibytesPerCPU)
	return ParseScript(text + "exec srun " + ShellQuote(p.Command...) + "\n")
}

// amountDirective returns an #SBATCH line with amount rounded up, or "" unless amount is positive.
func amountDirective(option string, amount float64) string {
	if amount > 0 {
		return fmt.Sprintf("#SBATCH --%s=%.0f\n", option, math.Ceil(amount))
	}
	return ""
}

var plainWord = regexp.MustCompile(`^[\w./:=@%+,-]+$`)

// ShellQuote joins words with spaces, quoting them for a POSIX shell where necessary.
func ShellQuote(words ...string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		if plainWord.MatchString(word) {
			quoted[i] = word
		} else {
			quoted[i] = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}
