"""Builds the project's image, and loads it into the node."""

import os

from stage import STAGE, run


def build_image(image: str, *arguments: str, version: str = "current") -> None:
    archive = STAGE / "image.tar"
    options = [f"--build-arg={argument}" for argument in arguments]
    if repository := os.environ["APT_REPOSITORY"]:
        options.append(f"--volume={repository}:/repository:ro")
    context = STAGE / "versions" / version / "container"
    run("buildah", "build", "--pull-never", *options, f"--tag=docker-archive:{archive}:{image}", context)
    run("ctr", "--namespace=k8s.io", "images", "import", archive)
    archive.unlink()
