# Makes the pods run without their servers, so that `kubectl exec` can restore or recover a store.
#
#   kubectl patch statefulset marram --patch-file maintenance.yaml
#
# docs/kubernetes.md has the steps before and after.

spec:
  template:
    spec:
      containers:
        - name: marram
          command: [/bin/sh, -c, "trap 'exit 0' TERM; touch /tmp/maintenance; sleep infinity & wait"]
