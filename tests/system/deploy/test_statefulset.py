"""The commands of docs/kubernetes.md do what it says, under Kubernetes' real controllers."""

import re
from datetime import UTC, datetime

from tests.system.deploy.containers import ROOT, needs
from tests.system.deploy.kubernetes import Kubernetes
from tests.system.network.hosts import within

pytestmark = needs("bwrap", "etcd", "kube-apiserver", "kubectl")
MANUAL = (ROOT / "docs/kubernetes.md").read_text()


class Operator(Kubernetes):
    def run(self, line):
        """A command must succeed, or, if it has a comment, print that text sooner or later."""
        command, _, expected = line.partition("   # ")
        if expected:
            within(120, lambda: expected in self.shell(command)[1], line)
        else:
            code, output = self.shell(command)
            assert code == 0, f"{line}: {output}"

    def follow(self, *headings):
        for heading in headings:
            section = MANUAL.split(f"\n## {heading}\n")[1].partition("\n## ")[0]
            for line in re.findall(r"(?m)^    \$ (.+)", section):
                self.run(line)

    def marram(self, words):
        return self.shell(f"kubectl exec marram-0 -- marram {words} --connect localhost")[1].strip()


def test_a_cluster_scales_and_changes_its_password(net):
    operator = Operator(net)
    operator.follow("Install")
    assert operator.marram("put key kept") == "OK"
    operator.follow("Scale", "Change the password")
    assert operator.marram("get key") == "kept"
    as_before = 'kubectl exec marram-0 -- env MARRAM_PASSWORD="$(cat secret)"'
    code, output = operator.shell(f"{as_before} marram get key --connect localhost")
    assert code and "password" in output


def test_a_cluster_is_restored_after_a_mistake_and_recovered_from_one_volume(net):
    operator = Operator(net)
    operator.variables["BUCKET"] = "file:///mnt"
    operator.run("echo AWS_REGION=us-east-1 > bucket.env")
    operator.follow("Install", "Back up")
    assert operator.marram("put key saved") == "OK"
    operator.variables["TIME"] = datetime.now(UTC).isoformat()
    assert operator.marram("put key mistaken") == "OK"

    operator.follow("Stop the servers", "Restore", "Start the servers")
    assert operator.marram("get key") == "saved"

    assert operator.marram("put key last") == "OK"
    operator.run("kubectl scale statefulset marram --replicas 0")
    operator.run("kubectl delete pvc data-marram-0 data-marram-1")
    operator.run("kubectl scale statefulset marram --replicas 3")
    operator.run("kubectl exec marram-0 -- ls /data/store   # member")
    operator.follow("Stop the servers", "Recover", "Start the servers")
    assert operator.marram("get key") == "last"


def test_a_single_pod_serves_and_can_become_three(net):
    operator = Operator(net)
    operator.run("kubectl create secret generic marram --from-literal=password=secret")
    operator.run("sed 's/replicas: 3/replicas: 1/' deploy/kubernetes/marram.yaml > one.yaml")
    operator.run("sed '/MARRAM_CLUSTER$/{n;s/>-/new/;n;N;d}' one.yaml | kubectl apply -f -")
    operator.run("kubectl rollout status statefulset/marram")
    assert operator.marram("put key kept") == "OK"
    for change in "apply -f one.yaml", "scale statefulset marram --replicas 3":
        operator.run(f"kubectl {change} && kubectl rollout status statefulset/marram")
        assert operator.marram("get key") == "kept"
