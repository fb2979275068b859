# For a new installation: marram.yaml, with each pod on a machine of its own.
#
#   kubectl apply -k deploy/kubernetes
#
# marram.yaml itself only prefers that. Pods that already share a machine may be tied to it by their
# volumes, so this rule could leave them pending.

apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - marram.yaml
patches:
  - target: {kind: StatefulSet, name: marram}
    patch: |-
      - op: replace
        path: /spec/template/spec/affinity/podAntiAffinity
        value:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: marram}
