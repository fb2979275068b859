"""Kubernetes' real API server and controllers, with a stand-in for the kubelet.

Each pod gets a new test host, and so a new address. The stand-in mounts its claims and Secrets,
runs its readiness probe, and stops it as a kubelet does. A hosts file stands in for DNS, and a
shell function for `kubectl exec`. All pods share the folder /mnt, which can serve as a bucket.

A container that ends by itself, or was ready and stops with an error, fails the test.

Threading: the test's thread. The stand-in works while that waits for a command in shell().
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import time
from base64 import b64decode
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from tests.system.deploy.containers import ROOT, Container
from tests.system.network.hosts import Network, within

NAMESPACE = "default"
_SERVER, _TOKEN = "https://127.0.0.1:6443", "test"
_KUBECTL = """
kubectl() {
    [ "$1" = exec ] || { command kubectl "$@"; return; }
    [ "$2" != -i ] || shift
    sh "exec-$2" "${@:4}"
}
"""


class ControlPlane:
    """etcd, the API server and the controllers, on the loopback of the clients' host."""

    def __init__(self, net: Network) -> None:
        self._net, self._ca = net, net.disks / "certificates/apiserver.crt"
        self.config = net.disks / "kubeconfig"
        cluster = {"server": _SERVER, "certificate-authority": str(self._ca)}
        settings = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": _TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config.write_text(json.dumps(settings))
        (net.disks / "tokens").write_text(f"{_TOKEN},admin,1,system:masters\n")
        net.client.run("openssl", "genrsa", "-out", str(net.disks / "key"))
        self._start("etcd", "--data-dir etcd")
        self._start(
            "kube-apiserver",
            "--etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --cert-dir certificates "
            f"--advertise-address {net.client.address} --service-cluster-ip-range 10.0.1.0/24 "
            "--token-auth-file tokens --service-account-issuer test --service-account-key-file key "
            "--service-account-signing-key-file key --disable-admission-plugins ServiceAccount",
        )
        within(180, self._answers, "the API server")
        strict = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.ask("PATCH", "", {"metadata": {"labels": strict}})
        self._start(
            "kube-controller-manager",
            "--kubeconfig kubeconfig --leader-elect=false --secure-port 0 "
            "--controllers statefulset,pvc-protection",
        )

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """Call the API, with a path below the namespace. Raises OSError."""
        kind = "merge-patch+json" if method == "PATCH" else "json"
        headers = {"Authorization": f"Bearer {_TOKEN}", "Content-Type": f"application/{kind}"}
        url = f"{_SERVER}/api/v1/namespaces/{NAMESPACE}{path}"
        request = Request(url, json.dumps(body).encode() if body else None, headers, method=method)
        with urlopen(request, context=ssl.create_default_context(cafile=self._ca)) as response:
            return json.load(response)

    def secret(self, name: str) -> dict[str, str]:
        data = self.ask("GET", f"/secrets/{name}")["data"]
        return {key: b64decode(value).decode() for key, value in data.items()}

    def _start(self, program: str, flags: str) -> None:
        with (self._net.folder / f"{program}.txt").open("w") as log:
            self._net.client.spawn(program, *flags.split(), cwd=self._net.disks, stderr=log)

    def _answers(self) -> bool:
        with suppress(OSError):
            return bool(self.ask("GET", ""))
        return False


class Pod:
    """A pod with one container, which starts at once."""

    def __init__(self, net: Network, api: ControlPlane, pod: Any) -> None:
        self._net, self._api, self._metadata, spec = net, api, pod["metadata"], pod["spec"]
        (self._spec,) = spec["containers"]
        name = self._metadata["name"]
        self._path, self._exec = f"/pods/{name}", net.folder / f"exec-{name}"
        self._group = spec["securityContext"]["fsGroup"]
        self._secrets: dict[Path, Any] = {}
        self._grace_s = spec["terminationGracePeriodSeconds"]
        self._is_ready = False
        self._probe_at = self._kill_at = 0.0
        binding = {"metadata": {"name": name}, "target": {"name": "node"}}
        api.ask("POST", f"{self._path}/binding", binding)
        self._host = net.boot()
        net.give_name(self._host, f"{name}.{spec['subdomain']}.{NAMESPACE}.svc")
        volumes = {each["name"]: self._volume(each) for each in spec["volumes"]}
        mounts = {each["mountPath"]: volumes[each["name"]] for each in self._spec["volumeMounts"]}
        mounts["/mnt"] = self._folder("shared")
        self._update_secrets()
        command, log = self._spec["command"], net.folder / f"{name}.log"
        self._container = Container(self._host, command, self._variables(), mounts, log)
        self._exec.write_text(f'exec {shlex.join(self._container.enter)} "$@"')
        self._report()

    def keep_running(self) -> None:
        assert self._container.process.poll() is None, f"{self._path} has ended"
        self._update_secrets()
        if not self._is_ready and time.monotonic() > self._probe_at:
            self._probe_at = time.monotonic() + self._spec["startupProbe"]["periodSeconds"]
            probes = (self._spec[f"{kind}Probe"] for kind in ("readiness", "startup", "liveness"))
            runs = (self._container.run(*probe["exec"]["command"]) for probe in probes)
            self._is_ready = not any(done.returncode for done in runs)
            self._report()

    def stop(self) -> None:
        """Call it until the pod is gone."""
        if not self._kill_at:
            self._kill_at = time.monotonic() + self._grace_s
            self._exec.unlink()
            self._container.send(signal.SIGTERM)
        elif (code := self._container.process.poll()) is not None:
            assert code == 0 or not self._is_ready, f"{self._path} has ended with {code}"
            self._net.power_off(self._host)
            self._api.ask("DELETE", self._path, {"gracePeriodSeconds": 0})
        elif time.monotonic() > self._kill_at:  # pid 1 ignores SIGTERM until it has a handler
            self._container.send(signal.SIGKILL)

    def _volume(self, volume: Any) -> Path:
        owner = self._metadata
        if claim := volume.get("persistentVolumeClaim"):
            path = f"/persistentvolumeclaims/{claim['claimName']}"
            owner = self._api.ask("GET", path)["metadata"]
        folder = self._folder(f"{volume['name']}-{owner['uid']}")
        if "secret" in volume:
            self._secrets[folder] = volume["secret"]
        return folder

    def _folder(self, name: str) -> Path:
        (folder := self._net.disks / name).mkdir(exist_ok=True)
        os.chown(folder, 0, self._group)
        folder.chmod(0o2775)
        return folder

    def _update_secrets(self) -> None:
        for folder, secret in self._secrets.items():
            for key, value in self._api.secret(secret["secretName"]).items():
                (new := folder / ".new").write_text(value)
                new.chmod(secret["defaultMode"])
                new.replace(folder / key)

    def _variables(self) -> dict[str, str]:
        found: dict[str, str] = {}
        for each in self._spec["env"]:
            match each.get("valueFrom"):
                case {"fieldRef": {"fieldPath": path}}:
                    value = self._metadata[path.removeprefix("metadata.")]
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = self._api.secret(name)[key]
                case _:
                    value = re.sub(r"\$\((\w+)\)", lambda at: found[at[1]], each.get("value", ""))
            found[each["name"]] = value
        return found

    def _report(self) -> None:
        now = time.strftime("%FT%TZ", time.gmtime())
        ready = {"type": "Ready", "status": str(self._is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "podIP": self._host.address, "conditions": [ready]}
        self._api.ask("PATCH", f"{self._path}/status", {"status": status})


class Kubernetes:
    """A cluster, and an operator's shell. variables: those of that shell."""

    def __init__(self, net: Network) -> None:
        self._net, self._api = net, ControlPlane(net)
        self._pods: dict[str, Pod] = {}
        self.variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(net.folder),
            "KUBECONFIG": str(self._api.config),
            "NS": NAMESPACE,
        }
        (net.folder / "deploy").symlink_to(ROOT / "deploy")

    def shell(self, line: str) -> tuple[int, str]:
        """Run a command, and the pods meanwhile. Returns its exit code and output."""
        path = self._net.folder / "output.txt"
        with path.open("w") as output:
            process = self._net.client.spawn(
                *("bash", "-e", "-o", "pipefail", "-c", _KUBECTL + line),
                cwd=self._net.folder,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

        def has_ended() -> bool:
            self._tend_pods()
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.5)
            return process.returncode is not None

        within(300, has_ended, line)
        print(f"$ {line}\n{path.read_text()}", flush=True)
        return process.returncode, path.read_text()

    def _tend_pods(self) -> None:
        for pod in self._api.ask("GET", "/pods")["items"]:
            if (uid := pod["metadata"]["uid"]) not in self._pods:
                self._pods[uid] = Pod(self._net, self._api, pod)
            elif "deletionTimestamp" in pod["metadata"]:
                self._pods[uid].stop()
            else:
                self._pods[uid].keep_running()
