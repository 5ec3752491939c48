# A tag v1.2.3 becomes an image for amd64 and arm64, two Helm charts, Python wheels, archives, Debian packages and a
# release on GitHub, all with version 1.2.3.
#
# Before tagging: the version in Cargo.toml, and a section with a date in CHANGELOG.md. Nothing is published unless
# every test passed. Each job can write only what it makes.
name: release

on:
  push:
    tags:
      - "v[0-9]+.[0-9]+.[0-9]+"
      - "v[0-9]+.[0-9]+.[0-9]+-*"

permissions: {}

# One at a time, so that `latest` is the last one.
concurrency:
  group: release
  cancel-in-progress: false

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    outputs:
      version: ${{ steps.version.outputs.version }}
      created: ${{ steps.version.outputs.created }}
      image: ${{ steps.version.outputs.image }}
      charts: ${{ steps.version.outputs.charts }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - id: version
        name: Check that tag, Cargo.toml and CHANGELOG.md agree
        run: |
          version=${GITHUB_REF_NAME#v}
          grep --line-regexp --fixed-strings "version = \"$version\"" Cargo.toml || {
            echo "::error file=Cargo.toml::the tag is $GITHUB_REF_NAME, not what Cargo.toml has"
            exit 1
          }
          .github/release-notes "$version"
          {
            echo "version=$version"
            # The commit's time: the same for every platform, and for whoever builds it again.
            echo "created=$(TZ=UTC0 git log -1 --date=format-local:%Y-%m-%dT%H:%M:%SZ --format=%cd)"
            # Names in a registry are in lower case, owners on GitHub need not be.
            echo "image=ghcr.io/${GITHUB_REPOSITORY,,}"
            echo "charts=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
          } >> "$GITHUB_OUTPUT"

  test:
    needs: version
    permissions:
      contents: read
    uses: ./.github/workflows/ci.yml

  test-release:
    needs: version
    permissions:
      contents: read
    uses: ./.github/workflows/test-release.yml

  # Each platform on a machine of its kind, by digest; no tag shows it before all of them are there.
  image:
    name: image (${{ matrix.arch }})
    needs: [version, test, test-release]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
      packages: write
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - id: build
        uses: docker/build-push-action@53b7df96c91f9c12dcc8a07bcb9ccacbed38856a # v7.3.0
        with:
          context: .
          platforms: linux/${{ matrix.arch }}
          outputs: type=image,name=${{ needs.version.outputs.image }},push-by-digest=true,name-canonical=true,push=true
          provenance: mode=max
          sbom: true
          # No cache: what is released is built from its sources alone.
          no-cache: true
          build-args: |
            VERSION=${{ needs.version.outputs.version }}
            REVISION=${{ github.sha }}
            CREATED=${{ needs.version.outputs.created }}
            SOURCE=${{ github.server_url }}/${{ github.repository }}
      - name: Run what was pushed
        env:
          IMAGE: ${{ needs.version.outputs.image }}@${{ steps.build.outputs.digest }}
        run: |
          docker pull --quiet "$IMAGE"
          scripts/image try "$IMAGE"
      - name: Note the digest
        env:
          DIGEST: ${{ steps.build.outputs.digest }}
        run: |
          mkdir -p "$RUNNER_TEMP/digests"
          touch "$RUNNER_TEMP/digests/${DIGEST#sha256:}"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: digest-${{ matrix.arch }}
          path: ${{ runner.temp }}/digests/*
          if-no-files-found: error
          retention-days: 1

  tags:
    needs: [version, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      packages: write
    outputs:
      digest: ${{ steps.tags.outputs.digest }}
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          path: ${{ runner.temp }}/digests
          pattern: digest-*
          merge-multiple: true
      - uses: docker/setup-buildx-action@37fe631027851001ddb9b187196cc803df7f5f0e # v4.3.0
      - uses: docker/login-action@4907a6ddec9925e35a0a9e82d7399ccc52663121 # v4.1.0
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - id: tags
        name: Join the platforms under the version's tags
        env:
          IMAGE: ${{ needs.version.outputs.image }}
          VERSION: ${{ needs.version.outputs.version }}
          SOURCE: ${{ github.server_url }}/${{ github.repository }}
        run: |
          tags=("$VERSION")
          # A preview such as 1.2.0-rc.1 gets no tag that somebody may follow; 0.x promises nothing under "0".
          if [[ $VERSION != *-* ]]; then
            tags+=("${VERSION%.*}" latest)
            [[ $VERSION == 0.* ]] || tags+=("${VERSION%%.*}")
          fi
          mapfile -t digests < <(ls "$RUNNER_TEMP/digests")
          [ "${#digests[@]}" = 2 ] || { echo "::error::2 platforms expected, not ${#digests[@]}"; exit 1; }
          docker buildx imagetools create \
            --annotation "index:org.opencontainers.image.source=$SOURCE" \
            --annotation "index:org.opencontainers.image.version=$VERSION" \
            "${tags[@]/#/--tag=$IMAGE:}" "${digests[@]/#/$IMAGE@sha256:}"
          docker buildx imagetools inspect "$IMAGE:$VERSION"
          digest=$(docker buildx imagetools inspect --format '{{.Manifest.Digest}}' "$IMAGE:$VERSION")
          echo "digest=$digest" >> "$GITHUB_OUTPUT"

  chart:
    needs: [version, tags]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      # Helm comes with the runner.
      - name: Package and push the charts
        env:
          CHARTS: ${{ needs.version.outputs.charts }}
          IMAGE: ${{ needs.version.outputs.image }}
          VERSION: ${{ needs.version.outputs.version }}
          TOKEN: ${{ github.token }}
        run: |
          mkdir package
          for chart in rhio rhio-operator; do
            # The chart starts the image that was made from the same commit, also in a fork.
            sed -i "s|^  repository: \"\"$|  repository: $IMAGE|" "charts/$chart/values.yaml"
            grep --quiet "^  repository: $IMAGE$" "charts/$chart/values.yaml"
            helm lint "charts/$chart"
            helm package "charts/$chart" --version "$VERSION" --app-version "$VERSION" --destination package
          done
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
          for package in package/*.tgz; do
            helm push "$package" "oci://$CHARTS"
          done
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: chart
          path: package/*.tgz
          if-no-files-found: error
          retention-days: 1

  # For any CPython from 3.15 on.
  wheel:
    name: wheel (${{ matrix.arch }})
    needs: [version, test, test-release]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    permissions:
      contents: read
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - name: Build the Python package, and try it
        env:
          VERSION: ${{ needs.version.outputs.version }}
        run: |
          sed -i "s/^version = .*/version = \"$VERSION\"/" rhio-client/python/pyproject.toml
          python3 -m venv "$RUNNER_TEMP/python"
          # Zig links against a C library that is old enough for every Linux of today.
          "$RUNNER_TEMP/python/bin/pip" install 'maturin[zig]>=1.9,<2'
          "$RUNNER_TEMP/python/bin/maturin" build --release --zig --compatibility manylinux_2_28 \
            --manifest-path rhio-client/python/Cargo.toml --out wheels
          "$RUNNER_TEMP/python/bin/pip" install wheels/*.whl
          "$RUNNER_TEMP/python/bin/python" -c 'import rhio_client'
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: wheel-${{ matrix.arch }}
          path: wheels/*.whl
          if-no-files-found: error
          retention-days: 1

  # The packages' container has no micromamba, and would compile mdBook.
  book:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - run: make book
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: book
          path: target/book
          if-no-files-found: error
          retention-days: 1

  dist:
    name: dist (${{ matrix.arch }})
    needs: [version, test, test-release, book]
    runs-on: ${{ matrix.runner }}
    # The binaries need the glibc that they were built with, and Debian 12's is older than the runner's.
    container: rust:1.100-bookworm
    timeout-minutes: 90
    permissions:
      contents: read
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: book
          path: target/book
      - run: make dist BOOK=target/book
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist-${{ matrix.arch }}
          path: target/dist/rhio*
          if-no-files-found: error
          retention-days: 1

  release:
    needs: [version, tags, chart, wheel, dist]
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: chart
          path: package
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          pattern: "{wheel,dist}-*"
          path: package
          merge-multiple: true
      - name: Write one checksum file for all platforms
        working-directory: package
        run: sha256sum rhio* > SHA256SUMS
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          VERSION: ${{ needs.version.outputs.version }}
          IMAGE: ${{ needs.version.outputs.image }}:${{ needs.version.outputs.version }}@${{ needs.tags.outputs.digest }}
          CHART: oci://${{ needs.version.outputs.charts }}/rhio
        run: |
          {
            .github/release-notes "$VERSION"
            printf '\n### Install\n\n'
            echo "- Linux: a Debian package or an archive below, checked against \`SHA256SUMS\`"
            echo "- Image: \`$IMAGE\`"
            echo "- Chart: \`helm install rhio $CHART --version $VERSION\`"
            echo "- Operator: \`helm install rhio-operator $CHART-operator --version $VERSION\`"
            echo "- Python: \`pip install\` one of the wheels below"
          } > notes.md
          options=(--verify-tag --title "rhio $VERSION" --notes-file notes.md)
          [[ $VERSION != *-* ]] || options+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" "${options[@]}" package/*
