"""The image and compose.yaml on a Docker engine, which runs only during these steps."""

import contextlib
import json
import signal
import subprocess
from pathlib import Path

import image
import page
from chart_steps import other_engine
from checks import Failure, expect, expect_equal, wait_for


@contextlib.contextmanager
def docker(machine):
    """Yields a function that runs commands against a new engine, which has the image."""
    configuration = machine.write("docker/config.json", {"cliPluginsExtraDirs": [str(machine.programs)]}).parent
    variables = {"DOCKER_CONFIG": str(configuration), "DOCKER_HOST": "unix:///run/docker.sock"}

    def shell(script, engine="raft"):
        return page.shell(script, variables | {"ENGINE": engine})

    daemon = machine.launch("dockerd", "--containerd=/run/containerd/containerd.sock")
    try:
        wait_for("Docker", Path("/run/docker.sock").exists)
        shell(f"docker image inspect quorate || docker load --input '{machine.archive}'")
        shell(f"docker tag {' '.join(image.NAMES)}")
        yield shell
    finally:
        with contextlib.suppress(subprocess.SubprocessError):
            shell(f"docker ps --all --quiet | xargs -r -n 1 docker logs >>'{machine.directory}/containers.log' 2>&1")
            shell("docker ps --all --quiet | xargs -r docker rm --force")
            shell("docker volume ls --quiet | xargs -r docker volume rm")
        daemon.signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            daemon.child.wait(30)
        daemon.kill()


def retry(shell, script):
    def attempt():
        try:
            return shell(script)
        except subprocess.CalledProcessError as error:
            raise Failure(error.output) from None

    return wait_for(script, attempt)


def image_runs_with_any_user(machine):
    with docker(machine) as shell:
        for user in "", "--user 12345:54321 ":
            shell(page.commands("Run one node").replace("--read-only", f"{user}--read-only"))
            shell("docker restart quorate")
            expect_equal(retry(shell, "docker exec quorate kv-service get greeting").strip(), "hello", "the greeting")
            shell("docker stop quorate")
            expect_equal(shell("docker inspect --format '{{.State.ExitCode}}' quorate"), "0\n", "the exit status")
            shell("docker rm quorate; docker volume rm quorate")


def compose_runs_three_nodes(machine, engine):
    with docker(machine) as shell:

        def voters():
            for port in 8001, 8002, 8003:
                expect_equal(retry(shell, f"curl -fsS 127.0.0.1:{port}/v1/kv/greeting"), "hello", "the greeting")
            status = json.loads(retry(shell, "curl -fsS 127.0.0.1:8001/v1/status"))
            expect_equal(status["engine"], engine, "the engine")
            found = sorted(member["id"] for member in status["members"] if member["voter"])
            expect(len(found) == 3 and not status["members_changing"], "three voters", status["members"])
            return found

        shell(page.commands("Run three nodes"), engine)
        expect_equal(voters(), [1, 2, 3], "the voters")
        shell(f"'{machine.options.kv_service}' put from-the-host 1")
        # The new containers have another engine in their settings, which must not matter, and one has lost its volume.
        shell("docker compose down; docker volume rm quorate_data-0; docker compose up --wait", other_engine(engine))
        after = wait_for("three voters", voters)
        expect(after[:2] == [2, 3], "a new id in place of node 1", after)
