package jobspec

import (
	"slices"
	"strings"
)

// A kind describes where a type of workload keeps its pods. A path is a list of keys separated by
// dots. The paths of a kind start at the workload, and those of a role at the role.
type kind struct {
	name, apiGroup string
	// nameLabel is the pod label that the controller sets to the workload's name, if there is one.
	nameLabel string
	roles     []role
	// ranksPerPod lists the fields that may give the number of processes in a pod.
	ranksPerPod []string
	// suspend is the field that holds the workload back, if there is one.
	suspend string
	// groups is the number of independent copies of all roles. The pod label groupLabel tells them apart.
	groups, groupLabel string
	// noGang is the reason why the pods cannot be put in a PodGroup, if there is one.
	noGang string
	// usesSSH is set if mpirun starts the ranks, which then do not inherit their container's environment.
	// It starts them in every pod of its host file, whether or not the pod has GPUs.
	usesSSH bool
	// mayServe is set if the kind also runs services, such as a store. An object of it is the workload
	// only if the manifest has no other.
	mayServe bool
}

// A role is a pod template of which replicas × min(size, limit) pods run at the same time. A missing
// limit does not apply, and the other two default to 1.
type role struct {
	// path leads to the role. A final ".*" stands for each item of a list or mapping.
	path                  string
	template              string
	replicas, size, limit string

	// minReplicas and maxReplicas are bounds that override replicas. No pods run if suspend is true.
	minReplicas, maxReplicas, suspend string
	// zeroByDefault changes the default of replicas to 0.
	zeroByDefault bool
	// optional is set if the template may be missing. sizeIncludes is such a template of another role,
	// whose pod counts toward size.
	optional     bool
	sizeIncludes string
	// ranksIf is a field of the workload that must be true for the role to run ranks.
	ranksIf string
	// inRuntime is set if the role only overrides a template that another object holds; see trainjob.go.
	inRuntime bool
}

// kinds lists the workloads that can be patched. ".ci/full tools" checks each row against the
// schema of its project.
var kinds = []kind{
	{
		name: "Job", apiGroup: "batch", nameLabel: "job-name", suspend: "spec.suspend",
		roles: []role{{path: "spec", template: "template", size: "parallelism", limit: "completions"}},
	},
	{
		name: "JobSet", apiGroup: "jobset.x-k8s.io", nameLabel: "jobset.sigs.k8s.io/jobset-name", suspend: "spec.suspend",
		roles: []role{{
			path: "spec.replicatedJobs.*", template: "template.spec.template",
			replicas: "replicas", size: "template.spec.parallelism", limit: "template.spec.completions",
		}},
	},
	{
		name: "TrainJob", apiGroup: "trainer.kubeflow.org", nameLabel: "jobset.sigs.k8s.io/jobset-name", suspend: "spec.suspend",
		roles:       []role{{path: "spec.trainer", size: "numNodes", inRuntime: true}},
		ranksPerPod: []string{"spec.trainer.numProcPerNode"},
		noGang:      "its runtime chooses the scheduler and the gang",
	},
	{
		name: "MPIJob", apiGroup: "kubeflow.org", nameLabel: "training.kubeflow.org/job-name", suspend: "spec.runPolicy.suspend",
		roles: []role{
			{path: "spec.mpiReplicaSpecs.Worker", template: "template", replicas: "replicas", zeroByDefault: true},
			{path: "spec.mpiReplicaSpecs.Launcher", template: "template", ranksIf: "spec.runLauncherAsWorker"},
		},
		ranksPerPod: []string{"spec.slotsPerWorker"},
		usesSSH:     true,
	},
	{
		name: "LeaderWorkerSet", apiGroup: "leaderworkerset.x-k8s.io", nameLabel: "leaderworkerset.sigs.k8s.io/name",
		roles: []role{
			{path: "spec.leaderWorkerTemplate", template: "workerTemplate", size: "size", sizeIncludes: "leaderTemplate"},
			{path: "spec.leaderWorkerTemplate", template: "leaderTemplate", optional: true},
		},
		groups: "spec.replicas", groupLabel: "leaderworkerset.sigs.k8s.io/group-index",
		noGang: "its controller creates the workers of each group after their leader",
	},
	{
		name: "StatefulSet", apiGroup: "apps", mayServe: true,
		roles: []role{{path: "spec", template: "template", replicas: "replicas"}},
	},
	{
		name: "Job", apiGroup: volcanoAPIGroup, nameLabel: "volcano.sh/job-name",
		roles: []role{{path: "spec.tasks.*", template: "template", replicas: "replicas", zeroByDefault: true}},
	},
	trainingJob("PyTorchJob", "pytorchReplicaSpecs", "spec.nprocPerNode", "spec.elasticPolicy.nProcPerNode"),
	trainingJob("JAXJob", "jaxReplicaSpecs"),
	trainingJob("PaddleJob", "paddleReplicaSpecs"),
	trainingJob("TFJob", "tfReplicaSpecs"),
	trainingJob("XGBoostJob", "xgbReplicaSpecs"),
	rayCluster("RayCluster", "spec", "spec.suspend"),
	rayCluster("RayJob", "spec.rayClusterSpec", "spec.suspend"),
	rayCluster("RayService", "spec.rayClusterConfig", ""),
}

const volcanoAPIGroup = "batch.volcano.sh"

// trainingJob returns a kind of Kubeflow's training operator.
func trainingJob(name, roles string, ranksPerPod ...string) kind {
	return kind{
		name: name, apiGroup: "kubeflow.org", nameLabel: "training.kubeflow.org/job-name", suspend: "spec.runPolicy.suspend",
		roles:       []role{{path: "spec." + roles + ".*", template: "template", replicas: "replicas"}},
		ranksPerPod: ranksPerPod,
	}
}

// rayCluster returns a kind of KubeRay that has the specification of a cluster at the given path.
func rayCluster(name, spec, suspend string) kind {
	return kind{
		name: name, apiGroup: "ray.io", suspend: suspend,
		roles: []role{
			{
				path: spec + ".workerGroupSpecs.*", template: "template", replicas: "replicas", size: "numOfHosts", zeroByDefault: true,
				minReplicas: "minReplicas", maxReplicas: "maxReplicas", suspend: "suspend",
			},
			{path: spec + ".headGroupSpec", template: "template"},
		},
	}
}

// An AppWrapper has no pods of its own. It holds other objects, of which one may be a workload.
const (
	wrapperKind     = "AppWrapper"
	wrapperAPIGroup = "workload.codeflare.dev"
)

// unwrap returns the objects in o if it is an AppWrapper, or else o itself.
func unwrap(o Object) (objects []Object) {
	if !o.hasKind(wrapperAPIGroup, wrapperKind) {
		return []Object{o}
	}
	for _, component := range o.find("spec.components").Items() {
		objects = append(objects, component.Get("template"))
	}
	return objects
}

func (o Object) hasKind(apiGroup, name string) bool {
	return o.Text("kind") == name && strings.HasPrefix(o.Text("apiVersion"), apiGroup+"/")
}

// kindOf returns the kind of o, or nil if o is not a workload.
func kindOf(o Object) *kind {
	i := slices.IndexFunc(kinds, func(k kind) bool { return o.hasKind(k.apiGroup, k.name) })
	if i < 0 {
		return nil
	}
	return &kinds[i]
}

func kindNames() string {
	var names []string
	for _, k := range kinds {
		if !slices.Contains(names, k.name) {
			names = append(names, k.name)
		}
	}
	return strings.Join(names, ", ") + ", or an " + wrapperKind + " with one of them"
}
