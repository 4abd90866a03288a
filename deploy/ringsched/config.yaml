# Configuration for ringsched, which schedules pods that set "schedulerName: ringsched".
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
leaderElection: {leaderElect: false} # one replica
profiles:
  - schedulerName: ringsched
    plugins:
      placementGenerate:
        disabled: [{name: TopologyPlacementGenerator}]
        enabled: [{name: RingoPlacement}]
      placementScore:
        enabled: [{name: RingoPlacement, weight: 10}]
      bind:
        disabled: [{name: DefaultBinder}]
        enabled: [{name: RingoPlacement}, {name: DefaultBinder}]
    # Bin-pack GPUs to keep whole nodes free for gangs. By default, kube-scheduler spreads pods.
    pluginConfig:
      - name: NodeResourcesFit
        args:
          scoringStrategy: {type: MostAllocated, resources: [{name: nvidia.com/gpu, weight: 1}]}
