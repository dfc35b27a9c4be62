name: Release

on:
  push:
    # GitHub would rename the packages of a prerelease, whose names contain a tilde, and SHA256SUMS would not match.
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the sources have the version of the tag
        run: |
          version=${GITHUB_REF_NAME#v}
          require() { grep -qxE "$2" "$1" || { echo "::error file=$1::no line matches $2"; exit 1; }; }
          require Cargo.toml "version = \"$version\""
          require packaging/helm/tanist/Chart.yaml "version: $version"
          require CHANGELOG.md "## $version \([0-9-]+\)"

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  packages:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The installation guides run in namespaces, as the tests in ci.yml do.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host --shm-size=10g
    steps:
      - uses: actions/checkout@v5
        with:
          # The Cargo guide installs from this repository, which must not be shallow.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-version: 2.9.0-0
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Build the packages, and follow the installation guides with them
        run: make run-soak-packages
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
          TANIST_REQUIRE_ALL: 1
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/dist
          if-no-files-found: error

  image:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      COMPOSE_FILE: packaging/container/compose.yaml
      POSTGRESQL: 17
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: packages
          path: dist
      - name: Build the image with the binary of the tarball
        run: |
          image=tanist:${GITHUB_REF_NAME#v}-pg$POSTGRESQL
          echo "TANIST_IMAGE=$image" >>"$GITHUB_ENV"
          tar --extract --file dist/*.tar.gz --directory "$RUNNER_TEMP" --strip-components=1
          cp "$RUNNER_TEMP"/{bin/tanist,share/doc/tanist/copyright} packaging/container
          docker build --tag "$image" --build-arg "BASE_IMAGE=postgres:$POSTGRESQL-bookworm" packaging/container
      - name: Take a cluster of that image through a switchover
        run: |
          docker compose up --wait
          docker compose exec -T db1 tanist health cluster --wait 2m
          docker compose exec -T db1 tanist switchover --yes
          docker compose exec -T db1 tanist health cluster --wait 2m
      - if: failure()
        run: docker compose logs
      - name: Save the image and its checksum
        working-directory: dist
        run: |
          file=tanist-image-${TANIST_IMAGE#*:}-$(uname -m).docker.gz
          docker save "$TANIST_IMAGE" | gzip -n >"$file"
          sha256sum "$file" >>SHA256SUMS
      - uses: actions/upload-artifact@v6
        with:
          name: release
          path: dist
          if-no-files-found: error

  # Only this job may write, and it runs no code of the repository or its dependencies.
  draft:
    needs: [ci, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: release
      - run: sha256sum --check --strict SHA256SUMS
      - name: Attach the files to a draft of the release
        run: |
          changelog=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Tanist ${GITHUB_REF_NAME#v}" \
            --notes "Read the upgrade steps in the [changelog]($changelog)." tanist* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
