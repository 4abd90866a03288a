package jobspec

import (
	"slices"
	"strings"

	"github.com/ringo-ccl/ringo/placement/inventory"
)

// A TrainJob has no pod template. That is in a runtime, which many jobs share. The job's spec.trainer
// overrides the container, and a list of patches overrides parts of the pod. See
// https://www.kubeflow.org/docs/components/trainer/operator-guides/.
const (
	// trainerJob is the name of the replicated job that trains, in all of Kubeflow's runtimes.
	trainerJob = "node"
	// patchManager identifies the entry of spec.runtimePatches that holds the hint.
	patchManager = "ringo-ccl.github.io/hint"
)

// UsesRuntime reports whether the pod templates only override those of another object.
func (m *Manifest) UsesRuntime() bool { return m.kind.roles[0].inRuntime }

// trainerSet returns the pods of a TrainJob, as far as the job describes them.
func (m *Manifest) trainerSet(trainer Object) (*PodSet, error) {
	s := &PodSet{Name: trainerJob, Pod: &inventory.Pod{}, trainer: trainer}

	// Later patches take precedence, so the hint goes into the last.
	patches := m.trainerPatches()
	for _, patch := range patches {
		if err := patch.Decode(s.Pod); err != nil {
			return nil, err
		}
	}
	if len(patches) > 0 {
		s.Template = patches[len(patches)-1]
	} else {
		s.Template = m.addTrainerPatch()
	}

	var container inventory.Container
	err := trainer.Get("resourcesPerNode").Decode(&container.Resources)
	s.Pod.Spec.Containers = []inventory.Container{container}
	return s, err
}

// trainerPatches returns the partial pod templates that apply to the trainer.
func (m *Manifest) trainerPatches() (templates []Object) {
	isTrainer := func(job Object) bool { return job.Text("name") == trainerJob }

	// The hint is written into one of the results, so leave out an override that other jobs share.
	for _, override := range m.inner.find("spec.podTemplateOverrides").Items() {
		targets := override.Get("targetJobs").Items()
		if len(targets) == 1 && slices.ContainsFunc(targets, isTrainer) {
			templates = append(templates, override)
		}
	}

	for _, patch := range m.inner.find("spec.runtimePatches").Items() {
		for _, job := range patch.find(patchedJobs).Items() {
			if isTrainer(job) {
				templates = append(templates, job.At("template", "spec", "template"))
			}
		}
	}
	return templates
}

const patchedJobs = "trainingRuntimeSpec.template.spec.replicatedJobs"

// addTrainerPatch adds an empty patch and returns its pod template. Trainer 2.2 replaced
// podTemplateOverrides with runtimePatches, so the former is used only if the job already has it.
func (m *Manifest) addTrainerPatch() Object {
	spec := m.inner.At("spec")
	job := map[string]string{"name": trainerJob}
	if spec.has("podTemplateOverrides") {
		return spec.At("podTemplateOverrides").Append(map[string]any{"targetJobs": []any{job}})
	}

	patch := spec.At("runtimePatches").Append(map[string]string{"manager": patchManager})
	jobs := patch.At(strings.Split(patchedJobs, ".")...)
	return jobs.Append(job).At("template", "spec", "template")
}
