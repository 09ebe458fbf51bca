"""The images of the test. No registry is needed: debootstrap makes the base image."""

import shutil

import processes
from page import ROOT

# The name that docs/kubernetes.md uses, and the default of the chart and of compose.yaml.
NAMES = ("registry.example/quorate:0.2.0", "docker.io/library/quorate:latest")
PAUSE = "registry.example/pause:latest"
# The base of the Dockerfile, and the default image of `compare --kubernetes`.
BASE = "docker.io/library/debian:bookworm-slim"


def make_base(base):
    """Installs a minimal Debian 12 in the directory `base`, unless it exists. This needs the network."""
    if base.exists():
        return
    mirrors = processes.run(["apt-get", "indextargets", "--format", "$(REPO_URI)", "Origin: Debian", "Label: Debian"])
    partial = base.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    processes.run(["debootstrap", "--variant=minbase", "bookworm", partial, *mirrors.split()[:1]], timeout_s=1200)
    for unused in "var/cache/apt", "var/lib/apt/lists", "usr/share/doc", "usr/share/locale":
        shutil.rmtree(partial / unused)
    partial.rename(base)


def buildah(*arguments):
    return processes.run(["buildah", *arguments], timeout_s=600).strip()


def build_last_stage(source, kv_service, name, stage):
    """Builds the last stage of the Dockerfile in `source`, in the new folder `stage`. Returns the image's archive."""
    (stage / "usr/bin").mkdir(parents=True)
    shutil.copy(kv_service, stage / "usr/bin/kv-service")
    text = (source / "Dockerfile").read_text()
    (stage / "Dockerfile").write_text(text[text.rindex("\nFROM ") :])
    buildah("build", "--isolation=chroot", "--pull-never", f"--build-context=build={stage}", f"--tag={name}", stage)
    archive = stage.with_suffix(".tar")
    buildah("push", "--quiet", name, f"docker-archive:{archive}:{name}")
    return archive


def build(kv_service, base, directory):
    """Builds the Dockerfile's last stage around `kv_service`. Returns archives of it and of the pause image."""
    container = buildah("from", "scratch")
    buildah("add", "--quiet", container, base, "/")
    buildah("config", "--env", "PATH=/usr/sbin:/usr/bin", container)
    buildah("commit", "--quiet", container, BASE)

    archives = build_last_stage(ROOT, kv_service, NAMES[0], directory / "quorate-image"), directory / "pause.tar"

    buildah("config", "--entrypoint", '["sleep", "infinity"]', container)
    buildah("commit", "--quiet", "--rm", container, f"docker-archive:{archives[1]}:{PAUSE}")
    return archives
