"""The pods of deploy/kubernetes/marram.yaml found one cluster, and never a second one."""

from __future__ import annotations

import re
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from marram.foundation.protocol.replies import OK
from marram.foundation.protocol.resp_client import encode_command
from marram.server.config import OFF, ServerConfig, load
from tests.polling import until
from tests.ports import free_port
from tests.server.serving import Running
from tests.server.test_tls import Office

FOLDER = Path(__file__).parents[2] / "deploy/kubernetes"
MANIFEST = (FOLDER / "marram.yaml").read_text()


def variables_of(pod: int) -> dict[str, str]:
    """The variables by which a pod in the namespace `storage` finds the others."""
    found = {
        "MARRAM_CLUSTER": re.findall(r"MARRAM_CLUSTER\n +value: >-\n((?: {16}.+\n)+)", MANIFEST)[0],
        "MARRAM_ANNOUNCE": re.findall(r'MARRAM_ANNOUNCE, value: "(.+)"', MANIFEST)[0],
    }
    return {
        name: " ".join(text.split())
        .replace("$(POD)", f"marram-{pod}")
        .replace("$(NAMESPACE)", "storage")
        for name, text in found.items()
    }


def config_of(pod: int, directory: Path, **options: object) -> ServerConfig:
    """A pod's options, with a loopback address in place of each pod's name."""
    variables = {
        name: re.sub(r"marram-(\d)\.marram\.storage\.svc", r"127.0.0.1\1", text)
        for name, text in variables_of(pod).items()
    }
    own = {"dir": str(directory / str(pod)), "host": variables["MARRAM_ANNOUNCE"]}
    return load({"resp_port": 0, "http_port": OFF, "grpc_port": OFF, **own, **options}, variables)


def problems_of(pod: Running) -> str:
    return pod.call(lambda server: " ".join(map(str, server.node.replication.problems.present())))


def ask(pod: Running, *words: bytes) -> object:
    with pod.connect() as client:
        client.send(encode_command([b"AUTH", b"secret"]) + encode_command(words))
        assert client.reply() == OK
        return client.reply()


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True])
def test_a_pod_that_has_lost_its_volume_waits_for_the_others_and_joins_them(
    tmp_path: Path, has_tls: bool
) -> None:
    office = Office(tmp_path)
    own = office.issue("server", "127.0.0.1", "127.0.0.10", "127.0.0.11", "127.0.0.12")
    tls = {"tls_cert": own["cert"], "tls_key": own["key"], "tls_ca": office.ca} if has_tls else {}
    options = {"frame_port": free_port(), "password": "secret", **tls}

    def start(stack: ExitStack, number: int) -> Running:
        pod = stack.enter_context(Running(config_of(number, tmp_path, **options)))
        pod.ca = office.ca if has_tls else ""
        return pod

    def leader_of(pods: list[Running]) -> Running:
        def leads(pod: Running) -> bool:
            return pod.call(lambda server: server.node.replication.is_leading)

        return until(lambda: next(filter(leads, pods), None), "a leader", pause_s=0.05)

    with ExitStack() as stack:
        pods = [start(stack, number) for number in (2, 0, 1)]
        assert ask(leader_of(pods), b"SET", b"key", b"kept") == OK
        until(lambda: not any(map(problems_of, pods)), "all to have joined", pause_s=0.05)
    shutil.rmtree(tmp_path / "0")
    with ExitStack() as stack:
        wiped = start(stack, 0)
        until(lambda: "it waits for 127.0.0.11:" in problems_of(wiped), pause_s=0.05)
        pods = [wiped, start(stack, 1), start(stack, 2)]
        until(lambda: wiped.call(lambda server: server.store.last), "its copy", pause_s=0.05)
        assert ask(leader_of(pods), b"GET", b"key") == b"kept"


def test_a_pod_uses_its_frame_port_and_names_that_every_namespace_resolves() -> None:
    config = load({}, variables_of(2) | {"MARRAM_FRAME_PORT": "9001"})
    names = [f"marram-{number}.marram.storage.svc" for number in range(3)]
    assert config.contacts() == (",".join(f"{name}:9001" for name in names), "")
    assert config.announce == names[2]


def test_the_pods_start_together_because_none_is_ready_alone() -> None:
    assert "\n  podManagementPolicy: Parallel\n" in MANIFEST


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("kubectl"), reason="it needs kubectl")
def test_only_a_new_installation_requires_a_machine_for_each_pod() -> None:
    """An earlier installation is upgraded by the manifest alone, and its pods may share one."""
    built = subprocess.check_output(["kubectl", "kustomize", FOLDER], text=True)
    assert re.search(r"podAntiAffinity:\n +requiredDuringScheduling", built)
    assert "requiredDuringScheduling" not in MANIFEST


def test_the_pods_answer_to_the_names_of_the_service_for_http_and_grpc() -> None:
    (service,) = [each for each in MANIFEST.split("\n---\n") if "\n  name: marram-api\n" in each]
    assert re.findall(r"targetPort: (\w+)", service) == ["http", "grpc"]
    assert "clusterIP: None" not in service
    (names,) = re.findall(r"MARRAM_ALLOWED_HOSTS.*\n +value: >-\n((?: {16}.+\n)+)", MANIFEST)
    ends = "", ".$(NAMESPACE)", ".$(NAMESPACE).svc", ".$(NAMESPACE).svc.cluster.local"
    assert {f"marram-api{end}" for end in ends} <= {name.strip() for name in names.split(",")}
